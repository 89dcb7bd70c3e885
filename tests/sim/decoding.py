"""Caches decoded log entries within a world. They are immutable, so all nodes can share them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from lessor.core.paxos import learner
from lessor.core.state import machine
from lessor.core.wire.codec import decode, decode_trusted

_cache: dict[bytes | tuple[bytes, ...], Any] = {}
"""The entries and the commands of batches that were decoded in this world."""


def decode_cached(data: bytes) -> Any:
    """Decode a log entry or a command in it."""
    decoded = _cache.get(data)
    if decoded is None:
        decoded = _cache[data] = decode(data)
    return decoded


def decode_commands_cached(encoded: tuple[bytes, ...]) -> Any:
    """Decode a batch's commands, and assert that the unvalidated fast path matches the validating decoder."""
    decoded = _cache.get(encoded)
    if decoded is None:
        decoded = _cache[encoded] = decode_trusted(encoded)
        assert decoded == list(map(decode_cached, encoded))
    return decoded


@contextmanager
def decode_cache() -> Iterator[None]:
    """Let all learners and lease states of this process share decoded entries."""
    _cache.clear()
    with (
        mock.patch.object(learner, "decode", decode_cached),
        mock.patch.object(machine, "decode_trusted", decode_commands_cached),
    ):
        yield
