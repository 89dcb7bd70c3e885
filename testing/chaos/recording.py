"""Wraps a lease to record its operations, and the interval during which the client considered it held."""

from collections.abc import Callable
from typing import Final

from ...client.states import LeaseState
from ...client.sync.client import Lease
from ...core.errors import LessorError
from .history import (
    OK,
    REFUSED,
    UNKNOWN,
    Acquire,
    ClaimedResource,
    HeldInterval,
    LeaseLoss,
    Recorder,
    Release,
    Renew,
    now,
)

ERROR_CHARS_MAX: Final = 200


def classify_error(error: LessorError) -> str:
    """Return the outcome to record for a request that failed with `error`."""
    return UNKNOWN if error.indefinite else REFUSED


class RecordedLease:
    """A granted lease whose operations are written to the history. Not thread-safe."""

    def __init__(self, recorder: Recorder, client: str, lease: Lease) -> None:
        self.lease = lease
        self._recorder, self._client = recorder, client
        self._held_since = self._held_until = 0.0
        self._loss_recorded = False
        self.check_held()

    def check_held(self) -> bool:
        """Return whether the client considers the lease held, and record the observation."""
        before = now()
        if not self.lease.held:
            if not self._loss_recorded and self.lease.state is LeaseState.LOST:
                self._loss_recorded = True
                loss = self.lease.loss
                self._recorder.add(LeaseLoss(self._client, self.lease.token, loss.value if loss else "", now()))
            return False
        # The interval starts after the first check and ends before the last, so it is never overstated.
        self._held_since = self._held_since or now()
        self._held_until = before
        return True

    def renew(self, ttl: float) -> None:
        called = now()
        try:
            self.lease.renew()
            outcome = OK
        except LessorError as error:
            outcome = classify_error(error)
        self._recorder.add(Renew(self._client, self.lease.token, ttl, called, now(), outcome))

    def end_block(self) -> None:
        """Record the end of a cached lock's block, after which the client may release the lease at any time."""
        self._record_interval()
        called = now()
        self._recorder.add(Release(self._client, self.lease.token, called, called, UNKNOWN))

    def release(self) -> None:
        self._record_interval()
        called, held, outcome = now(), False, OK
        try:
            held = self.lease.release()
        except LessorError as error:
            outcome = classify_error(error)
        self._recorder.add(Release(self._client, self.lease.token, called, now(), outcome, held))

    def _record_interval(self) -> None:
        self.check_held()
        if self._held_until > self._held_since:
            self._recorder.add(HeldInterval(self._client, self.lease.token, self._held_since, self._held_until))


def record_acquire(
    recorder: Recorder,
    client: str,
    resources: tuple[ClaimedResource, ...],
    ttl: float,
    acquire: Callable[[], Lease],
    *,
    is_new: Callable[[Lease], bool] = lambda _: True,
    is_pool: bool = False,
) -> RecordedLease | None:
    """Call `acquire` and record the outcome, unless it reused a lease. Return None if the lease was not granted."""
    called = now()
    try:
        lease = acquire()
    except LessorError as error:
        message = f"{type(error).__name__}: {error}"[:ERROR_CHARS_MAX]
        recorder.add(Acquire(client, resources, ttl, called, now(), classify_error(error), error=message))
        return None
    returned = now()
    recorded = RecordedLease(recorder, client, lease)
    if is_new(lease):
        if is_pool:  # only some of its names were granted
            resources = tuple(ClaimedResource(resource.path) for resource in lease.resources)
        recorder.add(Acquire(client, resources, ttl, called, returned, OK, lease.token))
    return recorded
