"""The Locktopus-compatible routes: the WebSocket endpoint and the statistics endpoint."""

import asyncio
import logging
import weakref
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import BaseRoute, Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from ...client.aio.client import Client, Lease
from ...client.errors import LessorError, ServiceBusy
from ...client.views import LeaseView
from ...core import limits
from ...core.bookkeeping import Listing
from ...core.errors import BadRequest
from ..clients import ClientPool
from ..errors import classify, reject_websocket
from .connection import LocktopusConnection
from .queue_poller import QueuePoller

NAMESPACE_REQUIRED: Final = "URL parameter 'namespace' is required"

log = logging.getLogger("lessor.web.clients")
stats_log = logging.getLogger("lessor.web.statistics")


@dataclass(slots=True)
class _NamespaceState:
    """State shared by all connections to a namespace. It lives as long as the namespace's pooled client."""

    last_lock_id: int
    queue_poller: QueuePoller = field(default_factory=QueuePoller)

    def next_lock_id(self) -> int:
        self.last_lock_id += 1
        return self.last_lock_id


class LocktopusService:
    """Accepts Locktopus connections and releases the locks that they abandon."""

    def __init__(self, clients: ClientPool, default_abandon_timeout: float) -> None:
        self._clients = clients
        self._default_abandon_timeout = default_abandon_timeout
        self._connection_count = 0
        self._namespaces: weakref.WeakKeyDictionary[Client, _NamespaceState] = weakref.WeakKeyDictionary()
        self._pending_releases: set[asyncio.Task[None]] = set()

    @property
    def routes(self) -> list[BaseRoute]:
        return [WebSocketRoute("/v1", self.handle_websocket), Route("/stats_v1", self.get_stats)]

    async def handle_websocket(self, websocket: WebSocket) -> None:
        try:
            namespace = websocket.query_params.get("namespace", "")
            if not namespace:
                raise BadRequest(NAMESPACE_REQUIRED)
            timeout_ms = websocket.query_params.get("abandon-timeout-ms")
            timeout = self._default_abandon_timeout if timeout_ms is None else _parse_abandon_timeout(timeout_ms)
            if self._connection_count >= limits.WEB_CONNECTIONS_MAX:
                raise ServiceBusy(f"too many connections (limit {limits.WEB_CONNECTIONS_MAX})")
            async with self._clients.borrow(namespace) as client:
                if client not in self._namespaces:
                    # Every lock produces at least one event, so IDs that start at the current revision are higher
                    # than any issued by an earlier process.
                    revision = await client.revision()
                    self._namespaces.setdefault(client, _NamespaceState(revision))
                state = self._namespaces[client]
                await websocket.accept()
                schedule_release = partial(self._schedule_release, namespace)
                connection = LocktopusConnection(
                    websocket, client, state.queue_poller, timeout, state.next_lock_id, schedule_release
                )
                await self._serve(connection, namespace)
        except LessorError as error:
            await reject_websocket(websocket, _plain_error_response(error))

    async def _serve(self, connection: LocktopusConnection, namespace: str) -> None:
        self._connection_count += 1
        log.info("%s connected to namespace %r", connection.address, namespace)
        try:
            await connection.run()
        except WebSocketDisconnect:
            pass  # the client disconnected during a send
        finally:
            self._connection_count -= 1
            log.info("%s disconnected", connection.address)

    async def get_stats(self, request: Request) -> Response:
        """Return a namespace's lock statistics in the Locktopus format."""
        namespace = request.query_params.get("namespace", "")
        if not namespace:
            return PlainTextResponse(NAMESPACE_REQUIRED, 400)
        try:
            async with self._clients.borrow(namespace) as client:
                leases = await client.leases()
        except LessorError as error:
            return _plain_error_response(error)
        state = self._namespaces.get(client)
        if state is None and not leases:
            return PlainTextResponse("Namespace not found", 404)
        return JSONResponse({"LastGroupID": state.last_lock_id if state else 0, **_compute_stats(leases)})

    async def log_stats(self, interval: float) -> None:
        """Log the lock counts of each active namespace every `interval` seconds."""
        while True:
            await asyncio.sleep(interval)
            stats_log.info("connected clients: %d", self._connection_count)
            for namespace in {client.namespace: None for client in self._namespaces}:
                try:
                    async with self._clients.borrow(namespace) as client:
                        stats = _compute_stats(await client.leases())
                except LessorError as error:
                    stats_log.warning("namespace %r: %s", namespace, error)
                else:
                    held, waiting = stats["GroupsAcquired"], stats["GroupsPending"]
                    stats_log.info("namespace %r: %d held, %d waiting", namespace, held, waiting)

    def stop(self) -> None:
        """Cancel pending releases. The affected locks expire instead, but not before their abandon timeout."""
        for task in self._pending_releases:
            task.cancel()

    def _schedule_release(self, namespace: str, lease: Lease, delay: float) -> None:
        task = asyncio.create_task(self._release_later(namespace, lease, delay))
        self._pending_releases.add(task)
        task.add_done_callback(self._pending_releases.discard)

    async def _release_later(self, namespace: str, lease: Lease, delay: float) -> None:
        """Release a lease after `delay` seconds, unless it ends first."""
        async with self._clients.borrow(namespace):  # the client renews the lease, so it must not be evicted
            try:
                async with asyncio.timeout(delay):
                    await lease.ended.wait()
            except TimeoutError:
                try:
                    await lease.release()  # its holder has disconnected, so there is nobody to tell of a loss
                except LessorError as error:
                    log.warning("the release of an abandoned lock has not been confirmed yet: %s", error)


def _parse_abandon_timeout(text: str) -> float:
    """Parse the `abandon-timeout-ms` query parameter and return it in seconds."""
    maximum = limits.ABANDON_TIMEOUT_MS_MAX
    if not text.isascii() or not text.isdigit() or len(text) > 15 or int(text) > maximum:
        raise BadRequest(f"abandon-timeout-ms must be an integer between 0 and {maximum}, got {text!r:.80}")
    return int(text) / 1000


def _plain_error_response(error: LessorError) -> Response:
    """Locktopus clients expect plain text, so the code goes in a header."""
    kind = classify(error)
    status = kind.status if kind.status in (400, 403) else 503
    return PlainTextResponse(f"{error}\n", status, {"Lessor-Error-Code": kind.code})


def _compute_stats(leases: Iterable[LeaseView]) -> dict[str, int]:
    """Count leases for Locktopus, which calls a lease a group, a resource a lock, and a path segment a token."""
    groups, locks = [0, 0], [0, 0]  # indexed by `waiting`
    paths = []
    for lease in leases:
        listed = [one.path for one in lease.resources if Listing().shows_resource(one.path, one.mode)]
        groups[lease.waiting] += bool(listed)
        locks[lease.waiting] += len(listed)
        paths += listed
    segments = [segment for path in paths for segment in path]
    return {
        "GroupsPending": groups[True],
        "GroupsAcquired": groups[False],
        "LocksPending": locks[True],
        "LocksAcquired": locks[False],
        "LockrefCount": len(paths),
        "TokensTotal": len(segments),
        "TokensUnique": len(set(segments)),
        "PathCount": len(set(paths)),
    }
