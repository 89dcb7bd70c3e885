"""The exit codes: one number has one meaning, the same for every command.

`lessor lock` exits with the code of the command that it ran. Its own codes start at 120: above the codes that most
programs use, and below 128, where the shell starts to report signals.
"""

from collections.abc import Iterable
from typing import Final

OK: Final = 0
"""Success, or the answer is yes."""

FAILED: Final = 1
"""The answer is no: not held, not found, in use, no leader known, a broken promise; or a port is in use."""

USAGE: Final = 2
"""Wrong arguments or configuration, such as a file in place of a directory. Nothing was done."""

NODE_FAILED: Final = 70
"""A part of the node failed or hung, or its directory is in use. The cause may pass, so a restart can help."""

NOT_WRITTEN: Final = 74
"""The output could not be written, as on a full disk. That is no answer, but a requested change is done."""

NODE_UNUSABLE: Final = 78
"""The data directory is damaged, lost, not writable or of another node. A restart does not help."""

NOT_ACQUIRED: Final = 120
"""The lease was not granted in time. It is certainly not held, and the command was not run."""

UNAVAILABLE: Final = 121
"""The service did not answer in time, or was too busy. The message says if the request may have taken effect."""

LEASE_LOST: Final = 122
"""The lease was lost while it was needed. A command that ran under it was stopped."""

NOT_EXECUTABLE: Final = 126
"""The command was found but cannot be run."""

NOT_FOUND: Final = 127
"""The command was not found."""

SIGNALLED: Final = 128
"""Plus the number of a signal: that signal ended the command."""

INTERRUPTED: Final = SIGNALLED + 2
"""Ctrl-C."""

BROKEN_PIPE: Final = SIGNALLED + 13
"""The reader of the output has ended."""


def of_interrupt(interrupt: KeyboardInterrupt) -> int:
    """Return the exit code after an interrupt: that of the signal that it names, or of Ctrl-C."""
    return SIGNALLED + interrupt.args[0] if interrupt.args else INTERRUPTED


MEANINGS: Final = {
    "0": "success, or the answer is yes",
    "1": "the answer is no, or the request was refused, for instance: not held, not found, in use",
    "2": "wrong arguments or configuration; nothing was done",
    "70": "serve: a part of the node failed, or its data directory is in use; restart the node",
    "74": "the output could not be written, so there is no answer; a requested change is done",
    "78": "serve: the data directory is damaged, lost, not writable or of another node; restarts do not help",
    "120": "lock, hold: not granted in time, and certainly not held; nothing was run",
    "121": "the service did not answer in time, or was too busy",
    "122": "lock, hold: the lease was lost; a command that ran under it was stopped",
    "126": "lock: the command cannot be run",
    "127": "lock: the command was not found",
    "128+N": "ended by signal N (130: Ctrl-C)",
}


def described(codes: Iterable[str], command: str = "", failure: str = "") -> str:
    """Return the meaning of these codes, for the help.

    Args:
        codes: the codes to describe.
        command: the command that the help is about; its name does not have to be repeated.
        failure: what exit code 1 means for this command.
    """
    meanings = MEANINGS | {"1": failure or MEANINGS["1"]}
    return "\n".join(f"{code:7}{_about(command, meanings[code])}" for code in codes)


def _about(command: str, meaning: str) -> str:
    """Return the meaning without the commands that it is about, if this command is one of them."""
    commands, _, rest = meaning.partition(": ")
    return rest if command in commands.split(", ") else meaning
