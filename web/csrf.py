"""Refuses what other websites make a browser ask, so that none of them can take or break locks through it.

A browser names the website that asks in `Origin`, and the host that it believes to ask in `Host`. A website can have
its own name lead to this machine (DNS rebinding); then `Host` has that name, and never an address.
"""

import ipaddress
import re
import socket
from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocket

from ..core.errors import BadRequest

DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_HOST: Final = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^:\[\]/@\s]+)(?::(\d{1,5}))?")


def checked_origin(text: str) -> str:
    """Return an origin as browsers write it.

    Raises:
        BadRequest: it is none.

    >>> checked_origin("HTTPS://Locks.example.com:443/")
    'https://locks.example.com'
    """
    try:
        parts = urlsplit(text.strip())
        port = parts.port
    except ValueError:
        parts, port = urlsplit(""), None
    if (
        parts.scheme not in DEFAULT_PORTS
        or not parts.hostname
        or parts.path.strip("/")
        or parts.query
        or parts.username
    ):
        raise BadRequest(f"an origin is like https://locks.example.com, not {text!r:.80}")
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    return f"{parts.scheme}://{host}" + ("" if port in (None, DEFAULT_PORTS[parts.scheme]) else f":{port}")


async def refuse(websocket: WebSocket, response: Response) -> None:
    """Answer a WebSocket that is not accepted; a server that cannot send the response sends status 403."""
    if "websocket.http.response" in websocket.scope.get("extensions", {}):
        await websocket.send_denial_response(response)
    else:
        await websocket.close()


class Guard:
    """An ASGI application around another one, that hands on only what may be asked."""

    def __init__(self, app: ASGIApp, origins: Iterable[str] = ()) -> None:
        """Allow this machine's own names, all addresses, and the hosts of `origins`.

        Raises:
            BadRequest: one of them is no origin.
        """
        self._app = app
        self._origins = {checked_origin(origin) for origin in origins}
        hosts = {str(urlsplit(origin).hostname) for origin in self._origins}
        self._hosts = hosts | {"localhost", socket.gethostname().lower()}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer with 403 and the reason what may not be asked."""
        if scope["type"] in ("http", "websocket"):
            why = self.refusal(Headers(scope=scope))
            if why:
                response = PlainTextResponse(f"{why}\n", 403)
                if scope["type"] == "http":
                    await response(scope, receive, send)
                else:
                    await refuse(WebSocket(scope, receive, send), response)
                return
        await self._app(scope, receive, send)

    def refusal(self, headers: Headers) -> str:
        """Return why a request with these headers is refused, "" if it is not."""
        told = headers.get("host", "")
        match = _HOST.fullmatch(told)
        if match is None or not self._is_ours(match[1].lower()):
            return (
                f"the host {told!r:.200} is not allowed; ask by address, or start `lessor web` with "
                "--origin and the address that browsers show, such as https://locks.example.com"
            )
        for origin in headers.getlist("origin"):
            if origin not in self._origins and not _is_same(origin, match[1].lower(), match[2]):
                return f"the website {origin!r:.200} may not ask this; `lessor web --origin` allows one"
        # a browser sends no `Origin` when a page loads this as an image or script, but it says where the page is from
        elsewhere = headers.get("sec-fetch-site") in ("cross-site", "same-site")
        if elsewhere and headers.get("sec-fetch-mode") != "navigate" and "origin" not in headers:
            return "another website may not load this; a link to it is allowed"
        return ""

    def _is_ours(self, host: str) -> bool:
        try:
            ipaddress.ip_address(host.strip("[]"))
        except ValueError:
            return host.removesuffix(".") in self._hosts
        return True


def _is_same(origin: str, host: str, port: str | None) -> bool:
    """Return whether a page of this origin came from the host that it asks."""
    scheme, _, place = origin.partition("://")
    match = _HOST.fullmatch(place)
    if scheme not in DEFAULT_PORTS or match is None:
        return False
    default = DEFAULT_PORTS[scheme]
    return match[1].lower() == host and int(match[2] or default) == int(port or default)
