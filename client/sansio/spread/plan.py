"""Computes which replica should run each shard.

Shards that the same replicas list are interchangeable, so they are handled in groups. A group's *mask* has a bit for
each of those replicas. Usually all replicas have the same list, and there is only one group.
"""

import heapq
from collections import deque
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field

from ....core.value import value
from .formats import SHARDS_MAX, Key, Phase, ReplicaId


@value
class Member:
    """A replica, as the planner sees it. It keeps its shards but gets no others if it is unresponsive.

    The same goes for one whose `keys` are None because its list could not be read.

    A replica that *follows a crash* may be the replacement of an unresponsive member. It should then inherit that
    member's shards instead of taking others. It may also be about to crash again.
    """

    replica: ReplicaId
    phase: Phase
    capacity: int
    keys: tuple[Key, ...] | None
    is_responsive: bool = True
    follows_crash: bool = False


@value
class Assignment:
    """A new plan.

    Attributes:
        unowned: the shards that no replica can take, or for which the plan has no room.
        orphans: the shards whose previous owner is no longer a member.
    """

    owners: dict[Key, ReplicaId]
    unowned: list[Key]
    orphans: frozenset[Key]


@dataclass(slots=True, eq=False)
class _Share:
    """The shards that one replica has been given so far."""

    member: Member
    bit: int
    groups: dict[int, list[Key]] = field(default_factory=dict)  # by mask
    load: int = 0

    @property
    def has_room(self) -> bool:
        return self.load < self.member.capacity

    def add(self, mask: int, key: Key) -> None:
        self.groups.setdefault(mask, []).append(key)
        self.load += 1

    def pass_on(self, mask: int, taker: _Share) -> None:
        taker.add(mask, self.groups[mask].pop())
        self.load -= 1
        if not self.groups[mask]:
            del self.groups[mask]

    def find_group_for(self, taker: _Share) -> int:
        """Return the mask of some shard that the taker lists too, or 0."""
        for mask in self.groups:
            if mask & taker.bit:
                return mask
        return 0


def make_plan(
    find_owner: Callable[[Key], ReplicaId | None], members: Sequence[Member], *, first_to_move: Container[Key] = ()
) -> Assignment:
    """Give each shard to a member that lists it, moving as few as possible from where `find_owner` has them.

    The members are in the order in which they joined. One that must give up shards begins with `first_to_move`.
    """
    staying = [member for member in members if member.phase != Phase.LEAVING]
    shares = {member.replica: _Share(member, 1 << index) for index, member in enumerate(staying)}
    masks = _find_masks(list(shares.values()))
    present = {member.replica for member in members}
    handed_over: dict[int, list[Key]] = {}
    orphaned: dict[int, list[Key]] = {}
    unplanned: dict[int, list[Key]] = {}
    for key in sorted(masks, key=first_to_move.__contains__):  # a share passes on its last keys first
        owner, mask = find_owner(key), masks[key]
        share = shares.get(owner or b"")
        if share is not None and share.has_room and (mask & share.bit or share.member.keys is None):
            share.add(mask, key)
        else:
            groups = unplanned if owner is None else handed_over if owner in present else orphaned
            groups.setdefault(mask, []).append(key)

    orphans = frozenset([key for keys in orphaned.values() for key in keys])

    # The youngest wins a tie, since in a deploy it is the last to be replaced.
    takers = [share for share in reversed(shares.values()) if share.member.is_responsive]
    # A new replica gets no orphans either, since it may follow a crash whose membership has already ended.
    ready = [share for share in takers if share.member.phase == Phase.READY]
    trusted = [share for share in takers if not share.member.follows_crash]
    trusted_ready = [share for share in ready if not share.member.follows_crash]
    placer = _Placer(takers, room=SHARDS_MAX - sum(share.load for share in shares.values()))
    # Any replica may get what one that is leaving hands over, or a single crash would spoil a whole deploy.
    for groups, preferred in ((orphaned, [trusted_ready, ready]), (handed_over, []), (unplanned, [trusted])):
        for mask in sorted(groups, key=int.bit_count):  # first those that the fewest replicas can run
            placer.place(mask, groups[mask], preferred)
    while _even_out(trusted_ready, list(shares.values())):
        pass
    owners = {key: replica for replica, share in shares.items() for keys in share.groups.values() for key in keys}
    return Assignment(owners, [key for key in masks if key not in owners], orphans)


def _find_masks(shares: list[_Share]) -> dict[Key, int]:
    by_list: dict[tuple[Key, ...], int] = {}
    for share in shares:
        keys = share.member.keys or ()
        by_list[keys] = by_list.get(keys, 0) | share.bit
    masks: dict[Key, int] = {}
    for keys, bits in by_list.items():
        for key in keys:
            masks[key] = masks.get(key, 0) | bits
    return masks


class _Placer:
    """Finds owners for as many shards as the replicas' lists and capacities allow."""

    def __init__(self, takers: list[_Share], *, room: int) -> None:
        self._takers = takers
        self._room = room  # in the plan
        self._saturated = 0  # the bits of the replicas at which no chain of moves can make room

    def place(self, mask: int, keys: list[Key], preferred: list[list[_Share]]) -> None:
        """Give away a group's keys, and remove those from the list. Try each list of preferred takers in turn."""
        for takers in (*preferred, self._takers):
            heap = [(share.load, rank) for rank, share in enumerate(takers) if mask & share.bit and share.has_room]
            heapq.heapify(heap)
            while keys and heap and self._room > 0:
                _, rank = heapq.heappop(heap)
                self._give(mask, keys.pop(), share := takers[rank])
                if share.has_room:
                    heapq.heappush(heap, (share.load, rank))
            if not keys:
                return
        while keys and self._room > 0 and (freed := self._make_room(mask)) is not None:
            self._give(mask, keys.pop(), freed)

    def _give(self, mask: int, key: Key, share: _Share) -> None:
        share.add(mask, key)
        self._room -= 1

    def _make_room(self, mask: int) -> _Share | None:
        """Free a place at a full replica that lists the group, by the shortest chain of moves, and return it."""
        queue = deque([share for share in self._takers if mask & share.bit & ~self._saturated])
        seen = self._saturated | mask
        donors: dict[_Share, tuple[_Share, int]] = {}
        while queue:
            share = queue.popleft()
            if share.has_room:
                while share in donors:
                    donor, group = donors[share]
                    donor.pass_on(group, share)
                    share = donor
                return share
            for group in share.groups:
                if unseen := group & ~seen:
                    seen |= unseen
                    for taker in [taker for taker in self._takers if taker.bit & unseen]:
                        donors[taker] = share, group
                        queue.append(taker)
        self._saturated = seen
        return None


def _even_out(takers: list[_Share], donors: list[_Share]) -> bool:
    """Move shards from the most to the least loaded replicas, and return whether any moved.

    Each move lowers the sum of the squared loads, so repeating this comes to an end.
    """
    heap = [(share.load, rank) for rank, share in enumerate(takers)]
    heapq.heapify(heap)
    has_moved = False
    while heap:
        _, rank = heapq.heappop(heap)
        taker = takers[rank]
        heavier = [donor for donor in donors if donor.load > taker.load + 1] if taker.has_room else []
        for donor in sorted(heavier, key=lambda donor: -donor.load):
            if mask := donor.find_group_for(taker):
                donor.pass_on(mask, taker)
                heapq.heappush(heap, (taker.load, rank))
                has_moved = True
                break
    return has_moved
