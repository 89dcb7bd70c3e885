"""Wakes an attempt when the service reports a claim or a record for its idempotency key. Events are only hints."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from ...client.aio.recipes.watching import wake_only_for
from ...client.errors import LessorError
from ...core import limits
from ...core.wire.events import Event
from ..clients import ClientPool
from .key_records import KeyState


class KeyEvents:
    """All keys under one prefix share a watch, which lasts while any of them has a subscriber."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._subscribers: dict[tuple[str, tuple[str, ...]], Callable[[], None]] = {}
        self.watches: dict[tuple[str, str], asyncio.Task[None]] = {}

    def subscribe(self, state: KeyState, wake: Callable[[], None]) -> bool:
        """Call `wake` for every event from now on. Return whether that is new, so that earlier ones were missed."""
        is_new = False
        for place in state.unchanged:
            if (place.namespace, place.path) not in self._subscribers:  # a key's second user has to poll
                self._subscribers[place.namespace, place.path] = wake
                is_new = True
            if (prefix := (place.namespace, place.path[0])) not in self.watches:
                self.watches[prefix] = asyncio.create_task(self._watch(*prefix))
        return is_new

    def unsubscribe(self, state: KeyState, wake: Callable[[], None]) -> None:
        for place in state.unchanged:
            if self._subscribers.get((place.namespace, place.path)) == wake:
                del self._subscribers[place.namespace, place.path]

    def _find_subscribers(self, event: Event) -> list[Callable[[], None]]:
        paths = () if event.kind == "renewed" else (event.path, *event.others)  # a woken attempt renews its grant
        return [wake for path in paths if (wake := self._subscribers.get((event.namespace, path)))]

    async def _watch(self, namespace: str, prefix: str) -> None:
        with suppress(LessorError):  # the next subscription tries again
            async with self._clients.borrow(namespace) as client, client.watch(prefix, below=True) as watch:
                wake_only_for(watch, is_wanted=lambda event: bool(self._find_subscribers(event)))
                woken = list(self._subscribers.values())  # the watch starts later than they subscribed
                while any(place[0] == namespace for place in self._subscribers):
                    for wake in woken:
                        wake()
                    event = await watch.next(timeout=limits.WEB_PLACE_KEPT_S)
                    woken = self._find_subscribers(event) if isinstance(event, Event) else []
        del self.watches[namespace, prefix]
