"""The garbage collector is paused while a state loads, and at no other time."""

import gc
import subprocess
import sys
from pathlib import Path

import pytest

from lessor.cli.collector import loading_state

from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep


def test_the_collector_resumes_after_an_error_and_can_free_what_was_loaded() -> None:
    frozen = gc.get_freeze_count()
    with pytest.raises(KeyboardInterrupt), loading_state():
        raise KeyboardInterrupt
    assert gc.isenabled()
    assert gc.get_freeze_count() <= frozen


SERVING = """
import gc, os, signal, sys
from lessor.actors.node import Node
from lessor.cli.commands.serve_signals import StopSignal
from lessor.cli.main import main
from lessor.storage.journal import Journal
from lessor.storage.lease_tables import LeaseTables

def report(owner, name):
    def reporting(*args, original=getattr(owner, name), **kwargs):
        os.write(1, f"{owner.__name__}.{name} {gc.isenabled()}\\n".encode())
        if owner is StopSignal:
            signal.raise_signal(signal.SIGTERM)
        return original(*args, **kwargs)
    setattr(owner, name, reporting)

for step in (Node, "start"), (LeaseTables, "load"), (Journal, "load"), (StopSignal, "wait"):
    report(*step)
sys.exit(main())
"""


@pytest.mark.deep
@pytest.mark.parametrize(
    ("nodes", "options"),
    mostly_deep([(1, ()), (1, ("--join",)), (3, ("--join",))]),
    ids=["serving", "waiting for init", "waiting to be admitted"],
)
def test_serve_pauses_the_collector_only_to_load_the_state(
    tmp_path: Path, nodes: int, options: tuple[str, ...]
) -> None:
    members = ",".join(f"{node}={endpoint}" for node, endpoint in free_endpoints(nodes).items())
    arguments = ["serve", "--node-id", "1", "--cluster", members, "--data", str(tmp_path / "data"), *options]
    output = subprocess.check_output([sys.executable, "-c", SERVING, *arguments], text=True, timeout=120)
    assert output.splitlines() == [
        "Node.start True",
        "LeaseTables.load False",
        "Journal.load True",
        "StopSignal.wait True",
    ]
