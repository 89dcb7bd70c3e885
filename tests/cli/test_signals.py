"""`lessor lock` and `lessor hold` receive the signals that were sent to them, and no others."""

import os
import pty
import signal
import subprocess
import sys
import time

import pytest

import lessor

from ..support.children import default_signal_handling
from ..support.processes import process_state
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .commands import finish, lessor_process

TIMEOUT_S = 0.2

TAKE_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""

RECEIVER = f"""
from lessor.cli.commands.lock.signals import FORWARDED, SignalReceiver
signals = SignalReceiver(FORWARDED)
print("ready", flush=True)
while (received := signals.next({TIMEOUT_S})) is None:
    pass
print(received.number, received.from_terminal)
"""


def test_process_stopped_past_its_timeout_receives_no_spurious_signal() -> None:
    """After Ctrl-Z and `fg`, a false signal could release a lease or end a command."""
    with default_signal_handling():
        process = subprocess.Popen([sys.executable, "-c", RECEIVER], stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        until(lambda: process_state(process.pid) == "S", "the process to block")
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        stopped = time.monotonic()
        until(lambda: time.monotonic() > stopped + TIMEOUT_S, "its timeout has passed")
        process.send_signal(signal.SIGCONT)
        process.send_signal(signal.SIGUSR2)
        assert finish(process).out == f"{signal.SIGUSR2} False\n"
    finally:
        process.kill()


@pytest.mark.slow
def test_ctrl_c_is_recognized_as_coming_from_the_terminal() -> None:
    """The child command has already received it, and must not get it twice."""
    master, child_end = pty.openpty()
    program = f"import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0){RECEIVER}"
    with os.fdopen(master, "wb", 0) as keyboard, os.fdopen(child_end) as terminal, default_signal_handling():
        process = subprocess.Popen(
            [sys.executable, "-c", program], stdin=terminal, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        keyboard.write(b"\x03")
        assert finish(process).out == f"{signal.SIGINT} True\n"


@pytest.mark.shared_node
@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "is_waiting", "expected"),
    mostly_deep(
        [
            ("echo ready; exec cat", False, -signal.SIGINT),
            ("true", True, -signal.SIGINT),
            ("trap 'exit 0' INT; echo ready; while :; do sleep 0.1; done", False, 0),
        ]
    ),
)
def test_lock_dies_of_the_ctrl_c_that_has_ended_its_work(
    service: str, client: lessor.Client, script: str, *, is_waiting: bool, expected: int
) -> None:
    """Only then does Bash stop its script. After an exit code of 130, it would run the step that follows."""
    master, child_end = pty.openpty()
    holders = [client.acquire("x", ttl=600).token] if is_waiting else []
    with os.fdopen(master, "wb", 0) as keyboard, os.fdopen(child_end) as terminal:
        process = lessor_process(
            *("lock", "x", "--endpoints", service, "--ttl", "600", "--", "sh", "-c", script),
            before=(sys.executable, "-c", TAKE_TERMINAL),
            stdin=terminal,
            start_new_session=True,
        )
        assert process.stdout is not None
        if is_waiting:
            until(lambda: len(client.describe("x")) == 2, "the waiter to be queued")
        else:
            assert process.stdout.readline() == "ready\n"
        keyboard.write(b"\x03")
        assert finish(process).code == expected
    assert [view.token for view in client.describe("x")] == holders
