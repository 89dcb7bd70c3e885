"""Routes for the dashboard: one static page and its assets. The scripts fetch all their data from the API."""

import hashlib
from collections.abc import Iterator
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import PurePosixPath
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import BaseRoute, Route

PAGES: Final = ("/", "/work", "/leases", "/lock", "/sessions", "/session", "/semaphores", "/namespaces", "/cluster")
"""Each path has a single segment, so that the same relative links work on every page and under any prefix."""

MEDIA_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}

HEADERS: Final = {
    # Load and run only our own files, and forbid other websites from framing the pages.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-cache",  # the scripts change between versions
}

LOGOUT_FORM: Final = b'<form action="logout" method="post"><button id="log-out">Log out</button></form>'
LOGOUT_PLACEHOLDER: Final = b"<!-- log out -->"

NOT_FOUND_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Page not found &ndash; lessor</title>
<link rel="stylesheet" href="{root}static/styles/base.css">
<main>
  <h1>Page not found</h1>
  <p>There is no page at this address. <a href="{root}">Go to the overview</a>.</p>
</main>
</html>
"""


def routes(*, show_logout: bool = False) -> list[BaseRoute]:
    root = files(__package__)
    page = (root / "index.html").read_bytes().replace(LOGOUT_PLACEHOLDER, LOGOUT_FORM if show_logout else b"")
    return [*(_static_route(path, page, "text/html") for path in PAGES), *_asset_routes(root / "static", "/static")]


def not_found_page(request: Request, path_prefix: str = "") -> Response | None:
    """Return a 404 page if a browser has navigated to an unknown URL outside the API, or else None."""
    root_path, prefix = request.scope.get("root_path", ""), path_prefix.removesuffix("/")
    path = request.scope["path"].removeprefix(root_path)
    if "text/html" not in request.headers.get("accept", "") or path.startswith("/api/"):
        return None
    root = "./" + "../" * (path.count("/") - 1)
    if not root_path.endswith(prefix):  # the URL lacks the prefix
        root += f"{prefix[1:]}/"
    return HTMLResponse(NOT_FOUND_PAGE.format(root=root), 404, HEADERS)


def _asset_routes(directory: Traversable, prefix: str) -> Iterator[Route]:
    for entry in directory.iterdir():
        path = f"{prefix}/{entry.name}"
        if entry.is_dir():
            yield from _asset_routes(entry, path)
        elif media_type := MEDIA_TYPES.get(PurePosixPath(path).suffix):
            yield _static_route(path, entry.read_bytes(), media_type)


def _static_route(path: str, content: bytes, media_type: str) -> Route:
    etag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
    headers = HEADERS | {"ETag": etag}

    async def endpoint(request: Request) -> Response:
        if etag in request.headers.get("if-none-match", ""):
            return Response(status_code=304, headers=headers)
        return Response(content, media_type=media_type, headers=headers)

    return Route(path, endpoint)
