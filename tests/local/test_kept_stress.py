"""Holders of a local directory stop, die, hog the GIL, call exec and leave children behind, all at once."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from random import Random

import pytest

import lessor
from lessor.platforms.file_locks import HAS_RANGE_LOCKS

from ..support.children import ALLOW_FORK
from ..support.holders import kill_group
from ..support.waiting import until

pytestmark = pytest.mark.skipif(not HAS_RANGE_LOCKS, reason="the kernel cannot prove a life here")

TTL = 2
PAUSE = 2 * TTL
NAMES = ("a", "b", "c", "d")
FAULTS = ("stop", "hog", "kill", "exec", "orphan", "none")

HOLDER = f"""
import asyncio, ctypes, os, signal, sys, lessor, lessor.aio
endpoint, log, name, fault, api = sys.argv[1:]
fd = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
def note(what): os.write(fd, f"{{what}} {{os.getpid()}}\\n".encode())
def work():
    note("enter")
    if fault == "stop":
        os.system(f"(sleep {PAUSE}; kill -CONT {{os.getpid()}}) &")
        os.kill(os.getpid(), signal.SIGSTOP)
    if fault == "hog": ctypes.PyDLL(None).sleep({PAUSE})
    if fault == "orphan": os.system("sleep 600 &")
    note("leave")
    if fault == "exec": os.execvp("sh", ["sh", "-c", "exec sleep 600 >&-"])
    if fault in ("kill", "orphan"): os.kill(os.getpid(), signal.SIGKILL)
async def main():
    async with lessor.aio.connect(endpoint, session_timeout=3) as client, client.lock(name, ttl={TTL}): work()
os.set_inheritable(1, False)
try:
    if api == "aio": asyncio.run(main())
    else:
        with lessor.connect(endpoint, session_timeout=3) as client, client.lock(name, ttl={TTL}): work()
except lessor.LeaseLost:
    note("lost")
"""


@pytest.mark.deep
@pytest.mark.parametrize("kills_node", [False, True])
def test_no_two_holders_overlap_unless_one_is_told(directory, endpoint, tmp_path, kills_node):
    rng, holders = Random(), []
    plan = [(name, fault) for name in NAMES for fault in FAULTS]
    rng.shuffle(plan)
    kill_at = time.monotonic() + 3

    def have_all_left():
        nonlocal kill_at
        if kills_node and time.monotonic() > kill_at and directory.is_running():
            with suppress(ProcessLookupError, AttributeError):  # the node may not have a record yet
                os.kill(directory.read_record().pid, signal.SIGKILL)
            kill_at = time.monotonic() + rng.uniform(2, 6)
        return all(holder.stdout.read() is not None for holder in holders)

    try:
        for name, fault in plan:
            arguments = [endpoint, tmp_path / name, name, fault, rng.choice(("sync", "aio"))]
            command = [sys.executable, *ALLOW_FORK, "-c", HOLDER, *arguments]
            holders.append(subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True))
            os.set_blocking(holders[-1].stdout.fileno(), False)
        until(have_all_left, "every holder has exited or called exec, so no dead one's lock has stayed", timeout=240)
        with lessor.connect(endpoint) as client:
            for name in NAMES:
                assert client.acquire(name, timeout=60)
    finally:
        for holder in holders:
            kill_group(holder.pid)
            holder.wait()
            holder.stdout.close()
    for name in NAMES:
        notes = [line.split() for line in (tmp_path / name).read_text().splitlines()]
        told, inside = {pid for what, pid in notes if what == "lost"}, set()
        assert kills_node or not told
        assert sum(what == "leave" for what, _ in notes) == len(FAULTS)
        for what, pid in notes:
            assert what != "enter" or inside <= told, notes
            inside = inside | {pid} if what == "enter" else inside - {pid}
