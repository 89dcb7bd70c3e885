"""Events as server-sent events: what browsers read with `EventSource`, and curl line by line."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import ContentStream, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from ...client.aio.watch import Watch
from ...client.errors import ClientClosed, ServiceBusy
from ...client.sansio.watch import Missed
from ...core import limits
from ..clients import Clients
from .requests import parameter_of, place_of, whole_of
from .views import event_json, missed_json

SILENCE_S: Final = 15
"""After so long without an event a comment is sent, so that proxies keep the connection."""

HEADERS: Final = {"Cache-Control": "no-store, no-transform", "X-Accel-Buffering": "no"}
"""They keep proxies from holding events back: some to compress them, nginx to fill its buffer."""


class Streams:
    """Everybody who reads events now."""

    def __init__(self, clients: Clients) -> None:
        """Start with nobody."""
        self._clients = clients
        self._watches: set[Watch] = set()
        self._stopped = False

    async def events(self, request: Request) -> Response:
        """Answer with what happens from now on, or has happened since a revision.

        All that can fail is tried before the status is sent.

        Raises:
            BadRequest: a parameter is wrong.
            ServiceBusy: too many read already.
            Unavailable: the nodes do not respond.
        """
        namespace, path = place_of(request)
        since = _since(request)
        everywhere = path is None and "namespace" not in request.query_params
        name = None if everywhere else path or ()
        below = not everywhere and (path is None or "below" in request.query_params)
        async with AsyncExitStack() as cleanup:
            client = await cleanup.enter_async_context(self._clients.use(namespace))
            watch = client.watch(name, below=below, since=since)
            cleanup.push_async_callback(watch.close)
            if len(self._watches) >= limits.WEB_STREAMS_MAX:
                raise ServiceBusy(f"{len(self._watches)} clients read events here, and no more may; read from a node")
            self._watches.add(watch)
            cleanup.callback(self._watches.discard, watch)
            await cleanup.enter_async_context(watch)
            if since is not None:  # then entering the watch has sent no request
                await client.revision()
            chunks = () if request.method == "HEAD" else self._follow(watch)
            return _EventStream(chunks, cleanup.pop_all())

    async def stop(self) -> None:
        """End all of them, and whoever comes from now on."""
        self._stopped = True
        for watch in list(self._watches):
            await watch.close()

    async def _follow(self, watch: Watch) -> AsyncIterator[str]:
        yield _position("watching", watch)
        while not self._stopped:
            try:
                event = await watch.next(timeout=SILENCE_S)
            except ClientClosed:
                return  # the client has failed; the reader resumes with its replacement
            if watch.closed:
                return
            if event is None:
                yield _position("nothing new", watch)
            elif isinstance(event, Missed):
                yield _event("missed", event.last, missed_json(event))
            else:
                yield _event("event", event.revision, event_json(event))


class _EventStream(StreamingResponse):
    """A response that closes its watch however it ends. A generator cannot: it may never be started or resumed."""

    def __init__(self, chunks: ContentStream, cleanup: AsyncExitStack) -> None:
        super().__init__(chunks, headers=HEADERS, media_type="text/event-stream")
        self._cleanup = cleanup

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._cleanup:
            await super().__call__(scope, receive, send)


def _since(request: Request) -> int | None:
    """Return the revision to resume after. A browser reconnects to the same address, so its header comes first."""
    if last := request.headers.get("last-event-id"):
        return whole_of(last, "a revision")
    return whole_of(parameter_of(request, "since", ""), "a revision") if "since" in request.query_params else None


def _position(comment: str, watch: Watch) -> str:
    """Return an ID without data: readers see no event, but resume from there if the connection breaks."""
    return f": {comment}\nid: {watch.revision}\n\n"


def _event(kind: str, revision: int, data: dict[str, Any]) -> str:
    return f"event: {kind}\nid: {revision}\ndata: {json.dumps(data)}\n\n"
