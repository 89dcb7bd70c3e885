"""A minimal HTTP server for monitoring. It runs on its own thread and serves a fixed set of pages via GET and HEAD.

The number of connections and the duration of each are bounded, and no role ever waits for an HTTP client.
"""

import asyncio
import logging
import socket
import threading
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Final, Self

from ...platforms.internal_threads import mark_internal_thread
from ...platforms.posix import register_at_fork
from ...transport.ports import format_listener_url
from .page import Page

CONNECTIONS_MAX: Final = 32
"""At this limit, a new connection evicts the oldest one, so that a health check always gets through."""

REQUEST_TIMEOUT_S: Final = 10.0
"""The time allowed from accepting a connection to sending the last byte. It matches Prometheus's scrape timeout."""

REQUEST_BYTES_MAX: Final = 16_384
"""The maximum combined size of the request line and headers. Browsers and proxies send less than half of this."""

METHODS: Final = ("GET", "HEAD")

log = logging.getLogger("lessor.actors.http_port")


class MonitoringServer:
    """Serves pages until it is closed."""

    def __init__(self, listener: socket.socket, pages: Mapping[str, Callable[[], Page]]) -> None:
        """Take ownership of a listening socket. `pages` maps each path to the function that renders it."""
        self.url = format_listener_url(listener)
        self._listener = listener
        _listeners.add(listener)
        self._pages = pages
        self._handlers: dict[asyncio.Task[None], asyncio.StreamWriter] = {}  # oldest first
        self._loop = asyncio.SelectorEventLoop()  # regardless of the event loop policy of a host application
        self._closing = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="lessor-http", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop serving and abort any requests in progress. Idempotent."""
        with suppress(RuntimeError):  # the loop is already closed
            self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # --- on the server's thread --------------------------------------------------------------------------------------

    def _run(self) -> None:
        mark_internal_thread()
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._on_connect, sock=self._listener, limit=REQUEST_BYTES_MAX)
        await self._closing.wait()
        self._loop.remove_reader(self._listener)
        if accepting := asyncio.all_tasks() - {asyncio.current_task(), *self._handlers}:
            await asyncio.wait(accepting)  # asyncio may leak these connections if the server closes first
        server.close()

    def _on_connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._closing.is_set():
            writer.transport.abort()
            return
        if len(self._handlers) >= CONNECTIONS_MAX:
            oldest = next(iter(self._handlers))
            oldest.cancel()
            self._close_connection(oldest)
        task = self._loop.create_task(self._handle(reader, writer))
        self._handlers[task] = writer
        task.add_done_callback(self._close_connection)  # runs even if the task is cancelled before it starts

    def _close_connection(self, task: asyncio.Task[None]) -> None:
        if (writer := self._handlers.pop(task, None)) is not None:
            writer.transport.abort()

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request and close the connection."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                try:
                    head = await reader.readuntil(b"\r\n\r\n")
                except asyncio.LimitOverrunError:
                    head = b""
                writer.write(self._build_response(head))
                writer.close()
                await writer.wait_closed()
        except (OSError, EOFError, TimeoutError) as error:  # the client disconnected or is too slow
            log.debug("failed to serve an HTTP request: %r", error)

    def _build_response(self, head: bytes) -> bytes:
        method, page = self._route(head)
        lines = [
            f"HTTP/1.1 {page.status.value} {page.status.phrase}",
            f"Content-Type: {page.content_type}",
            f"Content-Length: {len(page.body)}",
            "Cache-Control: no-store",
            "Connection: close",
        ]
        if page.status == HTTPStatus.METHOD_NOT_ALLOWED:
            lines.append(f"Allow: {', '.join(METHODS)}")
        return "\r\n".join([*lines, "", ""]).encode() + (b"" if method == "HEAD" else page.body)

    def _route(self, head: bytes) -> tuple[str, Page]:
        match head.partition(b"\r\n")[0].decode("latin-1").split(" "):
            case [method, target, version] if version.startswith("HTTP/1."):
                pass
            case _:
                return "", Page(b"malformed HTTP request, or headers too long\n", HTTPStatus.BAD_REQUEST)
        if method not in METHODS:
            return method, Page(b"only GET and HEAD are supported\n", HTTPStatus.METHOD_NOT_ALLOWED)
        render = self._pages.get(target.partition("?")[0])
        if render is None:
            return method, Page(f"available pages: {', '.join(self._pages)}\n".encode(), HTTPStatus.NOT_FOUND)
        try:
            return method, render()
        except Exception:
            log.exception("failed to render %s", target)
            return method, Page(b"internal error; see the node's log\n", HTTPStatus.INTERNAL_SERVER_ERROR)


_listeners: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    """Close inherited listeners, which would otherwise keep their ports bound until the child exits."""
    for listener in list(_listeners):
        listener.close()


register_at_fork(after_in_child=_after_fork_in_child)
