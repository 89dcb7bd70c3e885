"""Fencing over HTTP: a token header, and WSGI and ASGI middleware that rejects requests with a stale token."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote, unquote

from ..core import limits
from ..core.errors import BadRequest, LessorError
from .gate import TOKEN_MAX, Gate, HasToken, StaleToken, TokenGate, resource_of

TOKEN_HEADER: Final = "X-Lessor-Token"  # noqa: S105 - a header name, not a secret
SCOPE_KEY: Final = "lessor.token"
"""The key in the WSGI environ or ASGI scope under which handlers find the `Presented` token."""

_SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE"})  # RFC 9110, 9.2.1: read-only methods
# The header looks like a structured field (RFC 9651) but is not one: a token can exceed the 15 digits of its integers.
# Names can contain any Unicode character, so they are percent-encoded.
_STRING: Final = r'"((?:[A-Za-z0-9_.~/:@!$&\'()*+,=-]|%[0-9A-Fa-f]{2})+)"'
_HEADER: Final = re.compile(rf"([1-9][0-9]{{0,18}}); ?namespace={_STRING}; ?name={_STRING}")
_HEADER_BYTES_MAX: Final = 64 + 3 * (limits.NAMESPACE_BYTES_MAX + limits.NAME_BYTES_MAX)

LeaseResolver = Callable[[str, str], tuple[str, str] | None]
"""Maps a request's method and path to the (namespace, name) of the lease that protects it, or None if unprotected."""


@dataclass(frozen=True, slots=True)
class Presented:
    """A fencing token presented by a client, with the namespace and name of its lease."""

    namespace: str
    name: str
    token: int


def token_headers(lease: HasToken) -> dict[str, str]:
    """Return the headers to send with every request that the lease protects.

    >>> token_headers(Presented("default", "reports/nightly", 7))
    {'X-Lessor-Token': '7; namespace="default"; name="reports/nightly"'}
    """
    namespace, name = quote(lease.namespace, safe="/"), quote(lease.name, safe="/")
    return {TOKEN_HEADER: f'{lease.token}; namespace="{namespace}"; name="{name}"'}


def parse_token(value: str) -> Presented:
    """Parse the value of the token header. Raise `BadRequest` if it is invalid.

    To read `X-Lessor-Token` in another language, take the digits before the first semicolon as a 64-bit integer. The
    namespace and the name are percent-encoded. The header looks like a structured field (RFC 9651), but do not use a
    parser for those: that standard limits integers to 15 digits, and a token can be longer.

    >>> parse_token('7; namespace="default"; name="reports/nightly"')
    Presented(namespace='default', name='reports/nightly', token=7)
    """
    match = _HEADER.fullmatch(value) if len(value) <= _HEADER_BYTES_MAX else None
    if match is None:
        raise BadRequest(f'{TOKEN_HEADER} must look like 7; namespace="default"; name="nightly-report"')
    try:
        namespace, name = unquote(match[2], errors="strict"), unquote(match[3], errors="strict")
    except UnicodeDecodeError:
        raise BadRequest(f"names in {TOKEN_HEADER} must be percent-encoded UTF-8") from None
    token = int(match[1])
    if token > TOKEN_MAX:
        raise BadRequest(f"token must be an integer between 1 and {TOKEN_MAX}, got {token}")
    for label, text, max_bytes in (
        ("namespace", namespace, limits.NAMESPACE_BYTES_MAX),
        ("name", name, limits.NAME_BYTES_MAX),
    ):
        if len(text.encode()) > max_bytes:
            raise BadRequest(f"{label} must be at most {max_bytes} bytes, got {len(text.encode())}")
    return Presented(namespace, name, token)


@dataclass(frozen=True, slots=True)
class ErrorResponse:
    """The JSON response to a rejected request."""

    status: HTTPStatus
    body: bytes

    @property
    def headers(self) -> list[tuple[str, str]]:
        return [("Content-Type", "application/json"), ("Content-Length", str(len(self.body)))]


class _RequestChecker:
    """The logic shared by the WSGI and ASGI middleware."""

    def __init__(self, gate: Gate, lease_of: LeaseResolver | None, *, required: bool) -> None:
        self._gate = gate
        self._lease_of = lease_of
        self._required = required

    def extract_token(self, method: str, path: str, header_values: list[str]) -> Presented | ErrorResponse | None:
        """Return the token to check, an error response, or None if the request needs no check."""
        lease = None
        if self._lease_of is not None:
            lease = self._lease_of(method, path)
            if lease is None:
                return None
        if not header_values:
            if lease is None and (method in _SAFE_METHODS or not self._required):
                return None
            return _error_response(HTTPStatus.PRECONDITION_REQUIRED, "token_required", f"{TOKEN_HEADER} is required")
        if len(header_values) > 1:
            detail = f"expected one {TOKEN_HEADER} header, got {len(header_values)}"
            return _error_response(HTTPStatus.BAD_REQUEST, "bad_token", detail)
        try:
            presented = parse_token(header_values[0])
        except BadRequest as error:
            return _error_response(HTTPStatus.BAD_REQUEST, "bad_token", str(error))
        if lease is not None and lease != (presented.namespace, presented.name):
            return _error_response(HTTPStatus.BAD_REQUEST, "wrong_lease", "this resource is protected by another lease")
        return presented

    def admit(self, presented: Presented) -> ErrorResponse | None:
        """Return an error response unless the gate accepts the token. May block on a disk or database."""
        try:
            self._gate.admit(resource_of(presented), presented.token)
        except StaleToken as error:
            # Use 412, because a stale token is a failed precondition. A 409 would invite the client to resolve the
            # conflict and resubmit, which some clients do automatically.
            tokens = {"token": error.token, "newest": error.newest}
            lease = {"namespace": presented.namespace, "name": presented.name}
            return _error_response(HTTPStatus.PRECONDITION_FAILED, "stale_token", str(error), **lease, **tokens)
        except LessorError as error:  # fail closed
            return _error_response(HTTPStatus.SERVICE_UNAVAILABLE, "guard_unavailable", str(error))
        return None


class FencingMiddleware:
    """WSGI middleware that rejects requests with a stale fencing token.

    A token is required if the method is unsafe or `lease_of` returns a lease. Rejected requests get a JSON body,
    whose `error` is one of:

    - `stale_token` (412), along with `token` and `newest`.
    - `token_required` (428): the token is missing.
    - `bad_token` or `wrong_lease` (400): the header is malformed, or names another lease.
    - `guard_unavailable` (503): the gate could not check the token.

    Any other error from the gate, such as a missing database, propagates and fails the request.
    """

    def __init__(
        self, app: Callable[..., Any], gate: Gate, *, lease_of: LeaseResolver | None = None, required: bool = True
    ) -> None:
        """Wrap `app`.

        Args:
            app: the WSGI application.
            gate: the `TokenGate`, `FileGate` or `SqlGate` that tracks the tokens.
            lease_of: returns the lease that protects a request. If None, the lease named in the client's header is
                trusted, which stops a client with a stale token but not one that names a different lease.
            required: whether unsafe methods require a token. Ignored if `lease_of` is set.
        """
        self._app = app
        self._checker = _RequestChecker(gate, lease_of, required=required)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        value = environ.get("HTTP_X_LESSOR_TOKEN")
        path = environ.get("SCRIPT_NAME", "") + environ.get("PATH_INFO", "")
        path = path.encode("latin-1").decode("utf-8", "replace")  # PEP 3333 passes UTF-8 as Latin-1
        result = self._checker.extract_token(environ["REQUEST_METHOD"], path, [] if value is None else [value])
        if isinstance(result, Presented):
            environ[SCOPE_KEY] = result
            result = self._checker.admit(result)
        if result is None:
            response: Iterable[bytes] = self._app(environ, start_response)
            return response
        start_response(f"{result.status.value} {result.status.phrase}", result.headers)
        return [result.body]


Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]


class AsyncFencingMiddleware:
    """ASGI middleware that rejects requests with a stale fencing token. See `FencingMiddleware` for details.

    Gates that may block on I/O run in a thread to keep the event loop responsive. WebSockets are not checked, because
    checking the handshake would not protect the messages that follow it.
    """

    def __init__(
        self,
        app: Callable[[Any, Any, Any], Awaitable[Any]],
        gate: Gate,
        *,
        lease_of: LeaseResolver | None = None,
        required: bool = True,
    ) -> None:
        self._app = app
        self._checker = _RequestChecker(gate, lease_of, required=required)
        self._gate_is_in_memory = isinstance(gate, TokenGate)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        key = TOKEN_HEADER.lower().encode()
        values = [value.decode("latin-1") for name, value in scope["headers"] if name.lower() == key]
        result = self._checker.extract_token(scope["method"], scope["path"], values)
        if isinstance(result, Presented):
            scope = {**scope, SCOPE_KEY: result}
            result = (
                self._checker.admit(result)
                if self._gate_is_in_memory
                else await asyncio.to_thread(self._checker.admit, result)
            )
        if result is None:
            await self._app(scope, receive, send)
            return
        headers = [(name.lower().encode(), value.encode()) for name, value in result.headers]
        await send({"type": "http.response.start", "status": result.status.value, "headers": headers})
        await send({"type": "http.response.body", "body": result.body})


def _error_response(status: HTTPStatus, error: str, detail: str, **extra: str | int) -> ErrorResponse:
    return ErrorResponse(status, json.dumps({"error": error, "detail": detail, **extra}).encode() + b"\n")
