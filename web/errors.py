"""The errors of the HTTP API: their codes, statuses and bodies. Also logs unhandled exceptions."""

import logging
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocket

from ..client import errors
from ..client.errors import ClusterTooOld
from ..core.errors import BadRequest, LessorError

log = logging.getLogger("lessor.web.errors")


class BodyTooLarge(BadRequest):
    """The request body exceeds the size limit."""


class Unauthorized(LessorError):
    """The access token is missing or wrong."""


class ForeignOrigin(LessorError):
    """The request may have been forged by another website."""


class NotFound(LessorError):
    """The requested route, session or claim does not exist."""


class WrongMethod(LessorError):
    """The route does not support the request's method."""


class KeyReused(errors.Refused):
    def __init__(self) -> None:
        super().__init__("this Idempotency-Key was already used for a different request; use a new key")


class LeaseEnded(errors.NotHeldError):
    """A lease is not held. `cause` is a code from `causes` and `why` is its text. Both are None if unknown."""

    def __init__(self, text: str, cause: str | None = None, why: str | None = None) -> None:
        super().__init__(f"{text}: {why}" if why else text)
        self.cause = cause
        self.why = why


class GrantEnded(LeaseEnded):
    """The lease granted for an idempotency key is no longer held."""


class StillWaiting(errors.AcquireTimeout):
    """The wait has timed out, but its claim stays in the queue for a retry."""


class Stopping(LessorError):
    """The server is shutting down."""

    def __init__(self, *, indefinite: bool) -> None:
        super().__init__("`lessor web` is stopping; send the request again, to another instance if there is one")
        self.indefinite = indefinite


class ErrorKind(NamedTuple):
    code: str
    status: int
    meaning: str


ERROR_KINDS: Final[dict[type[Exception], ErrorKind]] = {
    BadRequest: ErrorKind("bad_request", 400, "The request is invalid, or has unknown or contradictory fields"),
    Unauthorized: ErrorKind("unauthorized", 401, "The access token is missing or wrong"),
    errors.NotAllowed: ErrorKind("not_allowed", 403, "The server's key lacks a right"),
    errors.KeyRefused: ErrorKind("key_refused", 403, "The nodes reject the server's key"),
    ForeignOrigin: ErrorKind("foreign_origin", 403, "The `Origin` or `Host` is not allowed"),
    errors.NotHeldError: ErrorKind("not_held", 404, "The lease has ended, never existed, or is hidden from the key"),
    NotFound: ErrorKind("not_found", 404, "The route, session or claim does not exist"),
    WrongMethod: ErrorKind("wrong_method", 405, "The route does not support the method"),
    errors.AcquireTimeout: ErrorKind("busy", 409, "The lease was not granted in time"),
    errors.NoSuchNamespace: ErrorKind("no_such_namespace", 409, "The namespace has not been created"),
    errors.NoSuchSemaphore: ErrorKind("no_such_semaphore", 409, "The semaphore has not been created"),
    errors.LimitDiffers: ErrorKind("limit_differs", 409, "The semaphore has another limit"),
    errors.Refused: ErrorKind("refused", 409, "The cluster refused the request for another reason"),
    GrantEnded: ErrorKind("grant_ended", 410, "The lease for this `Idempotency-Key` has ended"),
    BodyTooLarge: ErrorKind("body_too_large", 413, "The body is too large"),
    KeyReused: ErrorKind("idempotency_key_reused", 422, "The `Idempotency-Key` belongs to a different request"),
    Exception: ErrorKind("internal", 500, "The server failed; see its log"),
    ClusterTooOld: ErrorKind("cluster_too_old", 501, "The nodes are too old for this route"),
    errors.ServiceBusy: ErrorKind("limit_reached", 503, "A limit or quota has been reached"),
    Stopping: ErrorKind("stopping", 503, "The server is stopping; send the request again"),
    errors.Unavailable: ErrorKind("unavailable", 504, "The nodes did not respond in time"),
}
"""An error has the kind of its nearest base class. Codes and statuses are part of the API, so they must not change."""


def classify(error: Exception) -> ErrorKind:
    if type(error) is errors.AcquireTimeout and error.indefinite:  # the nodes did not confirm the withdrawal
        return ERROR_KINDS[errors.Unavailable]
    if isinstance(error, errors.LeaseLost):
        return ERROR_KINDS[errors.NotHeldError]
    return next(ERROR_KINDS[base] for base in type(error).__mro__ if base in ERROR_KINDS)


def error_body(error: Exception) -> dict[str, Any]:
    """Serialize an error. `indefinite` means that the request may have taken effect, or still may."""
    code = classify(error).code
    if not isinstance(error, LessorError):  # its text may reveal anything
        return {"error": "internal error; see the `lessor web` log", "code": code, "indefinite": True}
    body = {"error": str(error), "code": code, "indefinite": error.indefinite}
    return body | {"cause": error.cause, "why": error.why} if isinstance(error, LeaseEnded) else body


def error_response(error: Exception, headers: Mapping[str, str] | None = None) -> Response:
    return JSONResponse(error_body(error), classify(error).status, headers)


async def reject(response: Response, scope: Scope, receive: Receive, send: Send) -> None:
    """Reject an HTTP request or a WebSocket handshake with `response`."""
    if scope["type"] == "http":
        await response(scope, receive, send)
    else:
        await reject_websocket(WebSocket(scope, receive, send), response)


async def reject_websocket(websocket: WebSocket, response: Response) -> None:
    """Reject a handshake with `response`, or with a plain 403 if the server does not support denial responses."""
    if "websocket.http.response" in websocket.scope.get("extensions", {}):
        await websocket.send_denial_response(response)
    else:
        await websocket.close()


async def handle_routing_error(_: Request, error: Exception) -> Response:
    """Report an unknown path or method in the same JSON format as other errors."""
    assert isinstance(error, HTTPException), "only registered for HTTPException"
    return error_response((WrongMethod if error.status_code == 405 else NotFound)(error.detail), error.headers)


class ErrorLoggingMiddleware:
    """Logs unhandled exceptions and responds with status 500."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response_started = False

        async def send_wrapper(message: Message) -> None:
            nonlocal response_started
            response_started = True
            await send(message)

        try:
            await self._app(scope, receive, send_wrapper)
        except ClientDisconnect:
            pass  # not a server error, and there is no client left to respond to
        except Exception as error:
            log.exception("%s %.200r failed", scope.get("method", scope["type"]), scope.get("path", ""))
            if response_started or scope["type"] != "http":
                raise
            await error_response(error)(scope, receive, send)
