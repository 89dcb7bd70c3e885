"""One connection of a Locktopus client: ready, enqueued or acquired, with at most one lock at a time.

Laws it keeps:
- a lock is told as acquired only while its lease is held; if the lease is lost, the connection is closed;
- a connection that ends while it holds a lock keeps it for its abandon timeout, also if this process ends with it: so
  the lease is detached, and its ttl is always that long ahead;
- a connection that ends while it waits leaves the queue at once.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

from starlette.websockets import WebSocket, WebSocketDisconnect

from ...client.aio.client import Client, Lease
from ...client.errors import LeaseLost, LessorError
from ...core import limits
from ...core.errors import BadRequest
from ...core.wire.resources import Resource, shown
from .messages import ACQUIRED, ENQUEUED, LOCK, READY, RELEASE, read_request, response
from .positions import Places

PROTOCOL_ERROR: Final = 3000
"""The code with which a connection is closed after an error. Its text has been sent before."""

log = logging.getLogger("lessor.web.locks")


def ttl_for(abandon_timeout: float) -> float:
    """Return the ttl of leases that are to outlive this process by an abandon timeout.

    They are renewed when a third of it has passed, or somewhat later: so much, and some seconds, are added.
    """
    return max(limits.WEB_TTL_MS_MIN / 1000, 1.5 * abandon_timeout + limits.WEB_RENEWAL_LATENESS_MS / 1000)


class Connection:
    """Speaks with one client until either side ends it."""

    def __init__(
        self,
        websocket: WebSocket,
        client: Client,
        places: Places,
        abandon_timeout: float,
        next_number: Callable[[], int],
        abandon: Callable[[Lease, float], None],
    ) -> None:
        """Start in state ready.

        Args:
            websocket: accepted by now.
            client: of the namespace.
            places: what that client waits for.
            abandon_timeout: in seconds.
            next_number: gives the number of the next lock.
            abandon: releases a lease after so many seconds.
        """
        self._websocket = websocket
        self._client = client
        self._places = places
        self._abandon_timeout = abandon_timeout
        self._ttl = ttl_for(abandon_timeout)
        self._next_number = next_number
        self._abandon = abandon
        address = websocket.client
        self._address = f"{address.host}:{address.port}" if address else "client"
        self._holder = ""
        self._number = 0
        self._resources: tuple[Resource, ...] = ()
        self._lease: Lease | None = None
        self._change: asyncio.Task[Any] | None = None
        """While enqueued: the acquire. While acquired: the wait for the loss of the lease."""

    @property
    def state(self) -> str:
        """What the client may do next."""
        if self._lease is not None:
            return ACQUIRED
        return ENQUEUED if self._change is not None else READY

    async def run(self) -> None:
        """Speak until the client has gone, or has been told of an error."""
        said = asyncio.create_task(self._hear())
        try:
            while True:
                watched = {said} if self._change is None else {said, self._change}
                await asyncio.wait(watched, return_when=asyncio.FIRST_COMPLETED)
                if self._change is not None and self._change.done():
                    await self._changed(self._change)
                elif (text := said.result()) is None:
                    return
                else:
                    said = asyncio.create_task(self._hear())
                    await self._obey(text)
        except LessorError as error:
            self._leave()  # before a word is sent: whoever does not read it must not delay the abandon timeout
            await self._websocket.send_text(f"communication error: {error}")
            await self._websocket.close(PROTOCOL_ERROR)
        finally:
            said.cancel()
            self._leave()

    async def _hear(self) -> str | None:
        """Return the next message, None if the client has gone."""
        message = await self._websocket.receive()
        if message["type"] == "websocket.disconnect":
            return None
        text = message.get("text")
        if text is None:
            text = bytes(message.get("bytes") or b"").decode(errors="replace")
        return str(text)

    async def _obey(self, text: str) -> None:
        request = read_request(text, self.state)
        if request.action == LOCK:
            await self._lock(request.resources)
        else:
            await self._release()

    async def _lock(self, resources: tuple[Resource, ...]) -> None:
        self._number, self._resources = self._next_number(), resources
        self._holder = f"locktopus {self._address} #{self._number}"
        change = self._change = asyncio.create_task(
            self._client.acquire(resources, ttl=self._ttl, holder=self._holder, detached=True)
        )
        while not change.done() and not await self._is_enqueued(change):
            pass
        if change.done():
            await self._changed(change)
        else:
            self._log(ENQUEUED)
            await self._say(LOCK, ENQUEUED)

    async def _is_enqueued(self, change: "asyncio.Task[Any]") -> bool:
        """Return whether the service has the lock in its queue: so it comes before all that are asked for later."""
        places = asyncio.create_task(self._places.holders(self._client))
        try:
            await asyncio.wait({change, places}, return_when=asyncio.FIRST_COMPLETED)
            return not change.done() and self._holder in await places
        finally:
            _give_up(places)

    async def _changed(self, change: "asyncio.Task[Any]") -> None:
        """Take in that a lock was granted or lost.

        Raises:
            LessorError: it was lost, or cannot be had.
        """
        if self._lease is not None:
            raise self._is_lost(self._lease)
        self._change = None
        lease: Lease = change.result()
        self._lease = lease
        self._change = asyncio.create_task(lease.lost.wait())
        self._log(ACQUIRED)
        await self._say(LOCK, ACQUIRED, lease.token)

    async def _release(self) -> None:
        lease, change = self._lease, self._change
        self._lease = self._change = None
        assert change is not None, "there is something to release"
        _give_up(change)
        if lease is None:  # still enqueued, or granted in this very moment
            outcome: Any = (await asyncio.gather(change, return_exceptions=True))[0]
            lease = outcome if isinstance(outcome, Lease) else None
        elif not lease.held:
            raise self._is_lost(lease)
        if lease is not None:
            try:
                await lease.release()
            except LessorError as error:  # the client goes on trying; others may see it as held until then
                log.warning("the release of lock %d has no answer yet: %s", self._number, error)
        self._log(READY)
        await self._say(RELEASE, READY)

    def _leave(self) -> None:
        """Give up what this connection has: at once what it waits for, after the abandon timeout what it holds."""
        lease, change = self._lease, self._change
        self._lease = self._change = None
        if change is not None:
            _give_up(change)
        if lease is not None:
            self._abandon(lease, self._abandon_timeout)
        elif change is not None and change.done() and not change.cancelled() and change.exception() is None:
            self._abandon(change.result(), 0)  # it was granted, but the client has not been told

    def _is_lost(self, lease: Lease) -> LeaseLost:
        self._lease, self._change = None, None
        return LeaseLost(f"the lock is lost: {lease.why_lost or 'it was released by its token'}", lease.loss)

    async def _say(self, action: str, state: str, token: int = 0) -> None:
        try:
            await self._websocket.send_text(response(self._number, action, state, token))
        except WebSocketDisconnect:
            pass  # the client has gone, which is heard next

    def _log(self, state: str) -> None:
        names = ", ".join(shown(resource.path) for resource in self._resources)
        log.info("lock %d of %s is %s: %s", self._number, self._holder, state, names)


def _give_up(task: "asyncio.Task[Any]") -> None:
    """Cancel what nobody waits for any more; should it have failed, that is no news."""
    task.cancel()
    task.add_done_callback(lambda done: done.cancelled() or done.exception())


def checked_abandon_timeout(text: str | None, default: float) -> float:
    """Return the abandon timeout in seconds that a client asks for in milliseconds.

    Raises:
        BadRequest: it is none.
    """
    if text is None:
        return default
    most = limits.ABANDON_TIMEOUT_MS_MAX
    if not text.isascii() or not text.isdigit() or len(text) > 15 or int(text) > most:
        raise BadRequest(f"abandon-timeout-ms must be a whole number from 0 to {most}, got {text!r:.80}")
    return int(text) / 1000
