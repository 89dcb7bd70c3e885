"""Request handlers for the JSON API: leases, names, events and cluster health."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from ...client.aio.client import Lease
from ...client.errors import AcquireTimeout, LessorError, NotHeldError, Refused, ServiceBusy, Unavailable
from ...client.ops.doctor.findings import run_checks, serialize_findings
from ...client.ops.doctor.probe import probe_cluster
from ...client.ops.status import query_status
from ...client.sansio.search import ClusterTooOld
from ...client.views import LeaseView
from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..clients import ClientPool
from ..errors import error_response
from . import inspection
from .cache import Json, TtlCache
from .events import EventStreams
from .idempotency import GrantEnded, IdempotencyStore, KeyReused, parse_idempotency_key
from .openapi import build_spec
from .requests import (
    BodyTooLarge,
    get_fencing_token,
    get_seconds,
    get_string,
    parse_acquire_params,
    parse_target,
    read_json_body,
)
from .views import serialize_grant, serialize_lease, serialize_name, serialize_node

STATUS_TIMEOUT_S: Final = 1.0
"""How long to wait for a node to report its status."""

DOCTOR_TIMEOUT_S: Final = 2.0
"""The same as the default of `lessor doctor`, so that both report the same findings."""

NODES_TTL_S: Final = 1.0
DOCTOR_TTL_S: Final = 10.0
"""How long the status of the nodes and the doctor's findings are cached. A diagnosis takes at least a second."""

REPLAYED_HEADER: Final = "Idempotent-Replayed"
"""Marks a response that replays an earlier grant."""

Handler = Callable[[Request], Awaitable[Response]]


class HttpApi:
    """The `/api` routes. They are stateless: any `lessor web` process can serve a lease acquired through another."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self.streams = EventStreams(clients)
        self.idempotency = IdempotencyStore(clients)
        self._inspection = inspection.InspectionApi(clients)
        self._health_cache = TtlCache()

    @property
    def routes(self) -> list[BaseRoute]:
        view = self._inspection.handler
        paths: dict[str, dict[str, Handler]] = {
            "/api/leases": {"GET": view(inspection.list_leases), "POST": self.acquire},
            "/api/leases/{token:int}": {"GET": self.get_lease, "DELETE": self.release},
            "/api/leases/{token:int}/renew": {"POST": self.renew},
            "/api/leases/{token:int}/break": {"POST": self.break_lease},
            "/api/name": {"GET": self.describe_name},
            "/api/nodes": {"GET": self.get_nodes},
            "/api/overview": {"GET": view(inspection.get_overview)},
            "/api/timeline": {"GET": view(inspection.get_timeline)},
            "/api/activity": {"GET": view(inspection.get_activity)},
            "/api/claims/{claim:int}/blockers": {"GET": view(inspection.get_blockers)},
            "/api/sessions": {"GET": view(inspection.list_sessions)},
            "/api/sessions/{session:int}": {"GET": view(inspection.get_session)},
            "/api/semaphores": {"GET": view(inspection.list_semaphores)},
            "/api/namespaces": {"GET": view(inspection.list_namespaces)},
            "/api/doctor": {"GET": self.get_doctor},
            "/api/events": {"GET": self.streams.subscribe},
            "/api/openapi.json": {"GET": self.get_openapi},
        }
        # One route per path, so that a 405 response lists all the methods that the path supports.
        return [Route(path, _make_endpoint(handlers), methods=list(handlers)) for path, handlers in paths.items()]

    async def acquire(self, request: Request) -> Response:
        """Acquire a lease, or replay the earlier grant for the same idempotency key."""
        params, key = await parse_acquire_params(request, self._clients.namespace), parse_idempotency_key(request)
        run_acquire = partial(_cancel_on_disconnect, request)
        lease: Lease | LeaseView
        async with self._clients.borrow(params.namespace) as client:
            if key is None:
                lease = await run_acquire(params.acquire(client))
            else:
                lease = await self.idempotency.acquire(key, params, client, run_acquire)
        if isinstance(lease, LeaseView):
            return JSONResponse(serialize_lease(lease), 201, {REPLAYED_HEADER: "true"})
        return JSONResponse(serialize_grant(lease, params.ttl), 201)

    async def get_lease(self, request: Request) -> Response:
        token = get_fencing_token(request)
        async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
            lease = await client.validate(token)
        if lease is None:
            raise _not_held_error(token)
        return JSONResponse(serialize_lease(lease))

    async def renew(self, request: Request) -> Response:
        """Renew a lease, optionally with a new TTL."""
        body = await read_json_body(request, "ttl")
        ttl = get_seconds(body, "ttl") if "ttl" in body else None
        token = get_fencing_token(request)
        async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
            if await client.validate(token) is None:
                raise _not_held_error(token)
            await client.transact(client.transaction().renew(token, ttl))
        return await self.get_lease(request)

    async def release(self, request: Request) -> Response:
        async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
            return JSONResponse({"released": await client.release(get_fencing_token(request))})

    async def break_lease(self, request: Request) -> Response:
        """Revoke a lease and send the reason to its holder."""
        reason = get_string(await read_json_body(request, "reason"), "reason")
        async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
            await client.break_lease(get_fencing_token(request), reason)
        self._inspection.cache.clear()  # the operator expects to see the effect at once
        return JSONResponse({"broken": True})

    async def describe_name(self, request: Request) -> Response:
        """Return a name's holders, its waiters, and anything else that blocks it."""
        namespace, path = parse_target(request, self._clients.namespace)
        async with self._clients.borrow(namespace) as client:
            description = await client.about(path or ())
        return JSONResponse(serialize_name(namespace, path or (), description))

    async def get_nodes(self, _: Request) -> Response:
        return JSONResponse(await self._health_cache.get("nodes", self._fetch_nodes))

    async def get_doctor(self, _: Request) -> Response:
        return JSONResponse(await self._health_cache.get("doctor", self._fetch_findings))

    async def get_openapi(self, _: Request) -> Response:
        return JSONResponse(build_spec())

    async def _fetch_nodes(self) -> tuple[Json, float]:
        cluster = await asyncio.to_thread(query_status, self._clients.endpoints, STATUS_TIMEOUT_S)
        nodes = [serialize_node(node, cluster) for node in cluster.nodes]
        conditions = [condition.as_json() for condition in cluster.conditions]
        body = {"healthy": cluster.healthy, "leader": cluster.leader or None, "nodes": nodes, "conditions": conditions}
        return body, NODES_TTL_S

    async def _fetch_findings(self) -> tuple[Json, float]:
        probe = await asyncio.to_thread(probe_cluster, self._clients.endpoints, DOCTOR_TIMEOUT_S)
        return serialize_findings(run_checks(probe)), DOCTOR_TTL_S


def _http_status(error: LessorError) -> int:
    match error:
        case BodyTooLarge():
            return 413
        case BadRequest():
            return 400
        case NotHeldError() | inspection.NotFound():
            return 404
        case GrantEnded():
            return 410
        case KeyReused():
            return 422
        case AcquireTimeout(indefinite=False) | Refused():
            return 409
        case ClusterTooOld():
            return 501
        case ServiceBusy():
            return 503
        case Unavailable() | AcquireTimeout():
            return 504
        case _:
            return 500


def _make_endpoint(handlers: dict[str, Handler]) -> Handler:
    """Build an endpoint that dispatches on the HTTP method and converts errors to JSON responses."""

    async def endpoint(request: Request) -> Response:
        try:
            return await handlers["GET" if request.method == "HEAD" else request.method](request)
        except LessorError as error:
            status = _http_status(error)
            if status == 500:
                raise  # logged by ErrorLoggingMiddleware
            return error_response(str(error), status, indefinite=error.indefinite)

    return endpoint


def _not_held_error(token: int) -> NotHeldError:
    return NotHeldError(f"no lease is held with token {token}")


async def _cancel_on_disconnect(request: Request, acquire: Coroutine[Any, Any, Lease]) -> Lease:
    """Await `acquire`, but withdraw the claim if the client disconnects, since it would never receive the token."""
    acquire_task = asyncio.create_task(acquire)
    disconnect = asyncio.ensure_future(request.receive())  # the body has been read, so only a disconnect can follow
    try:
        await asyncio.wait({acquire_task, disconnect}, return_when=asyncio.FIRST_COMPLETED)
        if not disconnect.done():
            return await acquire_task
        acquire_task.cancel()
        (result,) = await asyncio.gather(acquire_task, return_exceptions=True)
        if isinstance(result, Lease):
            await result.release()
        raise AcquireTimeout("the client disconnected", indefinite=True)  # the withdrawal may still be in flight
    finally:
        disconnect.cancel()
        acquire_task.cancel()
