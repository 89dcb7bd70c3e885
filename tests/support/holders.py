"""Processes that hold a lock until a test kills them."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress

from .children import ALLOW_FORK

PRELUDE = """
import os, subprocess, sys, lessor
client = lessor.connect(sys.argv[1], session_timeout=1800)
def hold(name="job", **options): return client.acquire(name, ttl=3600, **options)
"""


@contextmanager
def spawning(endpoint):
    """Yield a function that runs a program until it has printed a line, and then keeps it alive."""
    with ExitStack() as stack:

        def start(command):
            pipe = subprocess.PIPE
            process = stack.enter_context(
                subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
            )
            stack.callback(kill_group, process.pid)
            process.said = process.stdout.readline().strip()
            assert process.said
            return process

        def spawn(program="lease = hold()"):
            program = f"{PRELUDE}{program}\nprint('ready', flush=True); sys.stdin.read()"
            return start([sys.executable, *ALLOW_FORK, "-c", program, endpoint])

        spawn.command = start
        yield spawn


def kill_group(pid):
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def kill(process):
    process.kill()
    process.wait()
