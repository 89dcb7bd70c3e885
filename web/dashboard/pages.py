"""Routes for the dashboard: one static page and its assets. The scripts fetch all their data from the API."""

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import PurePosixPath
from typing import Final

from starlette.exceptions import HTTPException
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

LOGOUT_BUTTON: Final = b'<button id="log-out">Log out</button>'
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

_Endpoint = Callable[[Request], Awaitable[Response]]


def routes(*, show_logout: bool = False) -> list[BaseRoute]:
    root = files(__package__)
    page = (root / "index.html").read_bytes().replace(LOGOUT_PLACEHOLDER, LOGOUT_BUTTON if show_logout else b"")
    serve_page, assets = _make_endpoint(page, "text/html"), dict(_list_assets(root / "static", ""))

    async def serve_asset(request: Request) -> Response:
        if (endpoint := assets.get(request.path_params["name"])) is None:
            raise HTTPException(404)
        return await endpoint(request)

    # The assets share a route, because every API request is first matched against each of these.
    return [*(Route(path, serve_page) for path in PAGES), Route("/static/{name:path}", serve_asset)]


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


def _list_assets(directory: Traversable, prefix: str) -> Iterator[tuple[str, _Endpoint]]:
    for entry in directory.iterdir():
        path = prefix + entry.name
        if entry.is_dir():
            yield from _list_assets(entry, f"{path}/")
        elif media_type := MEDIA_TYPES.get(PurePosixPath(path).suffix):
            yield path, _make_endpoint(entry.read_bytes(), media_type)


def _make_endpoint(content: bytes, media_type: str) -> _Endpoint:
    etag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
    headers = HEADERS | {"ETag": etag}

    async def endpoint(request: Request) -> Response:
        if etag in request.headers.get("if-none-match", ""):
            return Response(status_code=304, headers=headers)
        return Response(content, media_type=media_type, headers=headers)

    return endpoint
