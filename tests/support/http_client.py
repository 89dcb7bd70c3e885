"""A minimal HTTP client for local servers that ignores proxies and does not follow redirects."""

from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit


def get(url: str, method: str = "GET") -> tuple[int, bytes]:
    """Return the response status and body."""
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, f"{parts.path}?{parts.query}" if parts.query else parts.path)
        response = connection.getresponse()
        return response.status, response.read()
