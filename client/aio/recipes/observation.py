"""An iterator over changes to an election's leader or to the membership of a party or group."""

import time
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from ...resources import Name
from ...shared.deadline import Deadline
from ...shared.participants import may_change_holders
from ..lease_client import LeaseClient


class Observation[T]:
    """Yields the current value, and then the new value after each change. Short-lived values may be skipped."""

    def __init__(
        self, client: LeaseClient, name: Name, *, fetch: Callable[[], Awaitable[T]], backlog_max: int | None = None
    ) -> None:
        """`backlog_max` is the number of events that cost more to read than a call of `fetch`."""
        self._watch = client.watch(name)._wake_only_for(may_change_holders)
        self._watch._state.backlog_max = backlog_max
        self._fetch = fetch
        self._last: list[T] = []  # empty until the first value, which may be None
        self._stale = True

    async def close(self) -> None:
        """Stop observing and wake the reader."""
        await self._watch.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Return the current value on the first call. On later calls, wait for a different one.

        Raises:
            Unavailable, ServiceBusy: the service could not be reached. The call can be retried without missing changes.
        """
        if not await self._advance(Deadline(time.monotonic, None)):
            raise StopAsyncIteration
        return self._last[0]

    async def _advance(self, deadline: Deadline) -> bool:
        """Wait for the next value, and store it in `_last`. Return False if the time runs out or this is closed."""
        if not self._last:
            await self._watch.__aenter__()
            if self._watch.closed:
                return False
        while True:
            while not self._stale:
                if deadline.expired or (event := await self._watch.next(deadline.remaining())) is None:
                    return False
                self._stale = may_change_holders(event)
            while self._watch._state.pop_event() is not None:
                pass  # one fetch covers all the events that have been read
            value = await self._fetch()
            self._stale = False
            if [value] != self._last:
                self._last = [value]
                return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()
