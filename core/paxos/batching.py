"""How commands that wait are packed into the batches of the log."""

from collections import deque

from .. import limits


def pack(pending: deque[bytes]) -> tuple[bytes, ...]:
    """Take as many commands from the front as fit into a batch, at least one if there is any."""
    commands: list[bytes] = []
    size = 0
    while pending and len(commands) < limits.BATCH_COMMANDS_MAX:
        size += len(pending[0])
        if commands and size > limits.BATCH_BYTES_MAX:
            break
        commands.append(pending.popleft())
    return tuple(commands)
