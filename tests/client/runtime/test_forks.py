"""A fork that bypasses Python's hooks, as uWSGI's does, is detected by the change of PID (P3)."""

import os
import subprocess
import sys

import pytest

from lessor.actors.embedded import Embedded

from ...support.platforms import needs_linux
from ...support.timeouts import EXTEND_CLOSE_TIMEOUTS

pytestmark = pytest.mark.deep

PREAMBLE = """
import asyncio, ctypes, gc, os, signal, sys, threading, lessor

def in_child(work):
    pid = ctypes.PyDLL(None).fork()
    if pid:
        assert os.waitpid(pid, 0)[1] == 0, work
        return
    signal.alarm(60)
    try:
        print(work(), flush=True)
    except lessor.LessorError as error:
        print(type(error).__name__, flush=True)
    os._exit(0)

# A thread that waits for the GIL asks for it after this time. In a child without hooks, nobody would take it over.
sys.setswitchinterval(600)
sys.setswitchinterval = lambda _: None
"""

BLOCKING = """
client = lessor.connect()
lock = client.lock("parent", ttl=600)
lock.acquire()
lease, watch = lock.lease, client.watch("child").__enter__()
lost = lease.lost
assert not lost.is_set()

def locks(name="child"):
    with client.lock(name) as own:
        return own.held

def locks_in_threads():
    held = []
    threads = [threading.Thread(target=lambda n=n: held.append(locks(f"thread {n}"))) for n in range(8)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    return sum(held)

def connects():
    with lessor.connect() as new, new.lock("new") as own:
        return locks() and own.held

CHILDREN
assert client.validate(lease.token) and lease.held
"""

FIRST_USES = {
    "lease.held": "False",
    "lease.remaining()": "0.0",
    "lease.state.name": "LOST",
    "lease.loss.name": "FORK",
    "lease.lost.is_set()": "True",
    "lost.is_set()": "True",
    "lost.wait(60)": "True",
    "lease.ended.is_set()": "True",
    "lease.check()": "LeaseLost",
    "lease.renew()": "LeaseLost",
    "lease.release()": "False",
    "lock.owned()": "False",
    "lock.release()": "LeaseLost",
    "locks()": "True",
    "locks_in_threads()": "8",
    "connects()": "True",
    "client.ping() < 60": "True",
    "watch.next(timeout=60).kind": "granted",
    "watch.close()": "None",
    "client.close() or lease.loss.name": "FORK",
    "lessor._close_clients() or lease.loss.name": "FORK",
}

ASYNCIO = """
runner = asyncio.Runner()
client = lessor.aio.connect()
lease = runner.run(client.acquire("asyncio parent", ttl=600))

async def locks():
    async with client.lock("asyncio child") as own:
        return own.held

def forgets():
    global client, lease
    del client, lease
    gc.collect()
    return len(os.listdir("/proc/self/task"))

in_child(lambda: lease.held)
in_child(lambda: asyncio.run(locks()))
in_child(forgets)
assert runner.run(client.validate(lease.token)) and lease.held
runner.run(client.close())
runner.close()
"""


def printed(program: str, node: Embedded) -> list[str]:
    command = [sys.executable, "-c", EXTEND_CLOSE_TIMEOUTS + PREAMBLE + program]
    environment = os.environ | {"LESSOR_ENDPOINTS": node.endpoints}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=200, check=False)
    assert (done.stderr, done.returncode) == ("", 0)
    return done.stdout.split()


def test_whatever_a_child_does_first_notices_the_fork(node: Embedded) -> None:
    children = "\n".join(f"in_child(lambda: {use})" for use in FIRST_USES)
    results = printed(BLOCKING.replace("CHILDREN", children), node)
    assert dict(zip(FIRST_USES, results, strict=True)) == FIRST_USES


@needs_linux("/proc")
def test_an_asyncio_client_starts_again_in_the_child_and_never_ends_the_parents_session(node: Embedded) -> None:
    assert printed(ASYNCIO, node) == ["False", "True", "1"]
