"""Routes for the dashboard: two static pages and their assets. The pages fetch all their data from the API."""

from importlib.resources import files
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

PAGES: Final = {"/": "index.html", "/lock": "lock.html"}
ASSETS: Final = ("style.css", "common.js", "index.js", "lock.js")

MEDIA_TYPES: Final = {"html": "text/html", "css": "text/css", "js": "text/javascript"}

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


def routes(*, show_logout: bool = False) -> list[BaseRoute]:
    logout_form = LOGOUT_FORM if show_logout else b""
    filenames = PAGES | {f"/static/{name}": name for name in ASSETS}
    return [_file_route(path, filename, logout_form) for path, filename in filenames.items()]


def _file_route(path: str, filename: str, logout_form: bytes) -> Route:
    content = files(__package__).joinpath(filename).read_bytes().replace(LOGOUT_PLACEHOLDER, logout_form)

    async def endpoint(_: Request) -> Response:
        return Response(content, media_type=MEDIA_TYPES[filename.rpartition(".")[2]], headers=HEADERS)

    return Route(path, endpoint)
