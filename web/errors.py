"""Builds error responses and logs unhandled exceptions."""

import logging
from collections.abc import Mapping

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocket

from ..core.errors import LessorError

log = logging.getLogger("lessor.web.errors")


def error_response(
    message: str, status: int, *, indefinite: bool = False, headers: Mapping[str, str] | None = None
) -> Response:
    """Build a JSON error response. `indefinite` means that the request may have taken effect, or still may."""
    return JSONResponse({"error": message, "indefinite": indefinite}, status, headers)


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
    return error_response(error.detail, error.status_code, headers=error.headers)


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
            if isinstance(error, LessorError):
                response = error_response(str(error), 500, indefinite=error.indefinite)
            else:
                response = error_response("internal error; see the `lessor web` log", 500, indefinite=True)
            await response(scope, receive, send)
