"""The state machine for one Locktopus connection: ready, enqueued or acquired, with at most one lock at a time.

Invariants:
- A lock is reported as acquired only while its lease is held. If the lease is lost, the connection is closed.
- If a connection closes while holding a lock, the lock stays held for the abandon timeout, even if this process dies
  too. The lease is therefore detached, and its remaining TTL never drops below the abandon timeout.
- If a connection closes while waiting, it leaves the queue immediately.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

from starlette.websockets import WebSocket, WebSocketDisconnect

from ...client.aio.client import Client, Lease
from ...client.errors import LeaseLost, LessorError
from ...core import limits
from ...core.text import format_name
from ...core.wire.resources import Resource
from ..callers import format_locktopus_holder, get_caller_host
from ..errors import classify
from .messages import ACQUIRED, ENQUEUED, LOCK, READY, RELEASE, encode_response, parse_request
from .queue_poller import QueuePoller

PROTOCOL_ERROR: Final = 3000
"""The WebSocket close code used after an error. The error message is sent first, in a text frame, and the
error's code is the reason for closing."""

log = logging.getLogger("lessor.web.locks")


class LocktopusConnection:
    """Serves one client until either side closes the connection.

    `websocket` must already be accepted. `abandon_timeout` and the delay passed to `schedule_release` are in seconds.
    """

    def __init__(
        self,
        websocket: WebSocket,
        client: Client,
        queue_poller: QueuePoller,
        abandon_timeout: float,
        next_lock_id: Callable[[], int],
        schedule_release: Callable[[Lease, float], None],
    ) -> None:
        self._websocket = websocket
        self._client = client
        self._queue_poller = queue_poller
        self._abandon_timeout = abandon_timeout
        self._ttl = _compute_ttl(abandon_timeout)
        self._next_lock_id = next_lock_id
        self._schedule_release = schedule_release
        peer = websocket.client
        self.address = f"{host}:{peer.port}" if peer and (host := get_caller_host(websocket)) else "client"
        self._holder = ""
        self._lock_id = 0
        self._resources: tuple[Resource, ...] = ()
        self._lease: Lease | None = None
        self._transition: asyncio.Task[Any] | None = None
        """Completes on the next state change: when the lease is granted (if enqueued) or lost (if acquired)."""

    @property
    def state(self) -> str:
        if self._lease is not None:
            return ACQUIRED
        return ENQUEUED if self._transition is not None else READY

    async def run(self) -> None:
        """Handle messages until the client disconnects or an error closes the connection."""
        receive_task = asyncio.create_task(self._receive())
        try:
            while True:
                tasks = {receive_task} if self._transition is None else {receive_task, self._transition}
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                if self._transition is not None and self._transition.done():
                    await self._handle_transition(self._transition)
                elif (text := receive_task.result()) is None:
                    return
                else:
                    receive_task = asyncio.create_task(self._receive())
                    await self._handle_message(text)
        except LessorError as error:
            self._abandon()  # do this first, so that a client that stops reading cannot delay the abandon timeout
            await self._websocket.send_text(f"communication error: {error}")
            await self._websocket.close(PROTOCOL_ERROR, classify(error).code)
        finally:
            receive_task.cancel()
            self._abandon()

    async def _receive(self) -> str | None:
        """Return the next message, or None if the client has disconnected."""
        message = await self._websocket.receive()
        if message["type"] == "websocket.disconnect":
            return None
        text = message.get("text")
        if text is None:
            text = bytes(message.get("bytes") or b"").decode(errors="replace")
        return str(text)

    async def _handle_message(self, text: str) -> None:
        request = parse_request(text, self.state)
        if request.action == LOCK:
            await self._lock(request.resources)
        else:
            await self._release()

    async def _lock(self, resources: tuple[Resource, ...]) -> None:
        self._lock_id, self._resources = self._next_lock_id(), resources
        self._holder = format_locktopus_holder(self.address, self._lock_id)
        acquire_task = self._transition = asyncio.create_task(
            self._client.acquire(resources, ttl=self._ttl, holder=self._holder, detached=True)
        )
        # "enqueued" promises that later requests queue behind this one, so wait for the cluster to confirm it.
        while not acquire_task.done() and not await self._is_enqueued(acquire_task):
            pass
        if acquire_task.done():
            await self._handle_transition(acquire_task)
        else:
            self._log_state(ENQUEUED)
            await self._respond(LOCK, ENQUEUED)

    async def _is_enqueued(self, acquire_task: asyncio.Task[Any]) -> bool:
        """Return whether the claim is in the cluster's queue. Return False early if the acquire completes."""
        poll = asyncio.create_task(self._queue_poller.fetch_waiters(self._client))
        try:
            await asyncio.wait({acquire_task, poll}, return_when=asyncio.FIRST_COMPLETED)
            return not acquire_task.done() and self._holder in await poll
        finally:
            _cancel_quietly(poll)

    async def _handle_transition(self, transition: asyncio.Task[Any]) -> None:
        """Report a grant to the client. Raise LessorError if the acquire failed or the lease was lost."""
        self._transition = None
        if self._lease is not None:
            error, self._lease = _lease_lost_error(self._lease), None
            raise error
        lease: Lease = transition.result()
        self._lease = lease
        self._transition = asyncio.create_task(lease.lost.wait())
        self._log_state(ACQUIRED)
        await self._respond(LOCK, ACQUIRED, lease.token)

    async def _release(self) -> None:
        lease, transition = self._lease, self._transition
        self._lease = self._transition = None
        assert transition is not None, "parse_request rejects a release in the ready state"
        _cancel_quietly(transition)
        was_reported = lease is not None
        if lease is None:  # still enqueued, unless the grant raced with the cancellation
            result: Any = (await asyncio.gather(transition, return_exceptions=True))[0]
            lease = result if isinstance(result, Lease) else None
        elif not lease.held:
            raise _lease_lost_error(lease)
        if lease is not None:
            try:
                await lease.release()
            except LessorError as error:  # the lessor client keeps retrying; until then the lock may appear held
                log.warning("the release of lock %d has not been confirmed yet: %s", self._lock_id, error)
            if was_reported and lease._conclude_release("it was released", None):  # noqa: SLF001 - package-private
                raise _lease_lost_error(lease)
        self._log_state(READY)
        await self._respond(RELEASE, READY)

    def _abandon(self) -> None:
        """Withdraw a waiting claim immediately, or release a held lock after the abandon timeout."""
        lease, task = self._lease, self._transition
        self._lease = self._transition = None
        if task is not None:
            _cancel_quietly(task)
        if lease is not None:
            self._schedule_release(lease, self._abandon_timeout)
        elif task is not None and task.done() and not task.cancelled() and task.exception() is None:
            self._schedule_release(task.result(), 0)  # granted, but never reported to the client

    async def _respond(self, action: str, state: str, token: int = 0) -> None:
        try:
            await self._websocket.send_text(encode_response(self._lock_id, action, state, token))
        except WebSocketDisconnect:
            pass  # the next receive reports the disconnect

    def _log_state(self, state: str) -> None:
        names = ", ".join(format_name(resource.path) for resource in self._resources)
        log.info("lock %d (%s) is %s: %s", self._lock_id, self._holder, state, names)


def _compute_ttl(abandon_timeout: float) -> float:
    """Return a TTL long enough for a lease to outlive this process by `abandon_timeout`.

    Leases are renewed after a third of their TTL, so the remaining two thirds must cover the abandon timeout. A few
    extra seconds allow for a late renewal.
    """
    return max(limits.WEB_TTL_MS_MIN / 1000, 1.5 * abandon_timeout + limits.WEB_RENEWAL_LATENESS_MS / 1000)


def _lease_lost_error(lease: Lease) -> LeaseLost:
    return LeaseLost(f"the lock was lost: {lease.why_lost or 'another client released it using its token'}", lease.loss)


def _cancel_quietly(task: asyncio.Task[Any]) -> None:
    """Cancel a task and retrieve its exception, if any, so that asyncio does not log it."""
    task.cancel()
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
