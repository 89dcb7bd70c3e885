# Generated from client/aio/recipes/observation.py by tools/make_blocking.py: edit that file, then run `make format`.
"""An iterator over changes of something that is looked at: who leads, or who is in a party."""

from collections.abc import Callable
from types import TracebackType
from typing import Generic, Self, TypeVar

from ...resources import Name
from ...shared.recipes import owners_may_differ
from ..lease_client import LeaseClient

T = TypeVar("T")


class Observation(Generic[T]):
    """Yields what a function returns, now and after each change. It may leave out what lasted only for a moment."""

    def __init__(self, client: LeaseClient, name: Name, *, fetch: Callable[[], T]) -> None:
        """Made by `Election.observe` and `Party.observe`."""
        self._watch = client.watch(name)
        self._fetch = fetch
        self._seen: list[T] = []
        self._stale = True

    def close(self) -> None:
        """End it, and any wait for it, at once."""
        self._watch.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        """Return the present value, then wait for a different one.

        Raises:
            Unavailable, ServiceBusy: the service was not reached; call it again, and nothing is missed.
        """
        if not self._seen:
            self._watch.__enter__()
            if self._watch.closed:
                raise StopIteration
        while True:
            if not self._stale:
                self._stale = owners_may_differ(next(self._watch))
                continue
            found = self._fetch()
            self._stale = False
            if [found] != self._seen:
                self._seen = [found]
                return found

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close it."""
        self.close()
