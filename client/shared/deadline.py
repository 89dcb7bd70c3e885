"""A time limit that several waits share."""

from collections.abc import Callable

from ...core import limits
from ..durations import Duration, to_milliseconds


class Deadline:
    """A deadline shared by several consecutive waits. With a timeout of None, it never expires."""

    def __init__(self, now: Callable[[], float], timeout: Duration | None) -> None:
        self._now = now
        self._expires_at = None if timeout is None else now() + to_milliseconds(timeout) / 1000

    def remaining(self) -> float | None:
        """Return the remaining seconds, or None if there is no timeout."""
        return None if self._expires_at is None else max(0.0, self._expires_at - self._now())

    @property
    def expired(self) -> bool:
        return self.remaining() == 0.0

    def postpone(self, seconds: float) -> None:
        if self._expires_at is not None:
            self._expires_at += seconds

    def limit(self, seconds: float) -> None:
        """Expire after this time at the latest. It may be longer than one request can wait."""
        self._expires_at = self._now() + self.remaining_at_most(seconds)

    def plan_wait(self) -> tuple[float | None, bool]:
        """Return the timeout of the next request, and whether it is the last, because it lasts until the deadline."""
        remaining, longest = self.remaining(), limits.WAIT_MS_MAX / 1000
        return (longest, False) if remaining is not None and remaining > longest else (remaining, True)

    def remaining_at_most(self, seconds: float) -> float:
        remaining = self.remaining()
        return seconds if remaining is None else min(seconds, remaining)
