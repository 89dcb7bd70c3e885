# Generated from client/aio/recipes/job_recorder.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Records the runs of a job with `overdue_after`, for `singleton` and `lessor lock`.

A write that has timed out can still arrive. The lease fences it off from later runs, and the register's version keeps a
late start from overwriting the result of its own run.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ....core.errors import Malformed
from ....core.text import format_name
from ...clock import now_ms, read_wall_ms
from ...errors import LeaseLost, LessorError, Unavailable, VersionConflict
from ...sansio.work.job_record import JobRecord, JobRun, decode_record, to_record_path
from ..lease import Lease
from ..lease_client import LeaseClient

TIMEOUT_MS: Final = 2000
"""How long recording may delay a run, at each of its ends."""

ERROR_LENGTH_MAX: Final = 64

RECORD_BYTES_MAX: Final = 16_384
"""No job writes a larger record, and keeping one could leave no room in the register for the next run."""

LEASE_LOST: Final = LeaseLost.__name__


def describe_exit(code: int) -> str:
    """Return the error of a run that ends with this exit code, or "" for a success."""
    return f"exit code {code:d}" if code else ""


def describe_exception(error: BaseException) -> str:
    """Return the error of a run that raises this, or "" for a success. A message could contain a password."""
    if isinstance(error, SystemExit):
        code = 0 if error.code is None else error.code
        if isinstance(code, int) and abs(code) < 2**32:
            return describe_exit(code)
    return type(error).__name__[:ERROR_LENGTH_MAX] or Exception.__name__


class JobRecorder:
    """Records one run under its lease. If the service fails or refuses, it calls `warn` and does not raise."""

    def __init__(
        self,
        client: LeaseClient,
        lease: Lease,
        overdue_after_ms: int,
        warn: Callable[[str], object],
        job: tuple[str, ...] = (),
    ) -> None:
        self._client = client
        self._lease = lease
        self._overdue_after_ms = overdue_after_ms
        self._warn = warn
        self._job = job or lease.path
        self._path = to_record_path(self._job)
        self._run = JobRun(client.holder, lease.token, max(0, read_wall_ms()))
        self._began_ms = now_ms()
        self._written: tuple[JobRecord, int] | None = None  # the record and its version, once a write is confirmed

    @property
    def has_recorded_end(self) -> bool:
        """Whether the service has accepted the outcome, and so has confirmed that the lease outlasted the run."""
        record = None if self._written is None else self._written[0]
        return record is not None and (self._is_own(record.success) or self._is_own(record.failure))

    def begin(self) -> None:
        """Record the start. The lease may end meanwhile, so the caller must check it afterwards."""
        self._record("start", self._run)
        if self._lease._record.progress_ms:
            self._lease.progress()  # the work has not started, so it cannot be stuck

    def end(self, error: str) -> None:
        """Record the outcome, which is "" for a success. Without the lease, the start remains and counts as failed."""
        if self._lease._is_inherited():  # only the parent knows how its run ends
            return
        self._record("end", replace(self._run, took_ms=now_ms() - self._began_ms, error=error))

    def _record(self, part: str, run: JobRun) -> None:
        try:
            self._lease.check()
            # Waiting until the lease ends would stop the job, or trigger `on_lost` after it has finished.
            deadline_ms = now_ms() + round(min(TIMEOUT_MS, 1000 * self._lease.remaining() / 2))
            self._update(run, deadline_ms)
        except LessorError as error:
            self._warn(f"cannot record the {part} of the job {format_name(self._job)}: {error}")

    def _update(self, run: JobRun, deadline_ms: int) -> None:
        known = self._written
        while True:
            record, version = known or self._read(deadline_ms)
            if self._written and not version:  # an operator has retired the job during this run
                return
            if self._is_own(record.success) or self._is_own(record.failure):
                return
            if not self._is_own(record.running):
                record = record.begin(self._run, self._overdue_after_ms)
            if run.took_ms is not None:
                record = record.end(run)
            with suppress(VersionConflict):
                timeout = _to_timeout(deadline_ms)
                written = self._lease.write(record.encode(), self._path, version=version, timeout=timeout)
                self._written = record, written.version
                return
            known = None

    def _read(self, deadline_ms: int) -> tuple[JobRecord, int]:
        """Return the record, or a new one if it is missing or damaged, and the register's version."""
        register = self._client.read_register(self._path, timeout=_to_timeout(deadline_ms))
        if register:
            with suppress(Malformed, UnicodeEncodeError):  # JSON can contain a lone surrogate
                if len((record := decode_record(register.data)).encode()) <= RECORD_BYTES_MAX:
                    return record, register.version
            self._warn(f"replacing the damaged record of the job {format_name(self._job)}")
        return JobRecord(self._overdue_after_ms, self._run.started_ms), register.version

    def _is_own(self, run: JobRun | None) -> bool:
        return run is not None and (run.token, run.started_ms) == (self._run.token, self._run.started_ms)


def record_first_failure(
    client: LeaseClient, job: tuple[str, ...], overdue_after_ms: int, error: str, warn: Callable[[str], object]
) -> None:
    """Give a job that cannot start on this host a record, without which it would never become overdue.

    This sets no mark, and locks only the record. A host that can run the job sees that, and waits instead of skipping.
    """
    path = to_record_path(job)
    if not client.read_register(path) and (lease := client.try_acquire(path)):
        with lease:
            JobRecorder(client, lease, overdue_after_ms, warn, job).end(error)


def _to_timeout(deadline_ms: int) -> float:
    if (left_ms := deadline_ms - now_ms()) <= 0:
        raise Unavailable("the service did not respond in time", indefinite=False)
    return left_ms / 1000
