"""Serving under a path prefix. All links are relative, since a proxy may remove a prefix without a trace."""

import re
from urllib.parse import quote

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse
from starlette.routing import BaseRoute, Mount, Route, Router
from starlette.types import Receive, Scope, Send

from ..core.errors import BadRequest


def routes_under(prefix: str, routes: list[BaseRoute]) -> list[BaseRoute]:
    """Return routes that serve these under a prefix such as /locks.

    Raises:
        BadRequest: the prefix is not a plain path.
    """
    path = prefix.removesuffix("/")
    if not re.fullmatch(r"(/[\w~-][\w.~-]*)*", path, re.ASCII):
        raise BadRequest(f"a path prefix is like /locks, with letters, digits and -._~, not {prefix!r:.80}")
    if not path:
        return routes
    return [Route(path, _Redirect(add_slash=True)), Mount(path, Router(routes, redirect_slashes=False))]


def trailing_slash_route() -> BaseRoute:
    """Return the last route: it redirects `/api/leases/` to `/api/leases`.

    Starlette's own redirect is absolute, with the host and path behind the proxy.
    """
    return Route("/{path:path}/", _Redirect(add_slash=False))


class _Redirect:
    """Redirects requests of any method to the same path, with or without a slash at its end."""

    def __init__(self, *, add_slash: bool) -> None:
        self._add_slash = add_slash

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        last = quote(scope["path"].removesuffix("/").rpartition("/")[2])
        if not last:
            raise HTTPException(404)
        location = f"./{last}/" if self._add_slash else f"../{last}"
        query = scope["query_string"].decode("latin-1")
        await RedirectResponse(f"{location}?{query}" if query else location)(scope, receive, send)
