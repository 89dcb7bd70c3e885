"""Observers wait until a path is free. They take nothing, so they block nobody, and are served even while absent.

An observer's `watermark` is the last fencing token that was issued before it arrived. It ignores later marks, and later
leases on or above its path.
"""

from itertools import filterfalse, islice, takewhile

from ...wire import causes
from ...wire.resources import Resource
from ..records import ClaimRecord
from .base import Waiters


class Observers(Waiters):
    def join(self, claim: ClaimRecord, *, is_new: bool) -> None:  # noqa: ARG002
        self._claims.ensure_queues(claim.namespace).observe(claim.claim, claim.resources[0].path)

    def leave(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        self._claims.queues[claim.namespace].stop_observing(claim.claim, claim.resources[0].path)
        return ()

    def is_ready(self, claim: ClaimRecord) -> bool:
        return self._is_free(claim) and not self._is_ending(claim)

    def serve(self, claim: ClaimRecord) -> None:
        self._claims.remove(claim, "cancelled", causes.FREE, notify=True)
        self.leave(claim)
        self._claims.drop_queues_if_empty(claim.namespace)

    def count_ahead(self, claim: ClaimRecord, count_max: int) -> int:  # noqa: ARG002
        return 0

    def wake(self, namespace: str, resources: tuple[Resource, ...]) -> None:
        """Serve the observers for which the end of a lease or a mark on these resources has freed a path."""
        by_number, ready = self._claims.by_number, dict[int, ClaimRecord]()
        for queue in filter(None, self._claims.ensure_queues(namespace).observer_queues(resources)):
            freed = takewhile(self._is_free, map(by_number.__getitem__, queue))  # a later one waits at least as long
            count = min(len(queue), max(0, self._context.budget) + 1)  # one more than can be served, to postpone it
            ready |= {observer.claim: observer for observer in islice(filterfalse(self._is_ending, freed), count)}
        for number in sorted(ready):
            if not self.try_serve(ready[number]):
                return

    def wake_above(self, claim: ClaimRecord) -> None:
        """Wake the postponed observers that granting a claim would block again, whatever the budget."""
        for number in sorted(dict.fromkeys(self._claims.queues[claim.namespace].observers_above(claim.resources))):
            if self.is_ready(observer := self._claims.by_number[number]):
                self.serve(observer)
        self._claims.ensure_queues(claim.namespace)  # they may have been its last entries

    def _is_free(self, claim: ClaimRecord) -> bool:
        path = claim.resources[0].path
        if (mark := self._marks.find(claim.namespace, path)) is not None and mark.token <= claim.watermark:
            return False
        return self._claims.queues[claim.namespace].is_free(path, claim.watermark, self._claims.tokens)
