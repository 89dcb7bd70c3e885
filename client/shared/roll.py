"""The registers of a barrier, which say who has passed and how many have waited.

A party is known by the number of its claim. Those numbers only grow, so they also give the order of arrival.
"""

import struct
import zlib
from collections.abc import Sequence
from itertools import accumulate, batched
from operator import sub
from typing import Final

from ...core import limits
from ...core.value import frozen

PARTIES_MAX: Final = limits.CLAIMS_SEARCH_MAX // 2
"""One listing must hold a round that is leaving, and the next one."""


@frozen
class Roll:
    """The parties of the latest rounds, in ascending order.

    Invariant: it consists of whole rounds, and grows only at its end, so a party's index never changes.
    """

    passed: tuple[int, ...] = ()

    @property
    def last(self) -> int:
        """The claim after which the next round begins."""
        return self.passed[-1] if self.passed else 0

    def find_index(self, claim: int, parties: int) -> int | None:
        return self.passed.index(claim) % parties if claim in self.passed else None

    def list_waiting(self, present: Sequence[int]) -> list[int]:
        return list(filter(self.last.__lt__, present))

    def admit(self, present: Sequence[int], parties: int) -> Roll | None:
        """Add every complete round, or return None if there is none. A round stays until its parties have left."""
        waiting, here = self.list_waiting(present), frozenset(present)
        if not (admitted := waiting[: len(waiting) - len(waiting) % parties]):
            return None
        rounds = batched(self.passed, parties, strict=False)
        return Roll((*[claim for each in rounds if not here.isdisjoint(each) for claim in each], *admitted))

    def encode(self) -> bytes:
        """Every party reads this, and the gaps compress to a byte or two each."""
        gaps = map(sub, self.passed, (0, *self.passed), strict=False)
        return zlib.compress(struct.pack(f"<{len(self.passed)}Q", *gaps))

    @staticmethod
    def decode(data: bytes) -> Roll:
        packed = data and zlib.decompress(data)
        return Roll(tuple(accumulate(struct.unpack(f"<{len(packed) // 8}Q", packed))))


def encode_tally(waiting: Sequence[int]) -> bytes:
    """Record how many parties are waiting, for the timeouts of those who stay longer than the others."""
    return struct.pack("<2Q", len(waiting), max(waiting, default=0))


def read_tally(data: bytes, claim: int) -> int:
    """Return the recorded number of parties, or 0 if they were counted before this claim arrived."""
    count, newest = struct.unpack("<2Q", data) if data else (0, 0)
    return count if claim <= newest else 0
