"""Exit codes. Each code has the same meaning in every command.

`lessor lock` propagates the exit code of the command it ran, so its own codes start at 120. That is above the range
that most programs use, and below the range from 128 up that shells use to report signals.
"""

from collections.abc import Iterable
from typing import Final

OK: Final = 0
"""Success, or a positive result."""

FAILED: Final = 1
"""A negative result: not held, not found, in use, no known leader, a violated guarantee, or a port conflict."""

USAGE: Final = 2
"""Invalid arguments or configuration, such as a file where a directory is expected. Nothing was changed."""

NODE_FAILED: Final = 70
"""A node component failed or hung, or the data directory is in use. This may be transient, so a restart can help."""

OUTPUT_ERROR: Final = 74
"""The output could not be written (e.g. the disk is full). The result is lost, but any requested change was applied."""

NODE_UNUSABLE: Final = 78
"""The data directory is corrupt, missing or not writable, or belongs to another node. A restart will not help."""

NOT_ACQUIRED: Final = 120
"""The lease was not granted in time. It is definitely not held, and the command was not run."""

UNAVAILABLE: Final = 121
"""The service timed out or was overloaded. The message says whether the request may have taken effect."""

LEASE_LOST: Final = 122
"""The lease was lost while it was still needed. Any command that was still running was stopped."""

NOT_EXECUTABLE: Final = 126
"""The command was found but could not be executed."""

NOT_FOUND: Final = 127

SIGNALLED: Final = 128
"""Added to the number of the signal that terminated the command."""

INTERRUPTED: Final = SIGNALLED + 2
"""Ctrl-C."""

BROKEN_PIPE: Final = SIGNALLED + 13
"""The process reading the output closed the pipe."""


def from_interrupt(interrupt: KeyboardInterrupt) -> int:
    """Return the exit code for the signal number stored in the exception, defaulting to Ctrl-C."""
    return SIGNALLED + interrupt.args[0] if interrupt.args else INTERRUPTED


MEANINGS: Final = {
    "0": "success",
    "1": "negative result or rejected request, for example: not held, not found, in use",
    "2": "invalid arguments or configuration; nothing was changed",
    "70": "serve: a node component failed, or the data directory is in use; restart the node",
    "74": "the output could not be written; any requested change was still applied",
    "78": "serve: the data directory is corrupt, missing, not writable or another node's; a restart will not help",
    "120": "lock, hold: the lease was not granted in time and is definitely not held; nothing was run",
    "121": "the service timed out or was overloaded",
    "122": "lock, hold: the lease was lost; any command that was still running was stopped",
    "126": "lock: the command could not be executed",
    "127": "lock: the command was not found",
    "128+N": "terminated by signal N (130: Ctrl-C)",
}


def format_help(codes: Iterable[str], command: str, failure: str) -> str:
    """Format the exit code table for the help text of `command`. `failure`, if set, describes exit code 1."""
    meanings = MEANINGS | {"1": failure or MEANINGS["1"]}
    return "\n".join(f"{code:7}{_strip_command_prefix(command, meanings[code])}" for code in codes)


def _strip_command_prefix(command: str, meaning: str) -> str:
    """Remove a prefix such as `lock, hold: ` if it includes the command whose help is being shown."""
    commands, _, rest = meaning.partition(": ")
    return rest if command in commands.split(", ") else meaning
