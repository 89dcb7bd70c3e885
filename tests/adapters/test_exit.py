"""A locked transaction that is still open when the process exits."""

import subprocess
import sys

import pytest

from ..support.children import read_program
from ..support.tiers import mostly_deep
from ..support.timeouts import EXTEND_CLOSE_TIMEOUTS
from ..support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("action", ["commit", "leave"])
@pytest.mark.parametrize("framework", mostly_deep(["django", "sqlalchemy"]))
def test_its_lock_is_released_only_after_the_exit_handlers(node, observer, framework, action):
    program = EXTEND_CLOSE_TIMEOUTS + read_program(__file__, "open_at_exit.py")
    command = [sys.executable, "-c", program, framework, action, node.endpoints, observer.namespace]
    assert subprocess.check_output(command, text=True, timeout=120) == f"held: True\n{action}\n"
    until(lambda: not observer.leases(), "the lock is released")
