"""Tells a replica of `spread` when something that it reads may have changed."""

from collections.abc import Callable, Collection
from typing import Final

from ...core.wire.events import Event
from ..errors import LessorError
from ..sansio.watch import WatchState
from .connection import AsyncConnection
from .watch import Watch

RETRY_S: Final = 1.0


class Relay:
    """Calls `notify` once the watch has started, and after each event of the given kinds on the path."""

    def __init__(
        self,
        connection: AsyncConnection,
        namespace: str,
        path: tuple[str, ...],
        kinds: Collection[str],
        notify: Callable[[], None],
    ) -> None:
        self._connection = connection
        self._kinds = kinds
        self._notify = notify
        watch = Watch(connection, WatchState(namespace, path, None, below=False))
        self._watch = watch._wake_only_for(lambda event: event.kind in kinds)

    async def run(self) -> None:
        """Relay events until `close` is called."""
        while not self._watch.closed:
            try:
                await self._watch.__aenter__()
                self._notify()
                async for event in self._watch:
                    if not isinstance(event, Event) or event.kind in self._kinds:
                        self._notify()
            except LessorError:  # the replica's own requests will fail in the same way, and it reports that
                self._notify()
                await self._connection.sleep(RETRY_S)

    def close(self) -> None:
        self._watch._close(None)
