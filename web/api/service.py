"""The API for scripts: leases by their tokens, names, events and nodes, as JSON over HTTP."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from ...client.aio.client import Lease
from ...client.errors import AcquireTimeout, LessorError, NotHeldError, Refused, ServiceBusy, Unavailable
from ...client.overview import overview_of
from ...client.status import ask_status
from ...client.views import LeaseView
from ...core import limits
from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..clients import Clients
from ..errors import error_response
from .cache import Fresh
from .events import Streams
from .idempotency import GrantEnded, KeyReused, KeyStore, key_of
from .openapi import description
from .requests import TooLarge, acquire_of, body_of, number_of, parameter_of, place_of, text_of, token_of, whole_of
from .views import acquired_json, lease_json, name_json, node_json, overview_json

STATUS_S: Final = 1.0
"""How long a node may take to say how it is."""

REPLAYED: Final = "Idempotent-Replayed"
"""The header of a response that repeats an earlier grant."""

Handler = Callable[[Request], Awaitable[Response]]


class Api:
    """Its calls. None keeps anything here: any `lessor web` answers for the leases of any other."""

    def __init__(self, clients: Clients, endpoints: list[str]) -> None:
        """Start without clients."""
        self._clients = clients
        self._endpoints = endpoints
        self.streams = Streams(clients)
        self.keys = KeyStore(clients)
        self._nodes = Fresh(self._ask_nodes)
        self._overview = Fresh(self._ask_overview)

    @property
    def routes(self) -> list[BaseRoute]:
        """The addresses that it answers at."""
        calls: dict[str, dict[str, Handler]] = {
            "/api/leases": {"GET": self.leases, "POST": self.acquire},
            "/api/leases/{token:int}": {"GET": self.lease, "DELETE": self.release},
            "/api/leases/{token:int}/renew": {"POST": self.renew},
            "/api/leases/{token:int}/break": {"POST": self.break_lease},
            "/api/name": {"GET": self.name},
            "/api/nodes": {"GET": self.nodes},
            "/api/overview": {"GET": self.overview},
            "/api/events": {"GET": self.streams.events},
            "/api/openapi.json": {"GET": self.openapi},
        }
        # One route for each path, so that a 405 lists all of its methods.
        return [Route(path, _endpoint(handlers), methods=list(handlers)) for path, handlers in calls.items()]

    async def leases(self, request: Request) -> Response:
        """List what is held and waited for, the oldest first."""
        namespace, path = place_of(request)
        if path is not None:
            raise BadRequest("this lists a whole namespace; /api/name describes one name")
        limit = whole_of(parameter_of(request, "limit", str(limits.WEB_LEASES_MAX)), "limit")
        if not 1 <= limit <= limits.WEB_LEASES_MAX:
            raise BadRequest(f"limit must be between 1 and {limits.WEB_LEASES_MAX}, got {limit}")
        async with self._clients.use(namespace) as client:
            found = await client.leases(all_namespaces="namespace" not in request.query_params)
        text = parameter_of(request, "search", "").lower()
        if text:
            found = [lease for lease in found if _has(lease, text)]
        return JSONResponse({"leases": [lease_json(lease) for lease in found[:limit]], "total": len(found)})

    async def acquire(self, request: Request) -> Response:
        """Acquire a lease, which is renewed and released by its token, by whoever knows it."""
        asked, key = await acquire_of(request), key_of(request)
        wait_for = partial(_unless_gone, request)
        async with self._clients.use(asked.namespace) as client:
            lease = await (
                wait_for(asked.send(client)) if key is None else self.keys.acquire(key, asked, client, wait_for)
            )
        if isinstance(lease, LeaseView):
            return JSONResponse(lease_json(lease), 201, {REPLAYED: "true"})
        return JSONResponse(acquired_json(lease, asked.ttl), 201)

    async def lease(self, request: Request) -> Response:
        """Tell of the lease of a token, if it is held."""
        return await self._held(token_of(request))

    async def renew(self, request: Request) -> Response:
        """Extend a lease to its ttl, or another one, from now on."""
        said = await body_of(request, "ttl")
        ttl = number_of(said, "ttl") if "ttl" in said else None
        token = token_of(request)
        async with self._clients.use(DEFAULT_NAMESPACE) as client:
            if await client.validate(token) is None:
                raise _not_held(token)
            await client.transact(client.transaction().renew(token, ttl))
        return await self._held(token)

    async def release(self, request: Request) -> Response:
        """Release a lease."""
        async with self._clients.use(DEFAULT_NAMESPACE) as client:
            return JSONResponse({"released": await client.release(token_of(request))})

    async def break_lease(self, request: Request) -> Response:
        """End somebody's lease, and tell its holder why."""
        reason = text_of(await body_of(request, "reason"), "reason")
        async with self._clients.use(DEFAULT_NAMESPACE) as client:
            await client.break_lease(token_of(request), reason)
        return JSONResponse({"broken": True})

    async def name(self, request: Request) -> Response:
        """Describe a name: who holds it, who waits, and what else keeps it from being free."""
        namespace, path = place_of(request)
        async with self._clients.use(namespace) as client:
            about = await client.about(path or ())
        return JSONResponse(name_json(namespace, path or (), about))

    async def nodes(self, _: Request) -> Response:
        """Tell how each node is."""
        return JSONResponse(await self._nodes.get())

    async def overview(self, _: Request) -> Response:
        """Tell how much is held, by whom for the longest, and where the queues are longest."""
        return JSONResponse(await self._overview.get())

    async def openapi(self, _: Request) -> Response:
        """Describe all this for programs."""
        return JSONResponse(description())

    async def _ask_nodes(self) -> dict[str, Any]:
        cluster = await asyncio.to_thread(ask_status, self._endpoints, STATUS_S)
        nodes = [node_json(node, cluster.leader) for node in cluster.nodes]
        conditions = [condition.as_json() for condition in cluster.conditions]
        return {"healthy": cluster.healthy, "leader": cluster.leader or None, "nodes": nodes, "conditions": conditions}

    async def _ask_overview(self) -> dict[str, Any]:
        async with self._clients.use(DEFAULT_NAMESPACE) as client:
            return overview_json(overview_of(await client.leases(all_namespaces=True)))

    async def _held(self, token: int) -> Response:
        async with self._clients.use(DEFAULT_NAMESPACE) as client:
            found = await client.validate(token)
        if found is None:
            raise _not_held(token)
        return JSONResponse(lease_json(found))


def status_of(error: LessorError) -> int:
    """Return the HTTP status of an error."""
    match error:
        case TooLarge():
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


def _endpoint(handlers: dict[str, Handler]) -> Handler:
    """Return an endpoint that calls the handler of the method, and responds to its errors in JSON."""

    async def respond(request: Request) -> Response:
        try:
            return await handlers["GET" if request.method == "HEAD" else request.method](request)
        except LessorError as error:
            status = status_of(error)
            if status == 500:
                raise  # `ErrorLog` logs it
            return error_response(str(error), status, indefinite=error.indefinite)

    return respond


def _has(lease: LeaseView, text: str) -> bool:
    """Return whether a lease has this text, in small letters, in its holder or one of its names."""
    names = ["/".join(resource.path) for resource in lease.resources]
    return any(text in part.lower() for part in (lease.holder, *names))


def _not_held(token: int) -> NotHeldError:
    return NotHeldError(f"no lease of token {token} is held")


async def _unless_gone(request: Request, acquire: Coroutine[Any, Any, Lease]) -> Lease:
    """Return the lease. If whoever asked has gone meanwhile, withdraw it: nobody would know its token."""
    acquiring = asyncio.create_task(acquire)
    gone = asyncio.ensure_future(request.receive())  # the body is read: only the end can come
    try:
        await asyncio.wait({acquiring, gone}, return_when=asyncio.FIRST_COMPLETED)
        if not gone.done():
            return await acquiring
        acquiring.cancel()
        (outcome,) = await asyncio.gather(acquiring, return_exceptions=True)
        if isinstance(outcome, Lease):
            await outcome.release()
        raise AcquireTimeout("whoever asked has gone", indefinite=True)  # the withdrawal may still be under way
    finally:
        gone.cancel()
        acquiring.cancel()
