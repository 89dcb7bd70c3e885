"""Starts child processes with predictable signal handling and warnings, however the test run was launched."""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

WARNINGS_AS_ERRORS = ("-W", "error", "-W", "ignore:This process (pid=:DeprecationWarning")
"""Interpreter options. Python warns about any fork in a process with threads, so that is exempt."""


@contextmanager
def default_signal_handling() -> Iterator[None]:
    """Reset ignored signals to their defaults for processes started in this block.

    A shell starts background commands with SIGINT ignored, and `nohup` ignores SIGHUP. The test run would inherit that
    and pass it on to the processes that it later signals.
    """
    assert threading.current_thread() is threading.main_thread(), "signal handlers can be set only there"
    ignored = [
        signum
        for signum in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
        if signal.getsignal(signum) is signal.SIG_IGN
    ]
    for signum in ignored:
        signal.signal(signum, signal.SIG_DFL)
    try:
        yield
    finally:
        for signum in ignored:
            signal.signal(signum, signal.SIG_IGN)


ALLOW_FORK = ("-W", "ignore:This process:DeprecationWarning")
"""Interpreter options for a program that forks with threads running, which Python warns about."""


def read_program(test_file: str, name: str) -> str:
    """Return the source of a program in the `programs` folder beside a test module."""
    return (Path(test_file).with_name("programs") / name).read_text(encoding="utf-8")
