"""Remembers the claims that a gateway has refused, so that their clients' later ones do not overtake them (P7)."""

from bisect import bisect_left, insort
from collections import OrderedDict
from typing import Final, TypeAlias

from . import limits
from .wire.commands import Claim
from .wire.requests import Request
from .wire.resources import OBSERVE, READ

_Line: TypeAlias = tuple[bytes, str, tuple[str, ...], bool, bool]
"""A client, a namespace, a path, whether the claims are for paths below that one, and whether they only read."""

_LINE_BYTES: Final = 300
"""The approximate memory of one entry in a line, without its names."""


class RefusedClaims:
    """A claim keeps its place until it is admitted, withdrawn, acknowledged or no longer retried."""

    def __init__(self) -> None:
        # (client, request number) -> when it was last refused, its lines, and its size; the oldest refusal first
        self.claims: OrderedDict[tuple[bytes, int], tuple[int, list[_Line], int]] = OrderedDict()
        self._lines: dict[_Line, list[int]] = {}  # sorted request numbers
        self._bytes = 0

    def would_overtake(self, client: bytes, request: Request) -> bool:
        """Return whether a request conflicts with an earlier claim of its client that has yet to be admitted."""
        if type(claim := request.operation) is not Claim:
            return False
        for _, namespace, path, is_below, is_read in _list_lines(client, claim):
            for other_is_below in (False,) if is_below else (False, True):  # two paths below a third are siblings
                for other_is_read in (False,) if is_read else (False, True):
                    numbers = self._lines.get((client, namespace, path, other_is_below, other_is_read))
                    if numbers and bisect_left(numbers, request.acked_below) < bisect_left(numbers, request.number):
                        return True
        return False

    def add(self, client: bytes, request: Request, now_ms: int) -> None:
        if type(claim := request.operation) is not Claim:
            return
        key = client, request.number
        if (earlier := self.claims.pop(key, None)) is not None:
            self.claims[key] = now_ms, earlier[1], earlier[2]
            return
        lines = _list_lines(client, claim)
        size = len(lines) * _LINE_BYTES + sum([len(name) for resource in claim.resources for name in resource.path])
        if lines and self._bytes + size <= limits.REFUSED_CLAIMS_BYTES_MAX:
            self.claims[key] = now_ms, lines, size
            self._bytes += size
            for line in lines:
                insort(self._lines.setdefault(line, []), request.number)

    def remove(self, client: bytes, number: int) -> None:
        _, lines, size = self.claims.pop((client, number), (0, [], 0))
        self._bytes -= size
        for line in lines:
            numbers = self._lines[line]
            del numbers[bisect_left(numbers, number)]
            if not numbers:
                del self._lines[line]

    def expire(self, now_ms: int) -> None:
        while self.claims and now_ms - self.claims[key := next(iter(self.claims))][0] >= limits.SHED_MEMORY_MS:
            self.remove(*key)


def _list_lines(client: bytes, claim: Claim) -> list[_Line]:
    """Return the lines in which a claim stands: at each of its paths, and below each of their ancestors."""
    return [
        (client, claim.namespace, resource.path[:length], length < len(resource.path), resource.mode == READ)
        for resource in claim.resources
        if resource.mode != OBSERVE
        for length in range(len(resource.path) + 1)
    ]
