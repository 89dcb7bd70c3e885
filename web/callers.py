"""Describes where a request came from, for the holder of a lease whose caller gave none."""

import re
from typing import Final

from starlette.requests import HTTPConnection

_HTTP_HOLDER: Final = "HTTP client"
_LOCKTOPUS_HOLDER: Final = "locktopus"

_HOST: Final = r"[A-Za-z0-9_.:%\[\]-]{1,100}"
"""A trusted proxy's `X-Forwarded-For` can hold any text, which must neither fail an acquire nor pass for an address."""


def get_caller_host(connection: HTTPConnection) -> str:
    """Return the client's address as the server reports it, without its port, or "" if it has no plausible one."""
    host = connection.client.host if connection.client else ""
    return host if host and re.fullmatch(_HOST, host) else ""


def format_http_holder(host: str) -> str:
    return f"{_HTTP_HOLDER} {host}".rstrip()


def format_locktopus_holder(address: str, lock_id: int) -> str:
    return f"{_LOCKTOPUS_HOLDER} {address} #{lock_id}"


def find_caller_host(holder: str) -> str | None:
    """Return the address in a holder that `lessor web` made up for an HTTP or WebSocket client, if it is one."""
    match = re.fullmatch(rf"{_HTTP_HOLDER} ({_HOST})|{_LOCKTOPUS_HOLDER} ({_HOST}):\d+ #\d+", holder)
    return match and (match[1] or match[2])
