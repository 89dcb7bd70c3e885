"""What the manual shows works on the reader's machine: in a fresh interpreter, and without GNU tools."""

import re
import subprocess
import sys

import pytest

from ..support.project import ROOT
from .manual import examples, manual_text

DOTTED_NAME = re.compile(r"""(?<![\w/."-])lessor(?:\.[A-Za-z_]\w*)+""")  # not in a path or a string
NOT_PYTHON = {"lessor.service", "lessor.toml", "lessor.yaml", "lessor.client.lock"}  # files, and a logger

# Each module gets its own process, because resolving one imports others that could make the next one work.
RESOLVE = """
import os, sys, lessor
for group in sys.argv[1:]:
    if os.fork() == 0:
        for name in group.split():
            try:
                eval(name)
            except Exception as error:
                print(name, repr(error), flush=True)
        os._exit(0)
    assert os.wait()[1] == 0
"""

GNU_ONLY = re.compile(
    r"\b(sed (-\w+ )*-i |date (-\w+ )*-d|stat -c|grep -\w*P|base64 -w|head -n -|install -\w*D|sleep infinity)"
    r"|(^|[|;&(])\s*((timeout|sha256sum|nproc|shuf|tac|setsid|getent)[ )]|(cp|mv|rm|ls|mkdir|sed|date|chmod) --\w)"
)


@pytest.mark.deep
def test_every_dotted_name_resolves_after_a_plain_import() -> None:
    telemetry = DOTTED_NAME.findall(
        " ".join(re.findall(r"`[\w.]+`", (ROOT / "docs/integrations/opentelemetry.md").read_text()))
    )
    names = (
        set(DOTTED_NAME.findall(manual_text())) - NOT_PYTHON - (set(telemetry) - {"lessor.lock", "lessor.configure"})
    )
    assert {"lessor.lock", "lessor.fencing.StaleToken"} <= names
    by_module: dict[str, list[str]] = {}
    for name in sorted(names):
        by_module.setdefault(name if name.islower() and name.count(".") == 1 else name.rpartition(".")[0], []).append(
            name
        )
    groups = map(" ".join, by_module.values())
    assert subprocess.check_output([sys.executable, "-c", RESOLVE, *groups], text=True, timeout=300) == ""


def test_commands_for_the_operators_machine_need_no_gnu_tools() -> None:
    scripts = [block.text for block in examples() if block.language in ("", "sh")]
    scripts += [path.read_text(encoding="utf-8") for path in ROOT.glob("deploy/**/*.sh")]
    local = [line.partition("ssh ")[0] for script in scripts for line in script.splitlines()]
    assert [line for line in local if GNU_ONLY.search(line)] == []
