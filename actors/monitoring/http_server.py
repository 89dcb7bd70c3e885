"""A small HTTP server for monitoring, in a thread of its own. It serves a few pages to GET and HEAD, and nothing else.

Whatever its clients do, they cost a bounded number of connections, each for a bounded time, and no role waits for them.
"""

import asyncio
import logging
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Final, NamedTuple, Self

from ...transport.ports import url_of

CONNECTIONS_MAX: Final = 32
"""Beyond these, the oldest connection is closed for a new one: a check of the node's health must always get through."""

ANSWER_WITHIN_S: Final = 10.0
"""The time for a whole exchange, from the connection to the last byte. Prometheus gives up after ten seconds, too."""

REQUEST_BYTES_MAX: Final = 16_384
"""The first line and the headers. Browsers and proxies send less than half of this."""

TEXT: Final = "text/plain; charset=utf-8"
METHODS: Final = ("GET", "HEAD")

log = logging.getLogger("lessor.actors.http_port")


class Page(NamedTuple):
    """What is served at a path."""

    body: bytes
    status: HTTPStatus = HTTPStatus.OK
    kind: str = TEXT


class HttpPort:
    """Serves pages until `close`."""

    def __init__(self, listener: socket.socket, pages: Mapping[str, Callable[[], Page]]) -> None:
        """Take over a socket that listens. `pages` maps each path to what makes its page."""
        self.url = url_of(listener)
        self._listener = listener
        self._pages = pages
        self._exchanges: dict[asyncio.Task[None], asyncio.StreamWriter] = {}  # the oldest first
        self._loop = asyncio.new_event_loop()
        self._closing = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="lessor-http", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop serving, whatever is under way. May be called twice."""
        with suppress(RuntimeError):  # it has ended
            self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()

    def __enter__(self) -> Self:
        """Return the server itself."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop serving."""
        self.close()

    # --- in the server's thread --------------------------------------------------------------------------------------

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._begin, sock=self._listener, limit=REQUEST_BYTES_MAX)
        await self._closing.wait()
        self._loop.remove_reader(self._listener)
        if beginning := asyncio.all_tasks() - {asyncio.current_task(), *self._exchanges}:
            await asyncio.wait(beginning)  # Python 3.13 would leave them open if the server closed before they began
        server.close()

    def _begin(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._closing.is_set():
            writer.transport.abort()
            return
        if len(self._exchanges) >= CONNECTIONS_MAX:
            oldest = next(iter(self._exchanges))
            oldest.cancel()
            self._end(oldest)
        exchange = self._loop.create_task(self._exchange(reader, writer))
        self._exchanges[exchange] = writer
        exchange.add_done_callback(self._end)  # also if it is cancelled before its first step

    def _end(self, exchange: asyncio.Task[None]) -> None:
        if (writer := self._exchanges.pop(exchange, None)) is not None:
            writer.transport.abort()

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one request, and close the connection."""
        try:
            async with asyncio.timeout(ANSWER_WITHIN_S):
                try:
                    head = await reader.readuntil(b"\r\n\r\n")
                except asyncio.LimitOverrunError:
                    head = b""
                writer.write(self._answer(head))
                writer.close()
                await writer.wait_closed()
        except (OSError, EOFError, TimeoutError) as error:  # the client went away, or is too slow
            log.debug("an HTTP request was not answered: %r", error)

    def _answer(self, head: bytes) -> bytes:
        method, page = self._page_for(head)
        lines = [
            f"HTTP/1.1 {page.status.value} {page.status.phrase}",
            f"Content-Type: {page.kind}",
            f"Content-Length: {len(page.body)}",
            "Cache-Control: no-store",
            "Connection: close",
        ]
        if page.status == HTTPStatus.METHOD_NOT_ALLOWED:
            lines.append(f"Allow: {', '.join(METHODS)}")
        return "\r\n".join([*lines, "", ""]).encode() + (b"" if method == "HEAD" else page.body)

    def _page_for(self, head: bytes) -> tuple[str, Page]:
        match head.partition(b"\r\n")[0].decode("latin-1").split(" "):
            case [method, target, version] if version.startswith("HTTP/1."):
                pass
            case _:
                return "", Page(b"this is not an HTTP request, or its headers are too long\n", HTTPStatus.BAD_REQUEST)
        if method not in METHODS:
            return method, Page(b"only GET and HEAD are answered here\n", HTTPStatus.METHOD_NOT_ALLOWED)
        make = self._pages.get(target.partition("?")[0])
        if make is None:
            return method, Page(f"the pages here are {', '.join(self._pages)}\n".encode(), HTTPStatus.NOT_FOUND)
        try:
            return method, make()
        except Exception:
            log.exception("cannot make the page %s", target)
            return method, Page(b"this page failed; the node's log says why\n", HTTPStatus.INTERNAL_SERVER_ERROR)
