"""Repairs what this process inherited and cannot work with: closed streams, blocked signals, the locale's encoding."""

import io
import os
import signal
import sys
from typing import Final

STDIN, STDOUT, STDERR = range(3)

MODE_OF: Final = {STDIN: os.O_RDONLY, STDOUT: os.O_RDONLY, STDERR: os.O_WRONLY}
"""How to open a standard stream that was closed. Writing to stdout must fail, because nobody gets the answer."""


def settle() -> None:
    """Prepare this process. Call it once at the start, in the main thread."""
    _open_standard_streams()
    _accept_signals()
    # Escape names that the terminal or the log cannot show, instead of failing.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    # Unbuffered: a line that cannot be written is lost, and does not change the exit code at the end.
    sys.stderr = io.TextIOWrapper(
        io.FileIO(STDERR, "w", closefd=False),  # `python -u` does the same
        encoding=sys.stderr.encoding if sys.stderr else "utf-8",
        errors="backslashreplace",
        write_through=True,
    )


def _open_standard_streams() -> None:
    """Open closed standard streams. Otherwise a socket would get the number of one, and then the printed text."""
    for number, mode in MODE_OF.items():
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, mode)  # gets the lowest free number, which is this one
            os.set_inheritable(number, True)
    if sys.stdin is None:
        sys.stdin = open(STDIN, encoding="utf-8", closefd=False)  # noqa: SIM115 - as Python itself does
    if sys.stdout is None:
        sys.stdout = open(STDOUT, "w", encoding="utf-8", closefd=False)  # noqa: SIM115


def _accept_signals() -> None:
    """Undo an ignored SIGCHLD and blocked signals, which the parent process passed on by accident.

    While SIGCHLD is ignored, the kernel discards the exit codes of children. Other ignored signals stay ignored:
    `nohup` and shells do that on purpose.
    """
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def as_meant(argument: str) -> str:
    """Return an argument as UTF-8 if the locale could not decode it: a name is the same in a terminal and in cron."""
    try:
        argument.encode()
    except UnicodeEncodeError:  # Python keeps the bytes that it could not decode
        try:
            return os.fsencode(argument).decode()
        except UnicodeError:
            return argument
    return argument


def for_environment(text: str) -> str:
    """Return a text in the form that the environment of a child process needs, whatever the locale is."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode())
    return text
