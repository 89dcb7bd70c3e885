"""An iterator over changes to an election's leader or to the membership of a party or group."""

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from ...resources import Name
from ...shared.participants import may_change_holders
from ..lease_client import LeaseClient
from .watching import wake_only_for


class Observation[T]:
    """Yields the current value, and then the new value after each change. Short-lived values may be skipped."""

    def __init__(self, client: LeaseClient, name: Name, *, fetch: Callable[[], Awaitable[T]]) -> None:
        self._watch = wake_only_for(client.watch(name), is_wanted=may_change_holders)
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
        if not self._last:
            await self._watch.__aenter__()
            if self._watch.closed:
                raise StopAsyncIteration
        while True:
            if not self._stale:
                self._stale = may_change_holders(await anext(self._watch))
                continue
            value = await self._fetch()
            self._stale = False
            if [value] != self._last:
                self._last = [value]
                return value

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()
