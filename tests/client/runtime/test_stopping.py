"""A holder that has lost its lease stops, whatever its environment (P8)."""

import re
import signal
import subprocess
import sys
import sysconfig
import uuid
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor

from ...support.privileges import unprivileged_node
from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until

ROOT = Path(__file__).parents[3]
IMAGE = f"python:{sys.version_info.major}.{sys.version_info.minor}-slim-bookworm"

PRELUDE = """
import ctypes, logging, os, signal, sys, threading, time, lessor
client = lessor.connect(sys.argv[1])
def log_with(emit):
    handler = logging.Handler()
    handler.emit = emit
    logging.root.addHandler(handler)
"""
LOSE = """
lease = client.acquire(sys.argv[2], ttl=600, on_lost=sys.argv[3])
{}
client.break_lease(lease.token, "for a test")
time.sleep(600)
"""
LOSE_WITH_THE_GIL_HELD = """
from lessor.client.runtime.keeper import HOLD_UNTIL
lease = client.acquire(sys.argv[2], ttl=600, on_lost=sys.argv[3], keeper="process")
lease._keeper._shared[HOLD_UNTIL] = 1  # only the keeper sees the deadline pass
while True:
    ctypes.PyDLL(None).sleep(600)
"""
BLOCK_LOGGING = "log_with(lambda _: time.sleep(600))"
IGNORE = "signal.signal(signal.SIGTERM, signal.SIG_IGN)"
HANDLE = "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))"
SUSPEND = "; from lessor.client import clock; clock.suspended_ms = lambda: 10**12; client.ping()"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with unprivileged_node(tmp_path_factory.mktemp("node")) as endpoint:
        yield endpoint


def run(program, endpoint, action):
    command = [sys.executable, "-c", program, endpoint, uuid.uuid4().hex, action]
    return subprocess.run(command, timeout=60, check=False).returncode


@pytest.mark.parametrize(
    ("setup", "action", "status"),
    mostly_deep(
        mostly_slow(
            [
                (BLOCK_LOGGING, "terminate", -signal.SIGTERM),
                (BLOCK_LOGGING + SUSPEND, "kill", -signal.SIGKILL),
                ("log_with(lambda _: 1 / 0)", "kill", -signal.SIGKILL),
                ("threading.stack_size(2**60)", "kill", -signal.SIGKILL),
                (IGNORE, "terminate", 143),
                (HANDLE, "terminate", 7),
                (HANDLE, "kill", -signal.SIGKILL),
            ]
        )
    ),
)
def test_a_lost_holder_stops(endpoint, setup, action, status):
    assert run(PRELUDE + LOSE.format(setup), endpoint, action) == status


@pytest.mark.deep
def test_a_lost_holder_stops_although_sigterm_is_blocked(endpoint):
    block = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])"
    assert run(block + PRELUDE + LOSE.format(""), endpoint, "terminate") == 143


@pytest.mark.deep
@pytest.mark.skipif(sys.platform != "linux", reason="the keeper finds its parent's handlers in /proc")
@pytest.mark.parametrize(("setup", "status"), [("", -signal.SIGTERM), (IGNORE, -signal.SIGKILL), (HANDLE, 7)])
def test_a_keeper_ends_its_parent_unless_it_handles_sigterm(endpoint, setup, status):
    assert run(PRELUDE + setup + LOSE_WITH_THE_GIL_HELD, endpoint, "terminate") == status


@contextmanager
def container(program, endpoint, action=""):
    """Run a program as PID 1. Yield the container's name and the process that reports its exit status."""
    name, packages = f"lessor-test-{uuid.uuid4().hex}", sysconfig.get_path("platlib")
    command = ["docker", "run", "--rm", "--name", name, "--network", "host", "--cap-drop", "all"]
    command += ["-v", f"{ROOT}:/lessor:ro", "-v", f"{packages}:/packages:ro", "-e", "PYTHONPATH=/lessor/src:/packages"]
    command += ["-e", f"LESSOR_ENDPOINTS={endpoint}", "-w", "/usr", IMAGE, "python", "-uc", program]
    with subprocess.Popen([*command, endpoint, name, action], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield name, process
        finally:
            subprocess.run(["docker", "rm", "--force", name], capture_output=True, check=False)


@pytest.mark.deep
@pytest.mark.root
@pytest.mark.parametrize(
    ("keeper", "action", "status"),
    [(False, "terminate", 143), (False, "kill", 137), (True, "terminate", 60), (True, "kill", 60)],
)
def test_the_main_process_of_a_container_stops(endpoint, keeper, action, status):
    program = PRELUDE + "assert os.getpid() == 1" + (LOSE_WITH_THE_GIL_HELD if keeper else LOSE.format(BLOCK_LOGGING))
    with container(program, endpoint, action) as (_, process):
        assert process.wait(90) == status


@pytest.mark.deep
@pytest.mark.root
def test_the_documented_leader_hands_over_when_its_container_is_stopped(endpoint):
    (recipe,) = re.findall(
        r"## A leader\n.*?```python\n(.*?)```", (ROOT / "docs/guides/locks.md").read_text(), re.DOTALL
    )
    program = "import lessor, time\n" + re.sub(r"ttl=\d+", "ttl=600", recipe) + "    time.sleep(600)"
    with container(program, endpoint) as (name, process), lessor.connect(endpoint) as standby:
        assert process.stdout.readline().startswith("leading")
        assert standby.try_acquire("primary") is None
        subprocess.run(["docker", "stop", "-t", "60", name], check=True)
        assert process.wait(60) == 143
        until(lambda: standby.try_acquire("primary") is not None, "the standby to lead, long before the TTL ends")
