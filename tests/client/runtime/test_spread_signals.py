"""However a process ends, the handlers of its spreads end before their leases do."""

import signal
import subprocess
import sys
import uuid
from contextlib import contextmanager

import pytest

from ...support.children import ALLOW_FORK, default_signal_handling
from ...support.tiers import mostly_deep, mostly_slow

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")

PRELUDE = """
import asyncio, os, signal, sys, threading, lessor
lessor.configure(sys.argv[1], namespace=sys.argv[2])
started = threading.Event()
def say(line): os.write(1, line.encode() + b"\\n")
def follow(shard):
    say("started"); started.set()
    shard.sleep()
    shard.lease.write(b"done"); say("stopped")
async def follow_async(shard):
    say("started"); started.set()
    try: await asyncio.Event().wait()
    finally: await shard.lease.write(b"done"); say("stopped")
def spread(name="feeds", handler=follow): lessor.spread(name, ["a"], handler, settle=0)
def spread_async(name="feeds"): asyncio.run(lessor.aio.spread(name, ["a"], follow_async, settle=0))
def in_thread(target, *arguments): threading.Thread(target=target, args=arguments, daemon=True).start()
"""


@contextmanager
def running(endpoints, program, starts=1):
    command = [sys.executable, *ALLOW_FORK, "-c", PRELUDE + program, endpoints, uuid.uuid4().hex]
    with default_signal_handling():
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
    with process:
        try:
            assert [process.stdout.readline() for _ in range(starts)] == ["started\n"] * starts
            yield process
        finally:
            process.kill()


def finish(process):
    """Return the exit status, and the remaining lines of output."""
    status = process.wait(60)
    return status, process.stdout.read().split()


@pytest.mark.parametrize("main", mostly_slow(["spread()", "spread_async()"]))
def test_sigterm_stops_every_spread_and_exits_with_143(node, main):
    program = f"in_thread(spread, 'b'); in_thread(spread_async, 'c')\ntry: {main}\nfinally: say('cleanup')"
    with running(node.endpoints, program, starts=3) as process:
        process.terminate()
        assert finish(process) == (143, ["stopped"] * 3 + ["cleanup"])
        assert "Traceback" not in process.stderr.read()


@pytest.mark.slow
@pytest.mark.parametrize("main", mostly_deep(["spread()", "spread_async()"]))
def test_ctrl_c_stops_the_handlers_first(node, main):
    with running(node.endpoints, main) as process:
        process.send_signal(signal.SIGINT)
        assert finish(process) == (-signal.SIGINT, ["stopped"])


@pytest.mark.slow
@pytest.mark.parametrize("target", mostly_deep(["spread", "spread_async"]))
def test_exiting_stops_a_spread_in_a_daemon_thread(node, target):
    with running(node.endpoints, f"in_thread({target}); started.wait()") as process:
        assert finish(process) == (0, ["stopped"])
        assert "Traceback" not in process.stderr.read()


@pytest.mark.slow
def test_a_second_sigterm_kills_a_process_whose_handler_does_not_stop(node):
    with running(node.endpoints, "spread(handler=lambda shard: (follow(shard), threading.Event().wait()))") as process:
        process.terminate()
        assert process.stdout.readline() == "stopped\n"
        process.terminate()
        assert finish(process) == (-signal.SIGTERM, [])


@pytest.mark.slow
def test_another_thread_does_not_keep_a_terminated_process_alive(node):
    program = "from lessor.client.runtime import sigterm; sigterm.EXIT_TIMEOUT_S = 0.1\n"
    with running(
        node.endpoints, f"{program}threading.Thread(target=threading.Event().wait).start(); spread()"
    ) as process:
        process.terminate()
        assert finish(process) == (143, ["stopped"])


@pytest.mark.slow
def test_a_handler_of_the_program_stays_and_the_default_comes_back(node):
    program = """
done = threading.Event()
lessor.spread("first", ["a"], lambda shard: (done.set(), shard.sleep()), settle=0, until=done)
assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
done.clear()
signal.signal(signal.SIGTERM, lambda *_: done.set())
lessor.spread("feeds", ["a"], follow, settle=0, until=done)
say("returned")
"""
    with running(node.endpoints, program) as process:
        process.terminate()
        assert finish(process) == (0, ["stopped", "returned"])


@pytest.mark.slow
def test_a_forked_child_gets_the_default_action_and_leaves_the_shard_alone(node):
    program = """
def fork(shard):
    if not (pid := os.fork()):
        if not shard.active and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            lessor._close_clients()
            os.kill(os.getpid(), signal.SIGTERM)
        os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGTERM
    follow(shard)
spread(handler=fork)
"""
    with running(node.endpoints, program) as process:
        process.terminate()
        assert finish(process) == (143, ["stopped"])


@pytest.mark.slow
def test_a_lost_lock_still_terminates_the_process_at_once(node):  # P8
    program = """
def lose(shard):
    say("started")
    client = lessor.default_client()
    client.break_lease(client.acquire("leader", on_lost="terminate").token, "a test")
    threading.Event().wait()
spread(handler=lose)
"""
    with running(node.endpoints, program) as process:
        assert finish(process) == (143, [])


@pytest.mark.deep
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the dead replica's TTL applies")
def test_on_a_local_directory_a_killed_replica_is_replaced_without_waiting_for_its_ttl(tmp_path):
    program = "lessor.configure(namespace='shared'); lessor.spread('feeds', 'a b'.split(), follow, settle=0, ttl=3600)"
    with running(f"local:{tmp_path}", program, starts=2) as first, running(f"local:{tmp_path}", program) as second:
        first.kill()
        assert second.stdout.readline() == "started\n"
        second.terminate()
        assert finish(second) == (143, ["stopped"] * 2)
