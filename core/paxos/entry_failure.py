"""Explains an exception from the state machine. No node ever skips the entry, since the others may have applied it."""

from ..errors import InvariantBroken
from ..text import printable
from ..wire.commands import Command
from ..wire.results import truncate_detail


class EntryFailed(InvariantBroken):
    """A bug in the state machine has left the state half changed, so the node must stop."""

    def __init__(self, slot: int, command: Command | None, error: Exception) -> None:
        """`command` is the one that was running, if any."""
        self.slot = slot
        subject = "the entry" if command is None else f"the {type(command.operation).__name__} command"
        if command is not None and command.key_name:
            subject += f" of the key {printable(command.key_name)}"
        self.problem = f"{subject} in slot {slot} raised {printable(truncate_detail(repr(error)))}"
        # Only a restart can tell whether the bug is in the change, or in the response, which a replay does not build.
        super().__init__(
            f"{self.problem}, which is a bug in lessor. Restart the node. If it fails at this slot again, install a "
            "release that fixes the bug, or save the state before it with `lessor backup FILE --from-data DIR`, and "
            "run `lessor restore`"
        )
