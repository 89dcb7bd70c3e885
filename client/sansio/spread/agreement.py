"""Hides a change to the list from the plan until all replicas have seen it.

Replicas call their functions at different moments. A plan for each state in between would start removed shards again on
the replicas that still list them, and move other shards to even out loads that last for a second.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from .formats import Key, Phase, ReplicaId
from .plan import Member

AGREEMENT_MS: Final = 6_000
"""How long a change waits for the other replicas, which call their functions every five seconds."""

type Keys = tuple[Key, ...]


class Agreement:
    """Remembers the lists that were last planned for.

    Each shard has its own deadline, so a list that changes all the time still takes effect, and so do lists that differ
    on purpose.

    Attributes:
        due_ms: when the first change that is being held back takes effect anyway, or None if there is none.
    """

    def __init__(self) -> None:
        self.due_ms: int | None = None
        self._planned: dict[ReplicaId, Keys] = {}
        self._deadlines_ms: dict[Key, int] = {}  # of the shards that only some replicas have added or removed

    def hold_back(self, members: Sequence[Member], now_ms: int) -> list[Member]:
        """Return the members, with the lists to plan for."""
        self._planned = {each.replica: keys for each in members if (keys := self._find_planned(each)) is not None}
        changes: dict[tuple[int, int], tuple[Keys, Keys, list[ReplicaId]]] = {}  # by identity
        for each in members:
            if each.keys is not None and (before := self._planned[each.replica]) is not each.keys:
                changes.setdefault((id(before), id(each.keys)), (before, each.keys, []))[2].append(each.replica)
        changed: set[Key] = set()
        for before, after, _ in changes.values():
            changed |= set(before).symmetric_difference(after)
        disputed = sorted(self._find_disputed(changed, members))
        self._deadlines_ms = {key: self._deadlines_ms.get(key, now_ms + AGREEMENT_MS) for key in disputed}
        held = {key: due_ms for key, due_ms in self._deadlines_ms.items() if now_ms < due_ms}
        self.due_ms = min(held.values(), default=None)
        for before, after, replicas in changes.values():
            keys = tuple(sorted([key for key in after if key not in held] + [key for key in before if key in held]))
            self._planned |= dict.fromkeys(replicas, after if keys == after else keys)
        return [each if each.keys is None else replace(each, keys=self._planned[each.replica]) for each in members]

    def _find_planned(self, member: Member) -> Keys | None:
        """Return the list that the last plan used for this member, or None if no list of its own is known.

        A new member's first list counts as already planned, so that a deploy does not wait. If the member replaces a
        crashed replica, only the shards that were planned before count, because a replica that has just restarted is
        the first to see new ones.
        """
        if member.replica in self._planned or member.keys is None or not (member.follows_crash and self._planned):
            return self._planned.get(member.replica, member.keys)
        known = set[Key]().union(*_list_distinct(self._planned.values()))
        return tuple([key for key in member.keys if key in known])

    def _find_disputed(self, changed: set[Key], members: Sequence[Member]) -> set[Key]:
        """Return those that only some replicas list. One that is unresponsive or leaving never changes its list."""
        if not changed:
            return changed
        voters = [each for each in members if each.is_responsive and each.phase != Phase.LEAVING]
        lists = [self._planned.get(each.replica) if each.keys is None else each.keys for each in voters]
        listed = [changed.intersection(keys) for keys in _list_distinct(lists)]
        return set.union(*listed) - set.intersection(*listed) if listed else set()


def _list_distinct(lists: Iterable[Keys | None]) -> list[Keys]:
    """Return each list once, leaving out None.

    Lists are told apart by identity: most replicas share a few tuples, which are too long to hash or compare each time.
    """
    return list({id(keys): keys for keys in lists if keys is not None}.values())
