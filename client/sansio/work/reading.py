"""The result of reading all the work."""

from ....core.value import frozen
from ...overview import Throttle
from .jobs import JobStatus
from .spreads import SpreadStatus
from .states import NEED_ATTENTION, State


@frozen
class LimitStatus:
    """A rate limit can be found only while calls wait for it. It is then doing its work."""

    throttle: Throttle

    @property
    def namespace(self) -> str:
        return self.throttle.queue.namespace

    @property
    def path(self) -> tuple[str, ...]:
        return self.throttle.queue.path

    @property
    def state(self) -> State:
        return State.THROTTLING


type Work = JobStatus | SpreadStatus | LimitStatus


@frozen
class Reading:
    """The work, with whatever needs attention first.

    `serious_gaps` says why a job or a spread may be missing, and `limit_gaps` why only a rate limit may be. The latter
    hide no trouble, because a rate limit never needs attention.
    """

    work: tuple[Work, ...]
    serious_gaps: tuple[str, ...] = ()
    limit_gaps: tuple[str, ...] = ()

    @property
    def gaps(self) -> tuple[str, ...]:
        """Every reason why a listing of this work may be incomplete."""
        return self.serious_gaps + self.limit_gaps


def get_kind(work: Work) -> str:
    return "job" if isinstance(work, JobStatus) else "spread" if isinstance(work, SpreadStatus) else "limit"


def needs_attention(work: Work) -> bool:
    return work.state in NEED_ATTENTION


def sort_work(found: list[Work]) -> tuple[Work, ...]:
    def rank(work: Work) -> tuple[bool, bool, str, str, tuple[str, ...]]:
        return not needs_attention(work), isinstance(work, LimitStatus), get_kind(work), work.namespace, work.path

    return tuple(sorted(found, key=rank))
