"""Path prefix support. All links and redirects are relative, because a proxy may strip a prefix that we never see."""

import re
from urllib.parse import quote

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse
from starlette.routing import BaseRoute, Mount, Route, Router
from starlette.types import Receive, Scope, Send

from ..core.errors import BadRequest


def add_prefix(prefix: str, routes: list[BaseRoute]) -> list[BaseRoute]:
    """Mount `routes` under a prefix such as /locks. Raise BadRequest if the prefix is not a plain path."""
    path = prefix.removesuffix("/")
    if not re.fullmatch(r"(/[\w~-][\w.~-]*)*", path, re.ASCII):
        raise BadRequest(
            f"invalid path prefix {prefix!r:.80}; expected a path such as /locks, using only letters, digits and -._~"
        )
    if not path:
        return routes
    return [Route(path, _SlashRedirect(add_slash=True)), Mount(path, Router(routes, redirect_slashes=False))]


def trailing_slash_route() -> BaseRoute:
    """Return a catch-all route that redirects `/api/leases/` to `/api/leases`. It must be the last route.

    Starlette's built-in redirect uses an absolute URL, whose host and path would be wrong behind a proxy.
    """
    return Route("/{path:path}/", _SlashRedirect(add_slash=False))


class _SlashRedirect:
    """Adds or removes a trailing slash, for any HTTP method."""

    def __init__(self, *, add_slash: bool) -> None:
        self._add_slash = add_slash

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        last_segment = quote(scope["path"].removesuffix("/").rpartition("/")[2])
        if not last_segment:
            raise HTTPException(404)
        location = f"./{last_segment}/" if self._add_slash else f"../{last_segment}"
        query = scope["query_string"].decode("latin-1")
        await RedirectResponse(f"{location}?{query}" if query else location)(scope, receive, send)
