"""Request handlers for the JSON API: leases, names, events and node status."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from ...client.aio.client import Lease
from ...client.errors import AcquireTimeout, LessorError, NotHeldError, Refused, ServiceBusy, Unavailable
from ...client.overview import build_overview
from ...client.status import query_status
from ...client.views import LeaseView
from ...core import limits
from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..clients import ClientPool
from ..errors import error_response
from .cache import TtlCache
from .events import EventStreams
from .idempotency import GrantEnded, IdempotencyStore, KeyReused, parse_idempotency_key
from .openapi import build_spec
from .requests import (
    BodyTooLarge,
    get_fencing_token,
    get_query_param,
    get_seconds,
    get_string,
    parse_acquire_params,
    parse_target,
    parse_uint,
    read_json_body,
)
from .views import serialize_grant, serialize_lease, serialize_name, serialize_node, serialize_overview

STATUS_TIMEOUT_S: Final = 1.0
"""How long to wait for a node to report its status."""

REPLAYED_HEADER: Final = "Idempotent-Replayed"
"""Marks a response that replays an earlier grant."""

Handler = Callable[[Request], Awaitable[Response]]


class HttpApi:
    """The `/api` routes. They are stateless: any `lessor web` process can serve a lease acquired through another."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self.streams = EventStreams(clients)
        self.idempotency = IdempotencyStore(clients)
        self._nodes_cache = TtlCache(self._fetch_nodes)
        self._overview_cache = TtlCache(self._fetch_overview)

    @property
    def routes(self) -> list[BaseRoute]:
        paths: dict[str, dict[str, Handler]] = {
            "/api/leases": {"GET": self.list_leases, "POST": self.acquire},
            "/api/leases/{token:int}": {"GET": self.get_lease, "DELETE": self.release},
            "/api/leases/{token:int}/renew": {"POST": self.renew},
            "/api/leases/{token:int}/break": {"POST": self.break_lease},
            "/api/name": {"GET": self.describe_name},
            "/api/nodes": {"GET": self.get_nodes},
            "/api/overview": {"GET": self.get_overview},
            "/api/events": {"GET": self.streams.subscribe},
            "/api/openapi.json": {"GET": self.get_openapi},
        }
        # One route per path, so that a 405 response lists all the methods that the path supports.
        return [Route(path, _make_endpoint(handlers), methods=list(handlers)) for path, handlers in paths.items()]

    async def list_leases(self, request: Request) -> Response:
        """List held leases and waiting claims, oldest first."""
        namespace, path = parse_target(request)
        if path is not None:
            raise BadRequest("this endpoint lists a whole namespace; use /api/name for a single name")
        limit = parse_uint(get_query_param(request, "limit", str(limits.WEB_LEASES_MAX)), "limit")
        if not 1 <= limit <= limits.WEB_LEASES_MAX:
            raise BadRequest(f"limit must be between 1 and {limits.WEB_LEASES_MAX}, got {limit}")
        async with self._clients.borrow(namespace) as client:
            leases = await client.leases(all_namespaces="namespace" not in request.query_params)
        if term := get_query_param(request, "search", "").lower():
            leases = [lease for lease in leases if _matches_search(lease, term)]
        return JSONResponse({"leases": [serialize_lease(lease) for lease in leases[:limit]], "total": len(leases)})

    async def acquire(self, request: Request) -> Response:
        """Acquire a lease, or replay the earlier grant for the same idempotency key."""
        params, key = await parse_acquire_params(request), parse_idempotency_key(request)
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
        return JSONResponse({"broken": True})

    async def describe_name(self, request: Request) -> Response:
        """Return a name's holders, its waiters, and anything else that blocks it."""
        namespace, path = parse_target(request)
        async with self._clients.borrow(namespace) as client:
            description = await client.about(path or ())
        return JSONResponse(serialize_name(namespace, path or (), description))

    async def get_nodes(self, _: Request) -> Response:
        return JSONResponse(await self._nodes_cache.get())

    async def get_overview(self, _: Request) -> Response:
        """Return lease counts, the oldest leases and the longest queues."""
        return JSONResponse(await self._overview_cache.get())

    async def get_openapi(self, _: Request) -> Response:
        return JSONResponse(build_spec())

    async def _fetch_nodes(self) -> dict[str, Any]:
        cluster = await asyncio.to_thread(query_status, self._clients.endpoints, STATUS_TIMEOUT_S)
        nodes = [serialize_node(node, cluster.leader) for node in cluster.nodes]
        conditions = [condition.as_json() for condition in cluster.conditions]
        return {"healthy": cluster.healthy, "leader": cluster.leader or None, "nodes": nodes, "conditions": conditions}

    async def _fetch_overview(self) -> dict[str, Any]:
        async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
            return serialize_overview(build_overview(await client.leases(all_namespaces=True)))


def _http_status(error: LessorError) -> int:
    match error:
        case BodyTooLarge():
            return 413
        case BadRequest():
            return 400
        case NotHeldError():
            return 404
        case GrantEnded():
            return 410
        case KeyReused():
            return 422
        case AcquireTimeout(indefinite=False) | Refused():
            return 409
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


def _matches_search(lease: LeaseView, term: str) -> bool:
    """Return whether the holder or any resource name contains `term`, which must be lowercase."""
    names = ["/".join(resource.path) for resource in lease.resources]
    return any(term in text.lower() for text in (lease.holder, *names))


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
