"""Lists the modules of lessor that a command imports. Imports are most of the time that a short command takes."""

import os
import subprocess
import sys
from pathlib import Path

from .workload import Costs

SERVE = """
import sys
import lessor
with lessor.embedded() as node:
    node.wait_ready(60)
    print(node.endpoints, node.key or "", sep="\\n", flush=True)
    sys.stdin.read()
"""

RUN_COMMAND = """
import atexit, sys
atexit.register(lambda: print(*[name for name in list(sys.modules) if name.partition(".")[0] == "lessor"]))
sys.modules["opentelemetry"] = None  # the counts must not depend on which extras are installed
from lessor.cli.main import main
sys.exit(main())
"""

CONFIG = """
endpoints = "{endpoints}"
request-timeout = 60

[lock]
quiet = true  # on a busy machine, a progress message would import more
"""


def measure_startup(directory: Path) -> Costs:
    """Return the costs. This uses real processes, so call it before the virtual machine is installed."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LESSOR_")}

    def list_imports(*arguments: str) -> dict[str, float]:
        output = subprocess.check_output([sys.executable, "-c", RUN_COMMAND, *arguments], env=environment, text=True)
        return dict.fromkeys(output.splitlines()[-1].split(), 1)

    with subprocess.Popen(
        [sys.executable, "-c", SERVE], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True
    ) as node:
        endpoints, environment["LESSOR_KEY"] = node.stdout.readline().strip(), node.stdout.readline().strip()
        assert endpoints, "the node did not start"
        config = directory / "lessor.toml"
        config.write_text(CONFIG.format(endpoints=endpoints))
        lock = ("lock", "--config", str(config), "job", "--", "true")
        return {
            "modules imported by `lessor --help`": list_imports("--help"),
            "modules imported by `lessor lock --config`": list_imports(*lock),
        }
