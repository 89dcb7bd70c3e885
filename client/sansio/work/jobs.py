"""Decides whether a job is running often enough."""

from collections.abc import Iterable
from typing import Final

from ....core.value import frozen
from ....core.wire.results import ClaimInfo, MarkInfo
from .job_record import JobRecord, JobRun
from .states import State

RECORDING_MS: Final = 5_000
"""How long a run has to record its start, which follows its grant and its marks by up to two seconds."""


@frozen
class JobStatus:
    """A job's record at the wall time `now_ms`.

    Attributes:
        unrecorded_by: who has started the job since without recording the run, if that is known.
        is_unresponsive: the service has lost contact with the run that is in progress.
    """

    namespace: str
    path: tuple[str, ...]
    record: JobRecord
    now_ms: int
    unrecorded_by: str = ""
    is_unresponsive: bool = False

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


def find_unrecorded_start(record: JobRecord, traces: Iterable[MarkInfo | ClaimInfo], clock_ms: int) -> str:
    """Return who has taken the job's lease, or set one of its marks, since its last recorded run, or ""."""
    runs = [run for run in (record.running, record.success, record.failure) if run is not None]
    latest = max(runs, key=lambda run: run.token, default=JobRun(holder="", token=0, started_ms=0))
    later = [  # a run's own marks have later tokens too
        each
        for each in traces
        if each.token > latest.token and each.holder != latest.holder and clock_ms - each.since_ms >= RECORDING_MS
    ]
    return max(later, key=lambda each: each.token).holder if later else ""
