"""Streams lease events as server-sent events, for `EventSource` in browsers and line-based tools such as curl."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import ContentStream, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from ...client.aio.watch import Watch
from ...client.errors import LessorError, ServiceBusy
from ...client.sansio.watch import Missed, WatchEvent
from ...core import limits
from ...core.bookkeeping import Listing
from ...core.wire.events import Event
from ..clients import ClientPool
from ..errors import classify, error_body
from .requests import get_query_flag, get_query_param, list_name_warnings, parse_target, parse_uint
from .views import serialize_event, serialize_missed

KEEPALIVE_INTERVAL_S: Final = 15
"""How long a stream may be idle before a checkpoint is sent to keep proxies from closing the connection."""

HEADERS: Final = {"Cache-Control": "no-store, no-transform", "X-Accel-Buffering": "no"}
"""Disable compression and buffering in proxies such as nginx, since both delay events."""


class EventStreams:
    """Tracks the open event streams."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._watches: set[Watch] = set()
        self._stopped = False

    async def subscribe(self, request: Request) -> Response:
        """Open an event stream. A reconnect that may succeed later gets its error as an event.

        A browser's `EventSource` gives up on any status but 200, and tries again only if a stream ends.
        """
        try:
            return await self._open(request)
        except LessorError as error:
            if not _should_reconnect(request, error):
                raise
            revision = _parse_since(request) or 0
            text = f"id: {revision}\n{_format_error(error, revision)}"  # an event without an ID may clear the last one
            return Response(text, headers=HEADERS, media_type="text/event-stream")

    async def _open(self, request: Request) -> Response:
        """Open an event stream, starting now or after a given revision.

        Everything that can fail happens before the response starts, so that errors get the right status code.

        Raises:
            BadRequest: a parameter is invalid.
            NotAllowed: the key may see nothing of what is asked for.
            ServiceBusy: too many streams are open.
            Unavailable: the nodes do not respond.
        """
        namespace, path = parse_target(request, self._clients.namespace)
        since = _parse_since(request)
        all_namespaces = path is None and "namespace" not in request.query_params
        name = None if all_namespaces else path or ()
        below = (get_query_flag(request, "below") or path is None) and not all_namespaces
        async with AsyncExitStack() as cleanup:
            client = await cleanup.enter_async_context(self._clients.borrow(namespace))
            watch = client.watch(name, below=below, since=since)
            cleanup.push_async_callback(watch.close)
            if len(self._watches) >= limits.WEB_STREAMS_MAX:
                raise ServiceBusy(f"too many event streams (limit {limits.WEB_STREAMS_MAX}); watch a node directly")
            self._watches.add(watch)
            cleanup.callback(self._watches.discard, watch)
            await cleanup.enter_async_context(watch)
            if since is not None:  # opening the watch sent no request, so check that it can read
                await watch._refresh()  # noqa: SLF001 - not part of the public API
            warnings = list_name_warnings(request.query_params.get("name", ""))
            listing = None if all_namespaces else Listing(path or ())  # the whole feed stays complete
            chunks = () if request.method == "HEAD" else self._stream(watch, warnings, listing)
            return _EventStreamResponse(chunks, cleanup.pop_all())

    async def stop(self) -> None:
        """Close all streams. Any stream opened later ends immediately."""
        self._stopped = True
        for watch in list(self._watches):
            await watch.close()

    async def _stream(self, watch: Watch, warnings: list[str], listing: Listing | None) -> AsyncIterator[str]:
        yield _format_checkpoint("watching", watch)
        for warning in warnings:
            yield f": warning: {warning}\n\n"
        while not self._stopped:
            try:
                event = await _read_event(watch, listing)
            except LessorError as error:
                yield _format_error(error, watch.revision)
                return  # the subscriber reconnects, and resumes after the last ID
            if watch.closed:
                return
            if event is None:
                yield _format_checkpoint("nothing new", watch)
            elif isinstance(event, Missed) and event.reset:
                yield _format_event("reset", event.last, _make_notice("reset", event.last))
            elif isinstance(event, Missed):
                yield _format_event("missed", event.last, _make_notice("missed", event.last) | serialize_missed(event))
            else:
                yield _format_event("event", event.revision, serialize_event(event))


class _EventStreamResponse(StreamingResponse):
    """A response that always closes its watch. The generator cannot do that: it may never be started or resumed."""

    def __init__(self, chunks: ContentStream, cleanup: AsyncExitStack) -> None:
        super().__init__(chunks, headers=HEADERS, media_type="text/event-stream")
        self._cleanup = cleanup

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._cleanup:
            await super().__call__(scope, receive, send)


async def _read_event(watch: Watch, listing: Listing | None) -> WatchEvent | None:
    """Return the next event to send, or None for a checkpoint. Silence may be an outage, so it is checked."""
    deadline = time.monotonic() + KEEPALIVE_INTERVAL_S  # hidden events must not postpone the checkpoint
    while True:
        event = await watch.next(timeout=max(0, deadline - time.monotonic()))
        if event is None and not watch.closed:
            await watch._refresh()  # noqa: SLF001 - not part of the public API
            event = await watch.next(timeout=0)
        if not (listing and isinstance(event, Event)) or listing.shows_event(event):
            return event
        if time.monotonic() >= deadline:
            return None


def _should_reconnect(request: Request, error: LessorError) -> bool:
    """A 503 comes at once, so it stays a status unless the caller is an `EventSource`, which pauses between tries."""
    is_event_source = "text/event-stream" in request.headers.get("accept", "")
    statuses = (503, 504) if is_event_source else (504,)
    return bool(request.headers.get("last-event-id")) and classify(error).status in statuses


def _parse_since(request: Request) -> int | None:
    """Return the revision to resume after. `Last-Event-ID` takes precedence: browsers reconnect to the original URL."""
    if last_event_id := request.headers.get("last-event-id"):
        return parse_uint(last_event_id, "Last-Event-ID")
    return parse_uint(get_query_param(request, "since", ""), "since") if "since" in request.query_params else None


def _make_notice(kind: str, revision: int) -> dict[str, Any]:
    """Return the data of a message that is not a change. Subscribers may take it for one, so it has all the keys."""
    event = Event(
        revision,
        slot=0,
        clock_ms=0,
        kind=kind,
        namespace="",
        path=(),
        claim=0,
        token=0,
        session=0,
        holder="",
        expires_at_ms=0,
        wall_ms=time.time_ns() // 1_000_000,
    )
    return serialize_event(event)


def _format_checkpoint(comment: str, watch: Watch) -> str:
    """Format the event that tells a subscriber where to resume, although nothing has happened.

    `EventSource` hides an event without data from scripts, and other libraries' users decode every event's data as
    JSON. The optional space after "data:" is omitted, because line-based subscribers take "data: " for a change.
    """
    data = json.dumps(_make_notice("checkpoint", watch.revision))
    return f": {comment}\nid: {watch.revision}\nevent: checkpoint\ndata:{data}\n\n"


def _format_error(error: LessorError, revision: int) -> str:
    """Format the last message of a stream that cannot continue. Its data includes the body of an HTTP error."""
    data = json.dumps(_make_notice("error", revision) | error_body(error))
    return f"event: error\ndata: {data}\n\n"


def _format_event(kind: str, revision: int, data: dict[str, Any]) -> str:
    return f"event: {kind}\nid: {revision}\ndata: {json.dumps(data)}\n\n"
