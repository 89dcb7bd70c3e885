"""Decides whether the shards of a spread have owners, from its members, their lists and the shards' leases."""

import enum
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ....core.errors import Malformed
from ....core.value import frozen
from ....core.wire.results import ClaimInfo
from ..spread.formats import (
    Failures,
    Key,
    MemberData,
    Paths,
    Phase,
    Plan,
    ReplicaId,
    decode_member,
    make_key,
)
from .states import State

PATIENCE_MS: Final = 15_000
"""How long a shard may be moving. That covers a change of the list, followed by a change of planner."""


class Cause(enum.StrEnum):
    """Why a spread is `unowned`."""

    UNRESPONSIVE = "unresponsive"
    CAPACITY = "capacity"
    STUCK = "stuck"
    UNLISTED = "unlisted"


@frozen
class Member:
    info: ClaimInfo
    data: MemberData

    @property
    def is_responsive(self) -> bool:
        return not self.info.unresponsive_since_ms

    @property
    def can_take_shards(self) -> bool:
        return self.is_responsive and self.data.phase != Phase.LEAVING


@frozen
class SpreadFacts:
    """What one reading has found, at `clock_ms` on the lease clock.

    Attributes:
        lists: the members' lists by digest, except those that could not be read.
        claims: the claims that overlap the shards, or None if there were too many to read.
        names: the paths of unplanned shards, as the replicas have published them.
    """

    namespace: str
    paths: Paths
    plan: Plan
    members: Sequence[Member]
    lists: Mapping[bytes, frozenset[Key]]
    claims: Sequence[ClaimInfo] | None
    clock_ms: int
    names: Sequence[tuple[str, ...]] = ()


@frozen
class Owner:
    """A replica, or another holder of shards' leases, which has no `data`."""

    holder: str
    load: int
    is_responsive: bool
    data: MemberData | None = None

    @property
    def failures(self) -> Failures | None:
        return None if self.data is None else self.data.failures


@frozen
class SpreadStatus:
    """A spread at `clock_ms` on the lease clock. Of its `shards`, responsive replicas hold `owned`.

    `is_listed` is false if it has replicas, but none has published its list. `unowned` has the paths of the shards
    without an owner, as far as they are known.
    """

    namespace: str
    path: tuple[str, ...]
    state: State
    cause: Cause | None
    shards: int
    owned: int
    owners: tuple[Owner, ...]
    clock_ms: int
    is_listed: bool
    unowned: tuple[tuple[str, ...], ...] = ()

    @property
    def replicas(self) -> list[Owner]:
        return [owner for owner in self.owners if owner.data is not None]

    @property
    def reports(self) -> list[tuple[Owner, Failures]]:
        """The replicas that report a failure, oldest first. The report of an unresponsive one is outdated."""
        reports = [(each, each.failures) for each in self.owners if each.is_responsive and each.failures is not None]
        return sorted([pair for pair in reports if pair[1].count], key=lambda pair: pair[1].since_ms)

    @property
    def failing(self) -> int:
        return sum(report.handlers for _, report in self.reports)


def parse_members(claims: Iterable[ClaimInfo], paths: Paths) -> list[Member]:
    """Return the replicas among these claims, oldest first. One that has joined again counts once."""
    members = {}
    for info in sorted(claims, key=lambda info: info.token):
        if info.token and info.path == paths.members:
            with suppress(Malformed):
                data = decode_member(info.data)
                members[data.replica] = Member(info, data)
    return list(members.values())


class SpreadJudge:
    """Judges the readings of one spread, and remembers since when each shard has had no owner."""

    def __init__(self) -> None:
        self._unowned_since_ms: dict[Key, int] = {}
        self._unlisted_since_ms: int | None = None

    def judge(self, facts: SpreadFacts) -> SpreadStatus:
        # A replica that is unresponsive or leaving never updates its list.
        current = [member for member in facts.members if member.can_take_shards] or facts.members
        digests = dict.fromkeys([member.data.list_digest for member in current])
        listed = frozenset[Key]().union(*[facts.lists.get(digest, ()) for digest in digests])
        leases = _find_leases(facts)
        holders = _find_holders(facts, leases)
        loads = Counter(holders.values())
        silent = {key for key, info in leases.items() if info.unresponsive_since_ms}
        unowned = listed - (holders.keys() - silent)
        is_stuck = self._remember(facts, unowned)
        is_listed = not facts.members or not digests.keys().isdisjoint(facts.lists)
        self._unlisted_since_ms = None if is_listed else min(self._unlisted_since_ms or facts.clock_ms, facts.clock_ms)
        cause = None
        if not silent.isdisjoint(listed):
            cause = Cause.UNRESPONSIVE
        elif _lacks_capacity(facts, loads, unowned):
            cause = Cause.CAPACITY
        elif is_stuck:
            cause = Cause.STUCK
        elif self._unlisted_since_ms is not None and facts.clock_ms - self._unlisted_since_ms >= PATIENCE_MS:
            cause = Cause.UNLISTED
        owners = _list_owners(facts, loads, [info for key, info in leases.items() if key not in holders])
        if not facts.members:
            state = State.STOPPED
        elif cause is not None:
            state = State.UNOWNED
        elif any(owner.is_responsive and owner.failures and owner.failures.count for owner in owners):
            state = State.FAILING
        else:
            state = State.MOVING if unowned or not digests.keys() <= facts.lists.keys() else State.OK
        owned, named = len(listed) - len(unowned), _name_shards(facts, unowned)
        return SpreadStatus(
            facts.namespace,
            facts.paths.root,
            state,
            cause,
            len(listed),
            owned,
            owners,
            facts.clock_ms,
            is_listed,
            named,
        )

    def _remember(self, facts: SpreadFacts, unowned: frozenset[Key]) -> bool:
        """Return whether some shard had no owner long ago either, and none in any reading since."""
        lists = {member.data.replica: facts.lists.get(member.data.list_digest) for member in facts.members}
        earlier, self._unowned_since_ms = self._unowned_since_ms, {}
        for key in sorted(unowned) if facts.claims is not None else ():
            # A shard has no owner just after it is added, and again while it is being removed, which is no fault.
            if (keys := lists.get(facts.plan.find_owner(key) or b"")) is None or key in keys:
                self._unowned_since_ms[key] = min(earlier.get(key, facts.clock_ms), facts.clock_ms)
        return facts.clock_ms - min(self._unowned_since_ms.values(), default=facts.clock_ms) >= PATIENCE_MS


def _name_shards(facts: SpreadFacts, keys: frozenset[Key]) -> tuple[tuple[str, ...], ...]:
    """Return the paths that have these keys, out of those that are claimed or that a replica reports."""
    if not keys or facts.claims is None:  # without the claims, every shard seems to lack an owner
        return ()
    depth = len(facts.paths.shard(()))
    known = {info.path[depth:] for info in facts.claims}.union(facts.names)
    return tuple(sorted([path for path in known if make_key(path) in keys]))


def _find_leases(facts: SpreadFacts) -> dict[Key, ClaimInfo]:
    prefix = facts.paths.shard(())
    return {
        make_key(info.path[len(prefix) :]): info
        for info in facts.claims or ()
        if info.token and len(info.path) > len(prefix) and info.path[: len(prefix)] == prefix
    }


def _find_holders(facts: SpreadFacts, leases: Mapping[Key, ClaimInfo]) -> dict[Key, ReplicaId]:
    """Return the replica that holds each lease, if one does. Replicas may share a holder's name, or even a client."""
    by_client: dict[tuple[str, int | None], list[ReplicaId]] = {}
    for member in facts.members:
        for session in (member.info.session, None):  # a lease can outlive its session
            by_client.setdefault((member.info.holder, session), []).append(member.data.replica)
    holders = {}
    for key, info in leases.items():
        if candidates := by_client.get((info.holder, info.session)) or by_client.get((info.holder, None)):
            planned = facts.plan.find_owner(key) if len(candidates) > 1 else None
            holders[key] = planned if planned in candidates else candidates[0]
    return holders


def _lacks_capacity(facts: SpreadFacts, loads: Mapping[ReplicaId, int], unowned: frozenset[Key]) -> bool:
    """Return whether some list has more shards than the replicas that could help with it can run, and those are full.

    The lists are not added up, because while they change, they have more shards together than anyone wants to run.
    A shard that is being removed then keeps its place in the plan, although its owner has dropped it.
    """
    takers: dict[bytes, list[MemberData]] = {}
    for member in facts.members:
        if member.can_take_shards:
            takers.setdefault(member.data.list_digest, []).append(member.data)
    if not takers.keys() <= facts.lists.keys():
        return False
    unplanned = {key for key in unowned if facts.plan.find_owner(key) is None}
    for digest in takers:
        if not (keys := facts.lists[digest]).isdisjoint(unplanned):
            helpers = [data for other in takers if not keys.isdisjoint(facts.lists[other]) for data in takers[other]]
            are_full = all(loads.get(data.replica, 0) >= data.capacity for data in helpers)
            if are_full and sum(data.capacity for data in helpers) < len(keys):
                return True
    return False


def _list_owners(facts: SpreadFacts, loads: Mapping[ReplicaId, int], others: list[ClaimInfo]) -> tuple[Owner, ...]:
    replicas = [
        Owner(each.info.holder, loads.get(each.data.replica, 0), each.is_responsive, each.data)
        for each in facts.members
    ]
    counts = Counter([(info.holder, not info.unresponsive_since_ms) for info in others])
    return (*replicas, *[Owner(holder, load, is_responsive) for (holder, is_responsive), load in counts.items()])
