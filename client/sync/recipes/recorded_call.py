# Generated from client/aio/recipes/recorded_call.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Records how the function of a `singleton` ends, and keeps the recording from changing that outcome."""

import logging
from collections.abc import Callable
from typing import Generic, TypeVar

from ...shared.functions import ensure_finished
from ..lease import Lease
from ..lease_client import LeaseClient
from .job_recorder import JobRecorder, describe_exception

log = logging.getLogger("lessor.client.lock")

R = TypeVar("R")


class RecordedCall(Generic[R]):
    """One call of a job with `overdue_after`.

    `has_ended_in_time` means that the function ended while the lease was held. A loss after that, while the outcome is
    being written, did not affect the work, so the caller gets `repeat_outcome` instead of LeaseLost.
    """

    _result: R

    def __init__(self, client: LeaseClient, lease: Lease, overdue_after_ms: int) -> None:
        self.has_ended_in_time = False
        self._lease = lease
        self._recorder = JobRecorder(client, lease, overdue_after_ms, log.warning)
        self._has_returned = False
        self._error: BaseException | None = None

    def begin(self) -> None:
        self._recorder.begin()

    def succeed(self, function: Callable[..., object], result: R) -> R:
        """Record that the function has returned. Raise BadRequest if its result is work that has yet to run."""
        self._result = ensure_finished(getattr(function, "func", function), result)  # a partial's repr shows arguments
        self._has_returned, self.has_ended_in_time = True, self._lease.held
        self._recorder.end("")
        return result

    def fail(self, error: BaseException, *, started: bool) -> None:
        """Record the exception, unless it has only interrupted `succeed`, or is closing a coroutine."""
        if self._has_returned or isinstance(error, GeneratorExit):
            return
        self._error, self.has_ended_in_time = error, self._lease.held
        # A signal handler can raise SystemExit(0) before the function has begun.
        self._recorder.end(describe_exception(error) or ("" if started else type(error).__name__))

    def repeat_outcome(self) -> R:
        if self._error is not None:
            raise self._error
        return self._result
