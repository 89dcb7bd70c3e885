"""Leases that record their requests and answers, and when their client counted them as held."""

from collections.abc import Callable
from typing import Final

from ...client.states import LeaseState
from ...client.sync.client import Lease
from ...core.errors import LessorError
from .history import OK, REFUSED, UNKNOWN, Acquire, Believed, Claimed, Lost, Recorder, Release, Renew, now

ERROR_CHARS: Final = 200


def outcome_of(error: LessorError) -> str:
    """Return whether the request of this error had an effect, as far as the error says it."""
    return UNKNOWN if error.indefinite else REFUSED


class Holding:
    """A held lease, for use in one thread."""

    def __init__(self, recorder: Recorder, client: str, lease: Lease) -> None:
        """Start to record."""
        self.lease = lease
        self._recorder, self._client = recorder, client
        self._since = self._until = 0.0
        self._lost = False
        self.look()

    def look(self) -> bool:
        """Return whether the client reports the lease as held, and record the time."""
        before = now()
        if not self.lease.held:
            if not self._lost and self.lease.state is LeaseState.LOST:
                self._lost = True
                loss = self.lease.loss
                self._recorder.add(Lost(self._client, self.lease.token, loss.value if loss else "", now()))
            return False
        self._since = self._since or now()
        self._until = before
        return True

    def renew(self, ttl: float) -> None:
        """Renew the lease, and record the result."""
        called = now()
        try:
            self.lease.renew()
            outcome = OK
        except LessorError as error:
            outcome = outcome_of(error)
        self._recorder.add(Renew(self._client, self.lease.token, ttl, called, now(), outcome))

    def release(self) -> None:
        """Release the lease, and record the result."""
        self.look()
        if self._until > self._since:
            self._recorder.add(Believed(self._client, self.lease.token, self._since, self._until))
        called, held, outcome = now(), False, OK
        try:
            held = self.lease.release()
        except LessorError as error:
            outcome = outcome_of(error)
        self._recorder.add(Release(self._client, self.lease.token, called, now(), outcome, held))


def acquire(
    recorder: Recorder, client: str, wanted: tuple[Claimed, ...], ttl: float, ask: Callable[[], Lease]
) -> Holding | None:
    """Acquire a lease, and record the result; return None if it was not granted."""
    called = now()
    try:
        lease = ask()
    except LessorError as error:
        text = f"{type(error).__name__}: {error}"[:ERROR_CHARS]
        recorder.add(Acquire(client, wanted, ttl, called, now(), outcome_of(error), error=text))
        return None
    returned = now()
    holding = Holding(recorder, client, lease)
    recorder.add(Acquire(client, wanted, ttl, called, returned, OK, lease.token))
    return holding
