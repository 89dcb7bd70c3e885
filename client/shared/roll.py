"""The registers of a barrier, which say who has passed and how many have waited.

A party is known by the number of its claim. Those numbers only grow, so they also give the order of arrival.
"""

import struct
import zlib
from collections.abc import Sequence
from itertools import accumulate, batched
from operator import sub
from typing import Final

import cbor2

from ...core import limits
from ...core.value import frozen

PARTIES_MAX: Final = limits.CLAIMS_SEARCH_MAX // 2
"""One listing must hold a round that is leaving, and the next one."""


@frozen
class Roll:
    """The parties of the latest rounds, in ascending order. A round never changes, and so neither does an index."""

    rounds: tuple[tuple[int, ...], ...] = ()

    @property
    def last(self) -> int:
        """The claim after which the next round begins."""
        return self.rounds[-1][-1] if self.rounds else 0

    def find_index(self, claim: int) -> int | None:
        return next((each.index(claim) for each in self.rounds if claim in each), None)

    def list_waiting(self, present: Sequence[int]) -> list[int]:
        return list(filter(self.last.__lt__, present))

    def admit(self, present: Sequence[int], parties: int) -> Roll | None:
        """Add every complete round, or return None if there is none. A round stays until its parties have left."""
        waiting, here = self.list_waiting(present), frozenset(present)
        if not (admitted := [each for each in batched(waiting, parties, strict=False) if len(each) == parties]):
            return None
        return Roll((*[each for each in self.rounds if not here.isdisjoint(each)], *admitted))

    def encode(self) -> bytes:
        """Every party reads this, and the gaps compress to a byte or two each."""
        return zlib.compress(cbor2.dumps([list(map(sub, each, (0, *each), strict=False)) for each in self.rounds]))

    @staticmethod
    def decode(data: bytes) -> Roll:
        return Roll(tuple([tuple(accumulate(gaps)) for gaps in cbor2.loads(zlib.decompress(data))]) if data else ())


def encode_tally(waiting: Sequence[int]) -> bytes:
    """Record how many parties are waiting, for the timeouts of those who stay longer than the others."""
    return struct.pack("<2Q", len(waiting), max(waiting, default=0))


def read_tally(data: bytes, claim: int) -> int:
    """Return the recorded number of parties, or 0 if they were counted before this claim arrived."""
    count, newest = struct.unpack("<2Q", data) if data else (0, 0)
    return count if claim <= newest else 0
