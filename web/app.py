"""The web application, put together from its parts."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.cors import CORSMiddleware
from starlette.routing import BaseRoute, Mount, Router

from ..client.durations import Duration, milliseconds
from ..core import limits
from .api.service import REPLAYED, Api
from .auth import Access, TokenNeeded
from .clients import Clients
from .csrf import Guard, checked_origin
from .dashboard import pages as dashboard
from .errors import ErrorLog, routing_error
from .locktopus.service import Locktopus
from .prefix import routes_under, trailing_slash_route

ABANDON_TIMEOUT_S = 60.0
"""How long a lock outlives its connection if the client does not say: as in Locktopus."""


def make_app(
    endpoints: str | Sequence[str] | None = None,
    *,
    origins: Iterable[str] = (),
    abandon_timeout: Duration = ABANDON_TIMEOUT_S,
    stats_interval: Duration = 0,
    access_token: str | None = None,
    path_prefix: str = "",
) -> Starlette:
    """Return the ASGI application that `lessor web` serves.

    To mount it in an application of your own, run its lifespan in yours: see docs/web.md.

    Args:
        endpoints: of the nodes, as `lessor.connect` takes them; None: those in LESSOR_ENDPOINTS.
        origins: websites that may use it besides its own pages, such as https://locks.example.com; their hosts are also
            accepted as its own name.
        abandon_timeout: how long a lock outlives the connection of its Locktopus client, unless that says otherwise.
        stats_interval: how often the log says how much is locked by Locktopus clients; 0: never.
        access_token: what scripts must send and browsers log in with; None: nobody is asked for one.
        path_prefix: the path to serve everything under, such as /locks, for a proxy that does not remove it.

    Raises:
        BadRequest: an argument is wrong.
    """
    clients = Clients(endpoints)
    timeout_ms = milliseconds(abandon_timeout, "abandon timeout", 0, limits.ABANDON_TIMEOUT_MS_MAX)
    locktopus = Locktopus(clients, timeout_ms / 1000)
    api = Api(clients, clients.endpoints)
    stats_ms = milliseconds(stats_interval, "stats interval", 0)

    @asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        reports = [asyncio.create_task(locktopus.report(stats_ms / 1000))] if stats_ms else []
        try:
            yield
        finally:
            for task in reports:
                task.cancel()
            await api.streams.stop()
            await api.keys.stop()
            locktopus.stop()
            await clients.close()

    allowed = [checked_origin(origin) for origin in origins]
    middleware = [Middleware(Guard, origins=allowed)]
    if allowed:  # so that their scripts may read the answers
        middleware.append(
            Middleware(
                CORSMiddleware,
                allow_origins=allowed,
                allow_methods=["GET", "POST", "DELETE"],
                allow_headers=["*"],
                expose_headers=[REPLAYED],
            )
        )
    middleware.append(Middleware(ErrorLog))
    services: list[BaseRoute] = [*locktopus.routes, *api.routes, trailing_slash_route()]
    if access_token is not None:
        access = Access(access_token)
        needs_token = Middleware(TokenNeeded, access=access)
        services = [*access.routes, Mount("", Router(services, redirect_slashes=False), middleware=[needs_token])]
    pages = dashboard.routes(log_out=access_token is not None)  # not secret: they ask the API for what they show
    app = Starlette(
        routes=routes_under(path_prefix, [*pages, *services]),
        middleware=middleware,
        exception_handlers={HTTPException: routing_error},
        lifespan=lifespan,
    )
    app.router.redirect_slashes = False
    app.state.stop = api.streams.stop
    """Ends answers that have no end of their own. A server that waits for its requests to end calls it before."""
    return app
