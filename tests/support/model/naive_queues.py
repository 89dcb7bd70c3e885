"""A reference implementation of the queues: a single list of claims, scanned in full for every query."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from lessor.core.state.tables.queues import Queues
from lessor.core.wire.resources import Mode, Resource

Path = tuple[str, ...]


@dataclass
class NaiveClaim:
    """A waiting or held claim."""

    number: int
    resources: tuple[Resource, ...]
    token: int = 0


def overlap(one: Path, other: Path) -> bool:
    """Return whether one path equals the other or is a prefix of it."""
    return one[: len(other)] == other or other[: len(one)] == one


def can_share(one: Resource, other: Resource) -> bool:
    """Return whether two overlapping resources can be held together, regardless of unit counts."""
    if one.mode == other.mode == Mode.READ:
        return True
    return one.path == other.path and Mode.WRITE not in (one.mode, other.mode)


@dataclass
class NaiveQueues:
    """Waiting and held claims in order of arrival."""

    limits: dict[Path, int] = field(default_factory=dict)
    claims: list[NaiveClaim] = field(default_factory=list)

    def blockers(self, number: int, resource: Resource) -> set[int]:
        """Return the claims that block a claim from one resource."""
        blocking = set()
        for claim in self.claims:
            for other in claim.resources:
                if not overlap(resource.path, other.path):
                    continue
                if claim.token and not can_share(resource, other):
                    blocking.add(claim.number)
                if not claim.token and claim.number < number:
                    blocking.add(claim.number)
        together = [
            (claim, r) for claim in self.claims if claim.token for r in claim.resources if r.path == resource.path
        ]
        if resource.mode != Mode.WRITE and not any(r.mode == Mode.WRITE for _, r in together):
            limit = self.limits.get(resource.path) or resource.limit
            limit = limit or next((r.limit for _, r in together if r.limit), 2**63)
            if sum(r.units for _, r in together) + resource.units > limit:
                blocking |= {claim.number for claim, _ in together}
        return blocking

    def all_blockers(self, number: int, resources: Sequence[Resource]) -> list[int]:
        return sorted({other for resource in resources for other in self.blockers(number, resource)})

    def ahead(self, number: int, resources: Sequence[Resource]) -> int:
        waiting = [claim for claim in self.claims if not claim.token and claim.number < number]
        return sum(any(overlap(a.path, b.path) for a in claim.resources for b in resources) for claim in waiting)

    def is_held(self, path: Path) -> bool:
        return any(overlap(path, r.path) for claim in self.claims if claim.token for r in claim.resources)


class Lockstep:
    """Runs the real and the naive queues in lockstep and compares them."""

    def __init__(self, limits: dict[Path, int] | None = None) -> None:
        self.queues, self.naive = Queues(), NaiveQueues(dict(limits or {}))
        self.queues.limits = dict(limits or {})
        self.last = self.last_token = 0
        self.granted: list[int] = []

    def add(self, resources: tuple[Resource, ...]) -> int:
        """Add a claim, which is either granted or queued."""
        self.last += 1
        claim = NaiveClaim(self.last, resources)
        if self.check_ready(claim):
            self.grant(claim, waited=False)
        else:
            self.queues.enqueue(claim.number, resources)
        self.naive.claims.append(claim)
        self.check()
        return claim.number

    def end(self, number: int) -> list[int]:
        """Remove a claim, and return the claims granted as a result, in order."""
        claim = next(claim for claim in self.naive.claims if claim.number == number)
        self.naive.claims.remove(claim)
        if claim.token:
            self.queues.release(number, claim.resources)
        else:
            self.queues.dequeue(number, claim.resources)
        return self.grant_ready(claim.resources, ended=claim.token > 0)

    def shrink(self, number: int, index: int, new: Resource) -> list[int]:
        """Reduce one resource of a claim."""
        claim = next(claim for claim in self.naive.claims if claim.number == number)
        self.queues.shrink(number, claim.resources[index], new, held=claim.token > 0)
        claim.resources = (*claim.resources[:index], new, *claim.resources[index + 1 :])
        return self.grant_ready(claim.resources)

    def grant_ready(self, resources: tuple[Resource, ...], *, ended: bool = False) -> list[int]:
        before = len(self.granted)
        heads = set(self.queues.grant_candidates(resources, ended=ended))
        while ready := [
            w for w in self.naive.claims if not w.token and not self.naive.all_blockers(w.number, w.resources)
        ]:
            claim = ready[0]
            assert claim.number in heads, f"{claim.number} is ready but not examined: a lost wake-up (P7)"
            assert self.queues.is_ready(claim.number, claim.resources)
            self.grant(claim, waited=True)
            if any(resource.mode != Mode.WRITE for resource in claim.resources):
                heads |= set(self.queues.grant_candidates(claim.resources))
        self.check()
        return self.granted[before:]

    def grant(self, claim: NaiveClaim, *, waited: bool) -> None:
        self.queues.hold(claim.number, claim.resources, waited=waited)
        self.last_token += 1
        claim.token = self.last_token
        self.granted.append(claim.number)

    def check_ready(self, claim: NaiveClaim) -> bool:
        blockers = self.naive.all_blockers(claim.number, claim.resources)
        ready = self.queues.is_ready(claim.number, claim.resources)
        assert ready == (not blockers), f"{claim} is ready although blocked by {blockers}"
        conflicts = {other for item in claim.resources for other in self.queues.conflicts(claim.number, item)}
        assert sorted(conflicts - {0}) == blockers
        first = self.queues.first_blocker(claim.number, claim.resources)
        assert first in blockers or not first, f"{first} blocks nothing"
        if blockers and not first:
            assert all(self.is_below(number, claim) for number in blockers), "a holder could have been named"
        assert self.queues.count_ahead(claim.number, claim.resources, 1000) == self.naive.ahead(
            claim.number, claim.resources
        )
        return ready

    def is_below(self, number: int, claim: NaiveClaim) -> bool:
        other = next(other for other in self.naive.claims if other.number == number)
        pairs = [(a.path, b.path) for a in claim.resources for b in other.resources if overlap(a.path, b.path)]
        return any(len(theirs) > len(mine) for mine, theirs in pairs)

    def check(self) -> None:
        """Check that no claim waits for free resources, and that both implementations agree."""
        for claim in self.naive.claims:
            if not claim.token:
                assert not self.check_ready(claim), f"{claim} waits although everything is free (P7)"
        assert self.queues.is_empty() == (not self.naive.claims and not self.naive.limits), (
            "nothing is left behind (P10)"
        )
