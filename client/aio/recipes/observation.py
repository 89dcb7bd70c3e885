"""An iterator over changes of something that is looked at: who leads, or who is in a party."""

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Generic, Self, TypeVar

from ...resources import Name
from ...shared.recipes import owners_may_differ
from ..lease_client import LeaseClient

T = TypeVar("T")


class Observation(Generic[T]):
    """Yields what a function returns, now and after each change. It may leave out what lasted only for a moment."""

    def __init__(self, client: LeaseClient, name: Name, *, fetch: Callable[[], Awaitable[T]]) -> None:
        """Made by `Election.observe` and `Party.observe`."""
        self._watch = client.watch(name)
        self._fetch = fetch
        self._seen: list[T] = []
        self._stale = True

    async def close(self) -> None:
        """End it, and any wait for it, at once."""
        await self._watch.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Return the present value, then wait for a different one.

        Raises:
            Unavailable, ServiceBusy: the service was not reached; call it again, and nothing is missed.
        """
        if not self._seen:
            await self._watch.__aenter__()
            if self._watch.closed:
                raise StopAsyncIteration
        while True:
            if not self._stale:
                self._stale = owners_may_differ(await anext(self._watch))
                continue
            found = await self._fetch()
            self._stale = False
            if [found] != self._seen:
                self._seen = [found]
                return found

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close it."""
        await self.close()
