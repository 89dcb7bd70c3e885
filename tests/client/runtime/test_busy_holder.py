"""A process that runs Python keeps what it holds or awaits, because the switch interval is short meanwhile."""

import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ...support.children import ALLOW_FORK, read_program
from ...support.timeouts import escalating_timeouts

PRELUDE = """
import os, sys, threading, time
import lessor
from lessor.platforms.switch_interval import SHORT_US

def interval_us():
    return round(1e6 * sys.getswitchinterval())

def wait_for(expected_us):
    while interval_us() != expected_us:
        time.sleep(0.01)

client = lessor.connect(sys.argv[1])
"""

RULES = {
    "it is short only while a lease is held": """
assert interval_us() == 5000
with client.lock("x"):
    assert interval_us() == SHORT_US
wait_for(5000)
with client.lock("x"):
    assert interval_us() == SHORT_US
client.close()
wait_for(5000)
""",
    "the last user restores it": """
sys.setswitchinterval(0.0123)
with lessor.embedded():
    assert interval_us() == SHORT_US
    with client, client.lock("x"):
        pass
    assert interval_us() == SHORT_US
wait_for(12300)
""",
    "many clients lengthen it, or their threads would keep the CPU from each other": """
from lessor.platforms import switch_interval
others = [lessor.connect(sys.argv[1]) for _ in range(switch_interval.CROWD - 1)]
leases = [other.acquire(f"crowd {number}") for number, other in enumerate(others)]
assert interval_us() == SHORT_US
with client, client.lock("x"):
    assert (interval_us(), switch_interval.crowding) == (4 * SHORT_US, 4)
wait_for(SHORT_US)
for other in others:
    other.close()
wait_for(5000)
""",
    "it is never raised": """
sys.setswitchinterval(0.0000055)
with client, client.lock("x"):
    assert interval_us() == 5
assert interval_us() == 5
""",
    "a later change by the application stays": """
with client, client.lock("x") as lease:
    sys.setswitchinterval(0.002)
    lease.renew()
    assert interval_us() == 2000
assert interval_us() == 2000
""",
    "the application may save and restore it meanwhile": """
with client, client.lock("x"):
    sys.setswitchinterval(sys.getswitchinterval())
wait_for(5000)
""",
    "a lock that begins while it is being restored keeps it short": """
from lessor.platforms import switch_interval
restore, is_restoring, has_submitted = switch_interval.restore, threading.Event(), threading.Event()

def restore_late(user):
    is_restoring.set()
    has_submitted.wait()
    restore(user)

switch_interval.restore = restore_late
client.describe("x")
is_restoring.wait()
client._connection.run_soon(lambda: None)
has_submitted.set()
with client, client.lock("x"):
    assert interval_us() == SHORT_US
""",
    "a forked child gets it back": """
with client, client.lock("x"):
    if (pid := os.fork()) == 0:
        os._exit(interval_us() != 5000)
    assert os.waitpid(pid, 0)[1] == 0
    assert interval_us() == SHORT_US
""",
}


def run(program, *arguments):
    command = [sys.executable, *ALLOW_FORK, "-c", program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "case",
    [
        "blocking",
        *[pytest.param(case, marks=pytest.mark.slow) for case in ("asyncio", "queue", "embedded")],
        *[pytest.param(case, marks=pytest.mark.deep) for case in ("thread", "session", "shard")],
    ],
)
def test_a_process_that_computes_keeps_what_it_has(namespace_url, case):
    program = read_program(__file__, "busy_holder.py")
    with lessor.connect(namespace_url) as client, client.lock("taken", ttl=600):
        assert any(run(program, case, namespace_url, str(ttl)) == "kept\n" for ttl in escalating_timeouts(2))


@pytest.mark.parametrize(
    "place",
    [
        pytest.param("in a task", marks=pytest.mark.slow),
        *[pytest.param(place, marks=pytest.mark.deep) for place in ("in a thread", "beside a node")],
    ],
)
def test_a_holder_that_makes_long_c_calls_keeps_its_lock(namespace_url, place):
    """The calls grow with the TTL, so a longer one allows only for a machine that stalls."""
    program = read_program(__file__, "busy_holder.py")
    assert any(run(program, f"long calls {place}", namespace_url, str(ttl)) == "kept\n" for ttl in (4, 16, 40))


@pytest.mark.parametrize("rule", RULES)
def test_the_switch_interval(namespace_url, rule):
    run(PRELUDE + RULES[rule], namespace_url)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has timer slack to drop")
def test_the_engine_waits_for_the_gil_without_timer_slack(client):
    def read_slack():
        slack.append(Path("/proc", Path("/proc/thread-self").readlink().name, "timerslack_ns").read_text())

    slack = []
    with client.lock("x"):
        client._connection.run_step(read_slack)
    assert slack == ["1\n"]
