"""Who may use the web application: whoever knows its access token. Scripts send it, browsers log in with it once."""

import hashlib
import hmac
import logging
import math
import os
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from starlette.datastructures import Headers
from starlette.requests import HTTPConnection, Request, cookie_parser
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocket

from ..core import limits
from ..core.errors import BadRequest
from ..transport.security.keys import check_mode
from .api.requests import body_of, text_of
from .csrf import refuse
from .errors import error_response

log = logging.getLogger("lessor.web.access")

VARIABLE: Final = "LESSOR_ACCESS_TOKEN"

WARNING_EVERY_S: Final = 10.0

MISSING: Final = "this needs the access token of `lessor web`: send the header `Authorization: Bearer TOKEN`"
WRONG: Final = "this is not the access token of `lessor web`"

_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""What a header can carry: RFC 6750."""


def checked_token(text: str) -> str:
    """Return an access token.

    Raises:
        BadRequest: it is none.
    """
    least, most = limits.WEB_TOKEN_CHARACTERS_MIN, limits.WEB_TOKEN_CHARACTERS_MAX
    if not least <= len(text) <= most or not _TOKEN.fullmatch(text):
        # without the text, which may be a secret
        raise BadRequest(
            f"an access token must have {least} to {most} letters, digits and -._~+/, and = only at its end; "
            "`openssl rand -hex 32` prints one"
        )
    return text


def read_token(path: str | None) -> str | None:
    """Return the token in this file, or else in the environment, None if neither is given.

    Raises:
        BadRequest: it cannot be read, others can read it, or it is no token.
    """
    if path is None:
        text = os.environ.get(VARIABLE)
        if text == "":  # such as from another variable that is not set: nobody wants to serve everybody by mistake
            raise BadRequest(f"{VARIABLE} is empty; unset it to serve without an access token")
        return None if text is None else checked_token(text)
    try:
        with Path(path).open("rb") as file:
            check_mode(Path(path), os.fstat(file.fileno()).st_mode, "access token")
            text = file.read(limits.WEB_TOKEN_CHARACTERS_MAX + 3).decode("ascii", "replace")
    except OSError as error:
        raise BadRequest(f"cannot read the access token {path}: {error.strerror}") from None
    return checked_token(text.strip())


class Access:
    """Knows the token, and the cookies of those who have logged in with it.

    A cookie says until when it is valid, signed with the token. So every `lessor web` with the same token accepts it,
    and a new token ends all logins.
    """

    def __init__(self, token: str, clock: Callable[[], float] = time.time) -> None:
        """Accept this token.

        Raises:
            BadRequest: it is none.
        """
        self._token = checked_token(token).encode()
        self._clock = clock
        # browsers send the cookies of one port to all others of the same host: two services need two names
        self._cookie = f"lessor-{self._signed('name')[:8]}"
        self.routes = [Route("/login", self.log_in, methods=["POST"]), Route("/logout", self.log_out, methods=["POST"])]
        self.wrong = 0
        """How many requests had a wrong token."""
        self._warned_at = -math.inf

    def allows(self, headers: Headers) -> bool:
        """Return whether a request with these headers has the token, or the cookie of a login."""
        kind, _, given = headers.get("authorization", "").partition(" ")
        if kind.lower() == "bearer" and self._is_token(given.strip()):
            return True
        until, _, signature = cookie_parser(headers.get("cookie", "")).get(self._cookie, "").partition(".")
        if not _same(signature, self._signed(f"login until {until}")):
            return False
        return self._clock() < int(until)  # signed, so it is a number

    async def log_in(self, request: Request) -> Response:
        """Give a browser its cookie if it sends the token."""
        try:
            given = text_of(await body_of(request, "token"), "token")
        except BadRequest as error:
            return error_response(str(error), 400)
        if not self._is_token(given.strip()):
            return self.refuse_token(request)
        until = str(int(self._clock()) + limits.WEB_LOGIN_S_MAX)
        response = JSONResponse({"logged_in": True})
        self._set_cookie(request, response, f"{until}.{self._signed(f'login until {until}')}")
        return response

    async def log_out(self, request: Request) -> Response:
        """Remove the cookie from a browser, and show it the overview, which asks for the token again."""
        response = RedirectResponse("./", 303)
        self._set_cookie(request, response, "", max_age=0)
        return response

    def refuse_token(self, connection: HTTPConnection) -> Response:
        """Count a wrong token, log it at most once in ten seconds, and return the answer."""
        self.wrong += 1
        now = time.monotonic()
        if now - self._warned_at >= WARNING_EVERY_S:
            self._warned_at = now
            address = connection.client.host if connection.client else "unknown"
            log.warning("%.100s sent a wrong access token; wrong ones since the start: %d", address, self.wrong)
        return _refusal(WRONG)

    def _set_cookie(self, request: Request, response: Response, value: str, max_age: int | None = None) -> None:
        response.set_cookie(
            self._cookie,
            value,
            max_age=max_age,
            path=None,  # the browser takes the folder of the login, and so any prefix that a proxy has removed
            secure=request.url.scheme == "https" or request.headers.get("origin", "").startswith("https://"),
            httponly=True,
            samesite="strict",
        )

    def _is_token(self, given: str) -> bool:
        return _same(given, self._token.decode())

    def _signed(self, text: str) -> str:
        return hmac.new(self._token, f"lessor web: {text}".encode(), hashlib.sha256).hexdigest()


class TokenNeeded:
    """An ASGI application around another one, that hands on only requests with the token or the cookie."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        """Ask `access` about each request."""
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer all others with 401 and what is missing."""
        if scope["type"] in ("http", "websocket"):
            headers = Headers(scope=scope)
            if not self._access.allows(headers):
                given = "authorization" in headers
                response = self._access.refuse_token(HTTPConnection(scope)) if given else _refusal(MISSING)
                if scope["type"] == "http":
                    await response(scope, receive, send)
                else:
                    await refuse(WebSocket(scope, receive, send), response)
                return
        await self._app(scope, receive, send)


def _refusal(why: str) -> Response:
    return error_response(why, 401, headers={"WWW-Authenticate": "Bearer"})


def _same(given: str, wanted: str) -> bool:
    """Compare two texts in a time that does not depend on where they differ."""
    return hmac.compare_digest(given.encode(errors="surrogatepass"), wanted.encode())
