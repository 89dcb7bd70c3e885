"""The protocol of Locktopus as a part of the web application: where its clients connect, and its statistics."""

import asyncio
import logging
import weakref
from collections.abc import Iterable
from dataclasses import dataclass, field

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import BaseRoute, Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from ...client.aio.client import Client, Lease
from ...client.errors import LessorError, ServiceBusy
from ...client.views import LeaseView
from ...core import limits
from ...core.errors import BadRequest
from ..clients import Clients
from ..csrf import refuse
from .connection import Connection, checked_abandon_timeout
from .positions import Places

REQUIRED = "URL parameter 'namespace' is required"

log = logging.getLogger("lessor.web.clients")
statistics = logging.getLogger("lessor.web.statistics")


@dataclass(slots=True)
class Namespace:
    """What is known of a namespace while its client is open: the number of its last lock, and who waits."""

    number: int
    places: Places = field(default_factory=Places)

    def next_number(self) -> int:
        """Return the number of the next lock."""
        self.number += 1
        return self.number


class Locktopus:
    """Everybody who is connected by that protocol, and the locks that they have left behind."""

    def __init__(self, clients: Clients, abandon_timeout: float) -> None:
        """Start without connections; `abandon_timeout` in seconds is for those who ask for none."""
        self._clients = clients
        self._abandon_timeout = abandon_timeout
        self._connections = 0
        self._namespaces: weakref.WeakKeyDictionary[Client, Namespace] = weakref.WeakKeyDictionary()
        self._abandoned: set[asyncio.Task[None]] = set()

    @property
    def routes(self) -> list[BaseRoute]:
        """The addresses that it answers at."""
        return [WebSocketRoute("/v1", self.connect), Route("/stats_v1", self.statistics)]

    async def connect(self, websocket: WebSocket) -> None:
        """Serve one connection."""
        try:
            namespace = websocket.query_params.get("namespace", "")
            if not namespace:
                raise BadRequest(REQUIRED)
            timeout = checked_abandon_timeout(websocket.query_params.get("abandon-timeout-ms"), self._abandon_timeout)
            if self._connections >= limits.WEB_CONNECTIONS_MAX:
                raise ServiceBusy(f"{self._connections} clients are connected, and no more may be")
            async with self._clients.use(namespace) as client:
                if client not in self._namespaces:
                    # higher than in any earlier process: each lock makes at least one event
                    revision = await client.revision()
                    self._namespaces.setdefault(client, Namespace(revision))
                used = self._namespaces[client]
                await websocket.accept()
                await self._serve(
                    Connection(
                        websocket,
                        client,
                        used.places,
                        timeout,
                        used.next_number,
                        lambda lease, after: self._abandon(lease, namespace, after),
                    ),
                    websocket,
                    namespace,
                )
        except LessorError as error:
            await refuse(websocket, PlainTextResponse(f"{error}\n", status_of(error)))

    async def _serve(self, connection: Connection, websocket: WebSocket, namespace: str) -> None:
        who = f"{websocket.client.host}:{websocket.client.port}" if websocket.client else "a client"
        self._connections += 1
        log.info("%s is connected to namespace %r", who, namespace)
        try:
            await connection.run()
        except WebSocketDisconnect:
            pass  # it went while it was being told something
        finally:
            self._connections -= 1
            log.info("%s is disconnected", who)

    async def statistics(self, request: Request) -> Response:
        """Tell what is locked in a namespace, under the names that Locktopus has for it."""
        namespace = request.query_params.get("namespace", "")
        if not namespace:
            return PlainTextResponse(REQUIRED, 400)
        try:
            async with self._clients.use(namespace) as client:
                leases = await client.leases()
        except LessorError as error:
            return PlainTextResponse(f"{error}\n", status_of(error))
        used = self._namespaces.get(client)
        if used is None and not leases:
            return PlainTextResponse("Namespace not found", 404)
        return JSONResponse({"LastGroupID": used.number if used else 0, **counts(leases)})

    async def report(self, interval: float) -> None:
        """Say in the log how much is locked, in each namespace that was used, every so many seconds."""
        while True:
            await asyncio.sleep(interval)
            statistics.info("connected clients: %d", self._connections)
            for namespace in {client.namespace: None for client in self._namespaces}:
                try:
                    async with self._clients.use(namespace) as client:
                        found = counts(await client.leases())
                except LessorError as error:
                    statistics.warning("namespace %r: %s", namespace, error)
                else:
                    held, waiting = found["GroupsAcquired"], found["GroupsPending"]
                    statistics.info("namespace %r: %d held, %d waiting", namespace, held, waiting)

    def stop(self) -> None:
        """Leave the locks of those who went to their ttl, which is longer than any abandon timeout that is left."""
        for task in self._abandoned:
            task.cancel()

    def _abandon(self, lease: Lease, namespace: str, seconds: float) -> None:
        task = asyncio.create_task(self._release_later(lease, namespace, seconds))
        self._abandoned.add(task)
        task.add_done_callback(self._abandoned.discard)

    async def _release_later(self, lease: Lease, namespace: str, seconds: float) -> None:
        """Release a lease after the abandon timeout, unless it has ended before."""
        async with self._clients.use(namespace):  # so that its client, which renews it, stays
            try:
                async with asyncio.timeout(seconds):
                    await lease.ended.wait()
            except TimeoutError:
                try:
                    await lease.release()
                except LessorError as error:
                    log.warning("an abandoned lock is released later than its timeout says: %s", error)


def status_of(error: LessorError) -> int:
    """Return the HTTP status of an error."""
    return 400 if isinstance(error, BadRequest) else 503


def counts(leases: Iterable[LeaseView]) -> dict[str, int]:
    """Return the numbers of locks (`Groups`), of their resources (`Locks`), and of the paths and segments in them."""
    groups, locks = [0, 0], [0, 0]
    paths = []
    for lease in leases:
        groups[lease.waiting] += 1
        locks[lease.waiting] += len(lease.resources)
        paths += [resource.path for resource in lease.resources]
    tokens = [segment for path in paths for segment in path]
    return {
        "GroupsPending": groups[True],
        "GroupsAcquired": groups[False],
        "LocksPending": locks[True],
        "LocksAcquired": locks[False],
        "LockrefCount": len(paths),
        "TokensTotal": len(tokens),
        "TokensUnique": len(set(tokens)),
        "PathCount": len(set(paths)),
    }
