"""The deadlines that leases share because one `RenewMany` renewed them, so that a save writes one row for all.

This is how a node saves its state, not part of the replicated state: a claim in memory or in a snapshot always has its
true deadline. Invariants:
- A saved grant's deadline is the later of those in its own row and in the renewal that lists it. Replaying a renewal is
  safe because the deadline of a grant with a TTL never moves back, and claim numbers are never reused.
- A claim is listed in at most one renewal, and at least half of a renewal's claims are still held (P10).
"""

from collections.abc import Iterable
from dataclasses import dataclass

from ...wire.codec import dumps
from ..records import ClaimRecord


@dataclass(slots=True)
class RenewalRecord:
    """Claims that last at least until `ends_at_ms`. `number` is the first of them. Later fields are not saved."""

    number: int
    ends_at_ms: int
    claims: tuple[int, ...]
    ended_count: int = 0
    leases: bytes = b""  # see `RenewalRun`; empty until it is needed


def apply_renewals(renewals: Iterable[RenewalRecord], claims: Iterable[ClaimRecord]) -> None:
    """Bring the deadlines of saved claims up to date."""
    deadlines = {number: renewal.ends_at_ms for renewal in renewals for number in renewal.claims}
    for claim in claims:
        claim.ends_at_ms = max(claim.ends_at_ms, deadlines.get(claim.claim, 0))


class Renewals:
    """The latest `RenewMany` of each claim that has had one."""

    def __init__(self, claims: dict[int, ClaimRecord]) -> None:
        self.changed: dict[int, None] = {}
        self.by_claim: dict[int, RenewalRecord] = {}
        self.orphans: dict[int, None] = {}
        """Claims whose renewal was dropped. The next save writes their rows, unless another renewal lists them."""
        self._records: dict[int, RenewalRecord] = {}
        self._claims = claims

    def __len__(self) -> int:
        return len(self._records)

    def put(self, numbers: tuple[int, ...], ends_at_ms: int) -> bytes:
        """Record that these claims have been extended, and return their encoding for a `RenewalRun`."""
        record = self._records.get(numbers[0])
        if record is None or record.claims != numbers:
            for number in numbers:
                if number in self.by_claim:
                    self._drop(self.by_claim[number])
                self.orphans.pop(number, None)
            self.insert(record := RenewalRecord(numbers[0], ends_at_ms, numbers))
        record.ends_at_ms = ends_at_ms
        record.leases = record.leases or dumps([_describe(self._claims[number]) for number in numbers])
        self.changed[record.number] = None
        return record.leases

    def insert(self, record: RenewalRecord) -> None:
        held = {number: record for number in record.claims if number in self._claims}
        record.ended_count = len(record.claims) - len(held)
        self._records[record.number] = record
        self.by_claim |= held

    def on_ended(self, number: int) -> None:
        """Forget a claim in `by_claim` that has ended."""
        record = self.by_claim.pop(number)
        record.ended_count += 1
        record.leases = b""  # it cannot be used again, and no quota covers the paths of an ended claim (P10)
        if 2 * record.ended_count > len(record.claims):
            self._drop(record)

    def _drop(self, record: RenewalRecord) -> None:
        del self._records[record.number]
        self.changed[record.number] = None
        for number in record.claims:
            if self.by_claim.pop(number, None) is not None:
                self.orphans[number] = None

    def record(self, number: int) -> RenewalRecord | None:
        return self._records.get(number)

    def records(self) -> list[RenewalRecord]:
        return list(self._records.values())


def _describe(claim: ClaimRecord) -> list[object]:
    """Return the fields of a grant's events that never change."""
    return [claim.claim, claim.token, claim.namespace, claim.holder, *[resource.path for resource in claim.resources]]
