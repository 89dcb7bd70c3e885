"""Skips time in a test cluster by making its marks older. The lease clock stays put, so no holder loses anything.

The request is a `ClearMarks` on a reserved name, so it is authorized, logged, retried and replayed like any other
command. Only a `SkippingNode` gives it this meaning. To any other node, it clears a name that has no marks.
"""

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Final, override

from ..actors.learner import LearnerActor
from ..actors.node import Node
from ..core import limits
from ..core.paxos.learner import Learner
from ..core.state.machine import Session, StateMachine
from ..core.wire.commands import DEFAULT_NAMESPACE, ClearMarks
from ..core.wire.quota_periods import find_margin_ms
from ..core.wire.results import Purged, Result

_PREFIX: Final = ("lessor.testing", "advance")


def make_request(skipped_ms: int, upto: int = 0) -> ClearMarks:
    """Return a request to age the marks with tokens up to `upto`. The cursor in its response is the latest token."""
    return ClearMarks(DEFAULT_NAMESPACE, (*_PREFIX, str(skipped_ms)), below=False, reason="a skip in time", upto=upto)


def _handle(
    state: StateMachine, clear: Callable[[ClearMarks, Session], Result], request: ClearMarks, session: Session
) -> Result:
    if request.namespace != DEFAULT_NAMESPACE or request.path[:-1] != _PREFIX or not request.path[-1].isdecimal():
        return clear(request, session)
    _age_marks(state, int(request.path[-1]), request.upto)
    return Purged(0, state.header.last_token)


def _age_marks(state: StateMachine, skipped_ms: int, upto: int) -> None:
    """Move marks into the past. The state machine then ends those that are due, as it does after a downtime."""
    marks = state.marks
    aged = [mark for mark in marks.records() if mark.token <= upto]
    windows = {marks.window(mark.namespace, mark.path) for mark in aged if mark.units}
    waiters = [claim for claim in state.claims.records() if claim.wants_permit]
    awaited = {(claim.namespace, resource.path) for claim in waiters for resource in claim.resources}
    # `since_ms` may be unable to move far enough, so the permits of quotas cannot be left to settle by themselves.
    for mark in aged:
        is_old = state.clock_ms - mark.since_ms + skipped_ms >= limits.PERMIT_SETTLES_MS
        if is_old and mark.units and not mark.is_counter and find_margin_ms(mark.path) and not marks.find_elapsed():
            marks.settle(mark)
    for mark in filter(lambda each: marks.record(each.token), aged):
        marks.usage.unschedule(mark)
        # Let the waiters of a period that is over pass. Their clients then ask again, for that of the new date.
        margin_ms = find_margin_ms(mark.path) if (mark.namespace, mark.path) in awaited else 0
        if mark.ends_at_ms - margin_ms - skipped_ms <= state.clock_ms:
            mark.ends_at_ms -= margin_ms
        # The lease clock starts at 0, no message can carry a negative time, and a mark must begin before it ends.
        mark.since_ms, mark.ends_at_ms = max(0, mark.since_ms - skipped_ms), max(1, mark.ends_at_ms - skipped_ms)
        marks.usage.schedule(mark)
        marks.changed[mark.token] = None
    for window in windows:  # its permits may not all have moved equally far
        window.permits.sort(key=attrgetter("ends_at_ms", "token"))
    if aged and state.waiting:  # a waiter that could not fit before its timeout may fit now
        state.waiters.postponed.add_all()


class _SkippingLearner(Learner):
    @override
    def _adopt_state(self, state: StateMachine) -> None:
        state.wrap_handler(ClearMarks, partial(_handle, state))
        super()._adopt_state(state)


class _SkippingActor(LearnerActor):
    core_class = _SkippingLearner


class SkippingNode(Node):
    """A production node that also obeys `make_request`."""

    learner_class = _SkippingActor
