"""Access token authentication. Scripts send a bearer token; browsers exchange the token for a login cookie."""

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

from ..core import limits
from ..core.errors import BadRequest
from ..core.text import decode_file
from ..transport.security.keys import FILE_BYTES_MAX, check_mode
from .api.requests import get_string, read_json_body
from .errors import Unauthorized, error_response, reject

log = logging.getLogger("lessor.web.access")

TOKEN_ENV_VAR: Final = "LESSOR_ACCESS_TOKEN"  # noqa: S105 - a variable name, not a secret

WARNING_INTERVAL_S: Final = 10.0

_TOKEN_SYNTAX: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""The bearer token syntax of RFC 6750."""


def validate_token(token: str) -> str:
    """Return `token` if it is a well-formed access token; otherwise raise BadRequest."""
    min_length, max_length = limits.WEB_TOKEN_CHARACTERS_MIN, limits.WEB_TOKEN_CHARACTERS_MAX
    if not min_length <= len(token) <= max_length or not _TOKEN_SYNTAX.fullmatch(token):
        # Do not echo the value: it may be a secret.
        raise BadRequest(
            f"the access token must be {min_length} to {max_length} characters long and contain only letters, digits, "
            "-._~+/ and trailing =; generate one with `openssl rand -hex 32`"
        )
    return token


def read_token(path: str | None) -> str | None:
    """Read the access token from `path`, or from the environment if `path` is None. Return None if there is no token.

    Raises:
        BadRequest: the file is unreadable or world-readable, or the token is malformed.
    """
    if path is None:
        token = os.environ.get(TOKEN_ENV_VAR)
        if token == "":  # probably expanded from an unset variable; do not silently disable authentication
            raise BadRequest(f"{TOKEN_ENV_VAR} is empty; unset it, or set it to the output of `openssl rand -hex 32`")
        return None if token is None else validate_token(token)
    try:
        with Path(path).open("rb") as file:
            check_mode(Path(path), os.fstat(file.fileno()).st_mode, "access token")
            token = decode_file(file.read(FILE_BYTES_MAX), "replace")
    except OSError as error:
        raise BadRequest(f"cannot read the access token {path}: {error.strerror}") from None
    return validate_token(token.strip())


def derive_login_code(token: str) -> str:
    """Return a code that logs one browser in, and does not reveal the token.

    A URL must not carry the token itself: browsers remember URLs, and a link that is clicked in a terminal becomes
    part of the browser's command line, which other users can read.
    """
    return _sign(token, "login code")[:32]


class Authenticator:
    """Verifies bearer tokens, and issues and verifies login cookies.

    A cookie holds its expiry time, signed with the token. Every `lessor web` process with the same token therefore
    accepts it, and changing the token invalidates all logins.
    """

    def __init__(self, token: str, clock: Callable[[], float] = time.time) -> None:
        self._token = validate_token(token)
        self._clock = clock
        self._is_login_code_used = False
        # Browsers share cookies across a host's ports, so services with different tokens need different cookie names.
        self._cookie_name = f"lessor-{_sign(token, 'name')[:8]}"
        self._failed_attempts = 0
        self._last_warning_at = -math.inf
        self.routes = [Route("/login", self.log_in, methods=["POST"]), Route("/logout", self.log_out, methods=["POST"])]

    def is_authenticated(self, headers: Headers) -> bool:
        """Return whether the headers carry the access token or a valid login cookie."""
        scheme, _, credentials = headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer" and _constant_time_equals(credentials.strip(), self._token):
            return True
        expiry, _, signature = cookie_parser(headers.get("cookie", "")).get(self._cookie_name, "").partition(".")
        if not _constant_time_equals(signature, self._sign_expiry(expiry)):
            return False
        return self._clock() < int(expiry)  # the signature guarantees that it is a number

    async def log_in(self, request: Request) -> Response:
        """Exchange the access token, or the unused login code, for a login cookie."""
        try:
            token = get_string(await read_json_body(request, "token"), "token").strip()
        except BadRequest as error:
            return error_response(error)
        if not self._is_login_code_used and _constant_time_equals(token, derive_login_code(self._token)):
            self._is_login_code_used = True
        elif not _constant_time_equals(token, self._token):
            return self.reject_token(request)
        expiry = str(int(self._clock()) + limits.WEB_LOGIN_S_MAX)
        response = JSONResponse({"logged_in": True})
        self._set_cookie(request, response, f"{expiry}.{self._sign_expiry(expiry)}")
        return response

    async def log_out(self, request: Request) -> Response:
        """Clear the login cookie and redirect to the overview page, which prompts for the token again."""
        response = RedirectResponse("./", 303)
        self._set_cookie(request, response, "", max_age=0)
        return response

    def reject_token(self, connection: HTTPConnection) -> Response:
        """Count a failed attempt, log a rate-limited warning, and return the 401 response."""
        self._failed_attempts += 1
        now = time.monotonic()
        if now - self._last_warning_at >= WARNING_INTERVAL_S:
            self._last_warning_at = now
            address = connection.client.host if connection.client else "unknown"
            log.warning(
                "invalid access token from %.100s; failed attempts since startup: %d", address, self._failed_attempts
            )
        return _unauthorized("invalid access token")

    def _set_cookie(self, request: Request, response: Response, value: str, max_age: int | None = None) -> None:
        response.set_cookie(
            self._cookie_name,
            value,
            max_age=max_age,
            path=None,  # browsers default to the login URL's directory, which includes any prefix a proxy stripped
            secure=request.url.scheme == "https" or request.headers.get("origin", "").startswith("https://"),
            httponly=True,
            samesite="strict",
        )

    def _sign_expiry(self, expiry: str) -> str:
        return _sign(self._token, f"login until {expiry}")


class AuthMiddleware:
    """Rejects unauthenticated HTTP requests and WebSocket handshakes with status 401."""

    def __init__(self, app: ASGIApp, authenticator: Authenticator) -> None:
        self._app = app
        self._authenticator = authenticator

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] in ("http", "websocket"):
            headers = Headers(scope=scope)
            if not self._authenticator.is_authenticated(headers):
                if "authorization" in headers:
                    response = self._authenticator.reject_token(HTTPConnection(scope))
                else:
                    response = _unauthorized("access token required; send the header `Authorization: Bearer TOKEN`")
                await reject(response, scope, receive, send)
                return
        await self._app(scope, receive, send)


def _sign(token: str, message: str) -> str:
    return hmac.new(token.encode(), f"lessor web: {message}".encode(), hashlib.sha256).hexdigest()


def _unauthorized(message: str) -> Response:
    return error_response(Unauthorized(message), {"WWW-Authenticate": "Bearer"})


def _constant_time_equals(actual: str, expected: str) -> bool:
    return hmac.compare_digest(actual.encode(errors="surrogatepass"), expected.encode())
