"""Error responses in JSON, and the log of the exceptions behind status 500."""

import logging
from collections.abc import Mapping

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ..core.errors import LessorError

log = logging.getLogger("lessor.web.errors")


def error_response(
    text: str, status: int, *, indefinite: bool = False, headers: Mapping[str, str] | None = None
) -> Response:
    """Return an error; `indefinite`: the request may have taken effect, or may still do so."""
    return JSONResponse({"error": text, "indefinite": indefinite}, status, headers)


async def routing_error(_: Request, error: Exception) -> Response:
    """Report an unknown path or method in the format of all other errors."""
    assert isinstance(error, HTTPException), "it is registered for these"
    return error_response(error.detail, error.status_code, headers=error.headers)


class ErrorLog:
    """Middleware that logs every exception that no route has handled, and responds with 500."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = False

        async def send_and_note(message: Message) -> None:
            nonlocal started
            started = True
            await send(message)

        try:
            await self._app(scope, receive, send_and_note)
        except ClientDisconnect:
            pass  # nothing has failed, and nobody reads a response
        except Exception as error:
            log.exception("%s %.200r failed", scope.get("method", scope["type"]), scope.get("path", ""))
            if started or scope["type"] != "http":
                raise
            if isinstance(error, LessorError):
                response = error_response(str(error), 500, indefinite=error.indefinite)
            else:
                response = error_response("internal error; see the log of `lessor web`", 500, indefinite=True)
            await response(scope, receive, send)
