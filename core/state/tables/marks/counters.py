"""Finds the permits of quotas that are old enough to merge, and the counters into which they merge.

A *counter* is a permit that no session can change any more. Each period has one for each restricted key that has used
it, since that key is charged for the record, and one for all other clients.
"""

from collections import OrderedDict

from ...records import MarkRecord


class Counters:
    def __init__(self) -> None:
        self._unsettled = OrderedDict[int, MarkRecord]()  # a plain dict is slow to find its first key after deletions
        self._by_period: dict[tuple[str, tuple[str, ...], str], MarkRecord] = {}

    def add(self, permit: MarkRecord) -> None:
        """Add a counter, or a permit that is newer than all others."""
        if permit.is_counter:
            self._by_period[permit.namespace, permit.path, permit.owner] = permit
        else:
            self._unsettled[permit.token] = permit

    def remove(self, permit: MarkRecord) -> None:
        if permit.is_counter:
            del self._by_period[permit.namespace, permit.path, permit.owner]
        else:
            del self._unsettled[permit.token]

    def find_oldest_unsettled(self) -> MarkRecord | None:
        return next(iter(self._unsettled.values()), None)

    def find_for(self, permit: MarkRecord) -> MarkRecord | None:
        return self._by_period.get((permit.namespace, permit.path, permit.owner))
