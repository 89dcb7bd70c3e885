"""Decides whether a job is running often enough."""

from collections.abc import Iterable

from ....core.value import frozen
from ....core.wire.results import MarkInfo
from .job_record import JobRecord
from .states import State


@frozen
class JobStatus:
    """A job's record at the wall time `now_ms`.

    Attributes:
        unrecorded_by: who has started the job since without recording the run, if that is known.
    """

    namespace: str
    path: tuple[str, ...]
    record: JobRecord
    now_ms: int
    unrecorded_by: str = ""

    @property
    def succeeded_ms(self) -> int | None:
        """When the last successful run ended."""
        success = self.record.success
        return None if success is None else success.started_ms + (success.took_ms or 0)

    @property
    def due_ms(self) -> int:
        """When the job becomes overdue. Until its first success, the time counts from its first run."""
        return (self.succeeded_ms or self.record.first_ms) + self.record.overdue_after_ms

    @property
    def state(self) -> State:
        if self.now_ms > self.due_ms:
            return State.OVERDUE
        if self.record.running is not None:
            return State.RUNNING
        return State.FAILED if self.record.failures else State.OK


def find_unrecorded_start(record: JobRecord, marks: Iterable[MarkInfo]) -> str:
    """Return who has set one of a job's marks after its last recorded run, or "". A run's own are later too."""
    runs = [run for run in (record.running, record.success, record.failure) if run is not None]
    latest = max(runs, key=lambda run: run.token, default=None)
    later = [mark for mark in marks if latest is None or (mark.token > latest.token and mark.holder != latest.holder)]
    return max(later, key=lambda mark: mark.token).holder if later else ""
