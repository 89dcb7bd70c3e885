"""Protection against cross-site request forgery, so that other websites cannot use a browser to take or break locks.

Browsers identify the requesting site in `Origin` and the target in `Host`. Checking `Origin` is not enough, because an
attacker can point their own domain at this machine (DNS rebinding). `Host` then contains that domain, and never an IP
address, so IP addresses are always safe to accept.
"""

import functools
import ipaddress
import re
import socket
from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from ..core.errors import BadRequest
from .errors import ForeignOrigin, error_response, reject

DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_HOST_AND_PORT: Final = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^:\[\]/@\s]+)(?::(\d{1,5}))?")


def normalize_origin(origin: str) -> str:
    """Convert an origin to the form that browsers send. Raise BadRequest if it is invalid.

    >>> normalize_origin("HTTPS://Locks.example.com:443/")
    'https://locks.example.com'
    """
    try:
        url = urlsplit(origin.strip())
        port = url.port
    except ValueError:
        url, port = urlsplit(""), None
    if url.scheme not in DEFAULT_PORTS or not url.hostname or url.path.strip("/") or url.query or url.username:
        raise BadRequest(f"invalid origin {origin!r:.80}; expected a URL such as https://locks.example.com")
    host = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
    return f"{url.scheme}://{host}" + ("" if port in (None, DEFAULT_PORTS[url.scheme]) else f":{port}")


class CsrfMiddleware:
    """Rejects requests from untrusted origins, or for unknown hosts, with status 403.

    The allowed hosts are localhost, this machine's host name, any IP address, and the hosts in `origins`.
    """

    def __init__(self, app: ASGIApp, origins: Iterable[str] = ()) -> None:
        self._app = app
        self._origins = {normalize_origin(origin) for origin in origins}
        hosts = {str(urlsplit(origin).hostname) for origin in self._origins}
        self._hosts = hosts | {"localhost", socket.gethostname().lower()}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] in ("http", "websocket") and (reason := self.rejection_reason(Headers(scope=scope))):
            await reject(error_response(ForeignOrigin(reason)), scope, receive, send)
        else:
            await self._app(scope, receive, send)

    def rejection_reason(self, headers: Headers) -> str:
        """Return the reason to reject a request with these headers, or "" if it is allowed."""
        host = headers.get("host", "")
        match = _HOST_AND_PORT.fullmatch(host)
        if match is None or not self._is_allowed_host(match[1].lower()):
            return (
                f"host {host!r:.200} is not allowed; connect by IP address, or start `lessor web` with --origin "
                "set to the URL in the browser's address bar, such as https://locks.example.com"
            )
        for origin in headers.getlist("origin"):
            if origin not in self._origins and not _is_same_origin(origin, match[1].lower(), match[2]):
                return f"origin {origin!r:.200} is not allowed; allow it with `lessor web --origin`"
        # Browsers omit `Origin` when loading an image or a script, but they still send `Sec-Fetch-Site`.
        is_cross_origin = headers.get("sec-fetch-site") in ("cross-site", "same-site")
        if is_cross_origin and headers.get("sec-fetch-mode") != "navigate" and "origin" not in headers:
            return "other websites may link to this resource but not embed it"
        return ""

    def _is_allowed_host(self, host: str) -> bool:
        return host.removesuffix(".") in self._hosts or _is_ip_address(host)


@functools.lru_cache(maxsize=16)  # every request has a host, and parsing it is slow
def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _is_same_origin(origin: str, host: str, port: str | None) -> bool:
    scheme, _, authority = origin.partition("://")
    match = _HOST_AND_PORT.fullmatch(authority)
    if scheme not in DEFAULT_PORTS or match is None:
        return False
    default_port = DEFAULT_PORTS[scheme]
    return match[1].lower() == host and int(match[2] or default_port) == int(port or default_port)
