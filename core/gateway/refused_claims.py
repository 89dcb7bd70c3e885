"""Remembers the claims that a gateway has refused, so that their clients' later ones do not overtake them (P7)."""

from bisect import bisect_left, insort
from collections import OrderedDict
from typing import Final, NamedTuple

from .. import limits
from ..effects import ClientConnection
from ..wire.commands import ClaimRequest, ClaimWithKey
from ..wire.requests import Request
from ..wire.resources import OBSERVE, READ

type _Line = tuple[str, tuple[str, ...], bool, bool] | str
"""A namespace, a path, whether the claims are for paths below that one, and whether they only read; or one of these:"""
_ALL, _LARGE = "all claims", "claims that are too large to compare"

_LINE_BYTES: Final = 400
"""The approximate memory of one entry in a line, without its names."""


class _Place(NamedTuple):
    refused_ms: int
    lines: list[_Line]
    key_name: str
    size: int


class RefusedClaims:
    """A claim keeps its place until it is admitted, withdrawn, acknowledged or no longer retried."""

    def __init__(self) -> None:
        self.claims: OrderedDict[tuple[bytes, int], _Place] = (
            OrderedDict()
        )  # by client and number, oldest refusal first
        self._numbers: dict[tuple[bytes, _Line], list[int]] = {}  # by client and line, sorted
        self._bytes_by_key: dict[str, int] = {}
        self._bytes = 0

    def would_overtake(self, client: bytes, request: Request) -> bool:
        """Return whether a request must wait for an earlier claim of its client that has yet to be admitted."""

        def has_earlier(line: _Line, lead: int = 0) -> bool:
            numbers = self._numbers.get((client, line), ())
            return bisect_left(numbers, request.acked_below) < bisect_left(numbers, request.number - lead)

        if (claim := _find_claim(request)) is None or not has_earlier(_ALL):
            return False
        if has_earlier(_ALL, limits.REFUSED_LEAD_MAX) or has_earlier(_LARGE):
            return True
        return any(has_earlier(other) for line in _list_lines(claim) for other in _list_conflicts(line))

    def add(self, client: ClientConnection, request: Request, now_ms: int) -> None:
        if (claim := _find_claim(request)) is None:
            return
        key = client.identity, request.number
        if (earlier := self.claims.pop(key, None)) is not None:
            self.claims[key] = _Place(now_ms, *earlier[1:])
            return
        lines = [_ALL, *_list_lines(claim)]
        size = sum([_LINE_BYTES + (0 if isinstance(line, str) else len("".join(line[1][-1:]))) for line in lines])
        own_bytes = self._bytes_by_key.get(client.key_name, 0) + size
        if own_bytes + self._bytes + size <= limits.REFUSED_CLAIMS_BYTES_MAX:
            self.claims[key] = _Place(now_ms, lines, client.key_name, size)
            self._bytes_by_key[client.key_name] = own_bytes
            self._bytes += size
            for line in lines:
                insort(self._numbers.setdefault((client.identity, line), []), request.number)

    def remove(self, client: bytes, number: int) -> None:
        if (place := self.claims.pop((client, number), None)) is None:
            return
        self._bytes -= place.size
        if own_bytes := self._bytes_by_key.pop(place.key_name) - place.size:
            self._bytes_by_key[place.key_name] = own_bytes
        for line in place.lines:
            numbers = self._numbers[client, line]
            del numbers[bisect_left(numbers, number)]
            if not numbers:
                del self._numbers[client, line]

    def expire(self, now_ms: int) -> None:
        while self.claims and now_ms - self.claims[key := next(iter(self.claims))].refused_ms >= limits.SHED_MEMORY_MS:
            self.remove(*key)


def _find_claim(request: Request) -> ClaimRequest | None:
    operation = request.operation.claim if isinstance(request.operation, ClaimWithKey) else request.operation
    return operation if isinstance(operation, ClaimRequest) else None


def _list_lines(claim: ClaimRequest) -> list[_Line]:
    """Return the lines in which a claim stands: at each of its paths, and below each of their ancestors."""
    if sum([len(resource.path) + 1 for resource in claim.resources]) > limits.REFUSED_SEGMENTS_MAX:
        return [_LARGE]
    return [
        (claim.namespace, resource.path[:length], length < len(resource.path), resource.mode == READ)
        for resource in claim.resources
        if resource.mode != OBSERVE
        for length in range(len(resource.path) + 1)
    ]


def _list_conflicts(line: _Line) -> list[_Line]:
    if isinstance(line, str):
        return [_ALL]
    namespace, path, is_below, is_read = line
    return [
        (namespace, path, other_is_below, other_is_read)
        for other_is_below in ((False,) if is_below else (False, True))  # two paths below a third may be unrelated
        for other_is_read in ((False,) if is_read else (False, True))
    ]
