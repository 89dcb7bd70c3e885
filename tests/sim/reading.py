"""Decodes each log entry of a simulated world only once, since decoded entries are immutable."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from lessor.core.paxos import learner
from lessor.core.state import machine
from lessor.core.wire.codec import decode, decode_trusted

_read: dict[bytes | tuple[bytes, ...], Any] = {}
"""The entries and the commands of batches that were decoded in this world."""


def read(data: bytes) -> Any:
    """Decode a log entry or a command in it."""
    found = _read.get(data)
    if found is None:
        found = _read[data] = decode(data)
    return found


def read_commands(encoded: tuple[bytes, ...]) -> Any:
    """Decode the commands of a batch. Nodes do not check their fields again, so this does."""
    found = _read.get(encoded)
    if found is None:
        found = _read[encoded] = decode_trusted(encoded)
        assert found == list(map(read, encoded))
    return found


@contextmanager
def reading_once() -> Iterator[None]:
    """Let all learners and lease states of this process share decoded entries."""
    _read.clear()
    with mock.patch.object(learner, "decode", read), mock.patch.object(machine, "decode_trusted", read_commands):
        yield
