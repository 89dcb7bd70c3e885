# Generated from client/aio/recipes/job_start.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Starts a job for `singleton` and `lessor lock`: takes its lock, and marks its start if its schedule allows a run."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ....core.wire.commands import FOREVER
from ...clock import read_wall_ms
from ...errors import AcquireTimeout, ClientClosed, NotAllowed, ServiceBusy, Unavailable, is_caused_by_nesting
from ...shared.acquire_options import AcquireOptions
from ...shared.deadline import Deadline
from ...shared.marks.periods import Period
from ...shared.marks.schedule import Schedule, cooldown_path
from ...shared.marks.unused_marks import UnusedMarks
from ..lease import Lease
from ..lease_client import LeaseClient
from . import markers
from .markers import Start
lazy from ...sansio.work.job_record import to_record_path

RECORD_WAIT_S: Final = 3.0
"""How long a call waits for `record_first_failure` on another host."""


class JobStart:
    """One call's attempt to start a job. Unless the job then runs, its caller must `abandon` the attempt.

    Attributes:
        period: the period that the call belongs to, once that is known.
        timeout: how long it has been allowed to wait in that period.
        denial: why the lock was not granted, after `Start.BLOCKED`.
    """

    def __init__(self, client: LeaseClient, options: AcquireOptions[Lease], schedule: Schedule) -> None:
        self.jobs = list(dict.fromkeys([resource.path for resource in options.resources]))
        self.marks = UnusedMarks(client._connection.run_soon)
        self.period: Period | None = None
        self.timeout = schedule.timeout
        self.denial: AcquireTimeout | None = None
        self._client, self._options, self._schedule = client, options, schedule
        self._leases: list[Lease] = []

    def acquire(self, prepare: Callable[[Lease], object]) -> Lease | Start:
        """Return the lease under which the job is to run, or the reason why this call is skipped.

        `prepare` is the last step before the job, and runs again if its lease is replaced. The caller must still check
        the lease, because any step may have waited out an outage. An outage itself raises, and is never a skip.
        """
        client, schedule, called_ms = self._client, self._schedule, read_wall_ms()
        deadline = Deadline(time.monotonic, schedule.timeout)
        if not schedule.every_ms:
            return self._wait_for_turn(deadline, prepare)
        self.period, has_run = markers.choose_period(
            client, self.jobs, schedule.every_ms, called_ms, deadline, until_success=schedule.until_success
        )
        if has_run:
            return Start.PERIOD_HAS_RUN
        while True:
            self.timeout = self.period.limit_wait(schedule.timeout, read_wall_ms())
            deadline.limit(self.timeout)
            outcome = self._wait_for_turn(deadline, prepare)
            if isinstance(outcome, Lease) or not schedule.until_success:
                return outcome
            deadline = Deadline(time.monotonic, schedule.timeout)
            if (following := markers.wait_if_early(client, self.jobs, self.period, called_ms, deadline)) is None:
                return outcome
            self.period = following

    def abandon(self) -> None:
        """Give back, in the background, whatever the attempt has got."""
        self.marks.withdraw()  # ahead of the release, or the next holder would be skipped
        for lease in self._leases:
            lease._release_in_background()

    def _wait_for_turn(self, deadline: Deadline, prepare: Callable[[Lease], object]) -> Lease | Start:
        schedule = self._schedule
        if not (schedule.waits_for_min_hold or deadline.expired) and self._has_started_recently():
            return Start.WITHIN_MIN_HOLD  # check now, since the marker could expire during the wait for the lock
        while (lease := self._take_lock(deadline)) is not None:
            marks, start = UnusedMarks(self._client._connection.run_soon), Start.ALLOWED
            self.marks.add(marks.withdraw)
            if lease.held:  # otherwise every other host would skip a job that never ran
                start = markers.mark_start(self._client, self.jobs, schedule, self.period, marks)
            if start is Start.ALLOWED:
                if lease.held:
                    prepare(lease)
                if lease.held or not schedule.until_success or deadline.expired:
                    return lease
                marks.withdraw()  # this period has had no success, and no other call may be left to try again
                lease._release_in_background()
                continue
            # Waiting under the lock would use up `max_hold`, and deadlock with a waiter for the path above both leases.
            with suppress(Unavailable, ServiceBusy, ClientClosed):
                lease.release()
            if start is not Start.WITHIN_MIN_HOLD or deadline.expired or not schedule.waits_for_min_hold:
                return start
            for job in self.jobs:
                markers.wait_for_marker(self._client, cooldown_path(job), deadline)
        return Start.BLOCKED

    def _take_lock(self, deadline: Deadline) -> Lease | None:
        """Return the job's lease, or None if it is not granted by the deadline."""
        may_retry = bool(self._schedule.overdue_after_ms)
        while True:
            timeout, is_last_wait = deadline.plan_wait()
            options = replace(self._options, wait_ms=FOREVER if timeout is None else round(1000 * timeout))
            try:
                return self._client._acquire(options, on_acquired=self._leases.append)
            except AcquireTimeout as error:
                if error.indefinite:  # if the service is unreachable, the job might not be running elsewhere
                    raise
                self.denial = error
            if is_last_wait:
                if not (may_retry and is_caused_by_nesting(self.denial)):
                    return None
                may_retry = self._wait_for_record()

    def _wait_for_record(self) -> bool:
        """Outwait a host that cannot run the job, and is creating its record. Return whether there was one."""
        path = to_record_path(self.jobs[0])
        with suppress(NotAllowed):
            return bool(markers.find_start(self._client, path)) and self._client.wait_free(path, RECORD_WAIT_S)
        return False

    def _has_started_recently(self) -> bool:
        with suppress(NotAllowed):  # the claims that follow report this
            for path in map(cooldown_path, self.jobs):
                markers.release_overdue_marker(self._client, path)
                if markers.find_start(self._client, path):
                    return True
        return False
