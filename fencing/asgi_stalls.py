"""Ends an ASGI request whose client has frozen and been overtaken.

ASGI servers wait for a frozen upload or download for ever, and all newer tokens would get 503 for as long.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from ..core import limits
from .gate import StaleToken

Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]


class StallWatch:
    """Wraps `receive` and `send`, so that they raise `StaleToken` if they stall while the token is stale.

    An `http.disconnect` event would not do: an application could take it for the end of the body, and save a part.
    """

    def __init__(self, receive: Receive, send: Send, check_token: Callable[[], Awaitable[None]]) -> None:
        self._receive = receive
        self._send = send
        self._check_token = check_token
        self._is_uploading = True
        self._has_responded = False
        self._pending: set[asyncio.Timeout] = set()
        self._stale: StaleToken | None = None
        self._task: asyncio.Task[None] | None = None

    async def run(self, app: Callable[[Any, Any, Any], Awaitable[Any]], scope: Any) -> StaleToken | None:
        """Run `app`. If it was interrupted before its response began, return the error to respond with."""
        # Most requests end before the timer fires, and so never pay for a task.
        timer = asyncio.get_running_loop().call_later(limits.FENCE_STALL_MS / 1000, self._start_watching)
        try:
            await app(scope, self.receive, self.send)
        except (StaleToken, ExceptionGroup) as error:  # `except*` would wrap what it re-raises in a group
            has_others = isinstance(error, ExceptionGroup) and error.split(StaleToken)[1] is not None
            if self._stale is None or self._has_responded or has_others:
                raise
        finally:
            timer.cancel()
            if self._task is not None:
                self._task.cancel()
        return None if self._has_responded else self._stale

    async def receive(self) -> Any:
        if not self._is_uploading:  # the application only listens for a disconnect, while it does something else
            return await self._receive()
        event = await self._call(self._receive)
        self._is_uploading = event.get("more_body", False)
        return event

    async def send(self, event: Any) -> None:
        if self._stale is None or self._has_responded:  # otherwise, this is the framework's page for our exception
            self._has_responded = True
            await self._call(self._send, event)

    async def _call(self, function: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        result, timeout = None, asyncio.timeout(None)
        if self._stale is None:
            try:
                async with timeout:
                    self._pending.add(timeout)
                    try:
                        result = await function(*args)
                    finally:
                        self._pending.discard(timeout)
            except TimeoutError:
                if not timeout.expired():
                    raise
        if self._stale is not None:  # even if the call has just succeeded, since the client is going to get 412
            raise self._stale
        return result

    def _start_watching(self) -> None:
        self._task = asyncio.create_task(self._watch())

    async def _watch(self) -> None:
        while self._stale is None:
            earlier = set(self._pending)
            await asyncio.sleep(limits.FENCE_STALL_MS / 1000)
            if earlier & self._pending and (stale := await self._find_stale()) and earlier & self._pending:
                self._stale = stale
        for timeout in self._pending:
            timeout.reschedule(0)

    async def _find_stale(self) -> StaleToken | None:
        with suppress(Exception):  # a gate that is unavailable is asked again, and has its own driver's errors
            try:
                await self._check_token()
            except StaleToken as error:
                return error
        return None
