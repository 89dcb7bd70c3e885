"""Mutants of packet validation. Worlds with hostile packets must expose each of them."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from lessor.actors import links
from lessor.core.errors import Malformed
from lessor.core.wire.codec import loads
from lessor.transport import packets

from ..checkers.p11_hostile_input import HostileInput
from .registry import _mutant, _replacing


@_mutant("a packet of another version is accepted", HostileInput, 100)
def _foreign_version_read() -> Iterator[None]:
    def parts(frame: bytes, count: int) -> list[Any]:
        decoded = loads(frame)
        if type(decoded) is not list or len(decoded) != count:
            raise Malformed("no packet")
        return decoded

    with mock.patch.object(packets, "_decode_envelope", parts):
        yield


@_mutant("invalid bytes end the role that reads them", HostileInput, 60)
def _bad_bytes_end_the_node() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def read(data: bytes) -> Any:
            try:
                return original(data)
            except Malformed as error:
                raise RuntimeError from error

        return read

    with _replacing(packets, "loads", wrap):
        yield


@_mutant("the sender is not compared with the node named in the message", HostileInput, 200)
def _author_not_checked() -> Iterator[None]:
    class Anybody:
        def __eq__(self, other: object) -> bool:
            return True

        __hash__ = None  # type: ignore[assignment]

    with mock.patch.object(links, "_get_claimed_sender", return_value=Anybody()):
        yield
