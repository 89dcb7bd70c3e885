"""The request handlers of `/api/work` and `/metrics`."""

from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from ...client.aio.inspector import Inspector
from ...client.aio.work_reader import WorkReader
from ...client.clock import now_ms
from ...client.errors import NotAllowed
from ...client.ops.work import find_register, serialize_work
from ...client.sansio.work.reading import Reading, Work
from ...core.text import format_command
from ...core.wire.commands import DEFAULT_NAMESPACE, Describe
from ...core.wire.validation import check_operation
from ..clients import ClientPool
from ..work.monitor import Latest, WorkMonitor, compute_pause
from .cache import Json, TtlCache, accepts_stale
from .requests import parse_location

FIRST_READING_S: Final = 5.0
"""How long `/api/work` waits if nobody has been watching. A script that asks only once should get an answer."""

REFUSED_HEADER: Final = "Lessor-Refused"
"""Tells the dashboard to stop asking for a name whose work the key may not see, because refusals fire an alert."""

NO_PROMETHEUS: Final = "/metrics needs the package prometheus-client; install lessor with the extra `web`\n"


class WorkApi:
    def __init__(self, clients: ClientPool) -> None:
        self.monitor = WorkMonitor(clients)
        self._clients = clients
        self._names: TtlCache[tuple[Latest, bool]] = TtlCache()

    async def list_work(self, request: Request) -> Response:
        namespace, path = parse_location(request, self._clients.namespace)
        check_operation(Describe(namespace or DEFAULT_NAMESPACE, path))  # or a typo would look like an empty list
        was_refused = False
        if path:
            latest, was_refused = await self._get_name(namespace, path, may_be_stale=accepts_stale(request))
        else:
            latest = await self.monitor.request_and_wait(FIRST_READING_S)
            if latest.error is not None:
                raise latest.error.with_traceback(None)
        work, gaps = _select(latest.reading, namespace, path), latest.reading.gaps
        if namespace and not path and not work:
            # The reading just omits what the key may not see. Any listing of the namespace makes the leader say so.
            async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
                await Inspector(client).marks_below(namespace, (), 1)
        return JSONResponse(
            {"work": list(map(_serialize, work)), "complete": not gaps, "gaps": gaps, "age": latest.age},
            headers={REFUSED_HEADER: "1"} if was_refused and not work else None,
        )

    async def read_for_doctor(self) -> Reading:
        """Return the shared reading, and treat a failure as `lessor doctor` does."""
        latest = await self.monitor.request_and_wait(FIRST_READING_S)
        if latest.error is None:
            return latest.reading
        return Reading((), () if isinstance(latest.error, NotAllowed) else (str(latest.error),))

    async def scrape(self, _: Request) -> Response:
        """Serve the last reading even if it is outdated. Without its series, Prometheus would end their alerts."""
        try:
            from ..work import metrics  # noqa: PLC0415 - the other routes work without prometheus-client
        except ModuleNotFoundError:
            return PlainTextResponse(NO_PROMETHEUS, 501)
        latest = self.monitor.request()
        return Response(metrics.render(latest.reading, latest.age), media_type=metrics.CONTENT_TYPE)

    async def _get_name(self, namespace: str, path: tuple[str, ...], *, may_be_stale: bool) -> tuple[Latest, bool]:
        """Return the reading of one name, and whether the key was refused a part of it."""

        async def read() -> tuple[tuple[Latest, bool], float]:
            began_ms = now_ms()
            async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
                reader = WorkReader(client, namespace)
                reading = await reader.read_name(path)
            return (Latest(reading, began_ms), reader.was_refused), compute_pause(reading, reader.slices_scanned)

        if not may_be_stale:
            return (await read())[0]
        # Prefer the reading behind the list and the alert, since only a series of readings can prove a shard stuck.
        shared = self.monitor.peek()
        if shared is not None and shared.error is None and _select(shared.reading, namespace, path):
            return self.monitor.request(), False
        return await self._names.get(repr((namespace, path)), read)


def _select(reading: Reading, namespace: str, path: tuple[str, ...]) -> list[Work]:
    return [work for work in reading.work if namespace in ("", work.namespace) and path in ((), work.path)]


def _serialize(work: Work) -> Json:
    register = find_register(work)
    retire = register and format_command("register erase --force", register, namespace=work.namespace)
    return serialize_work(work) | {"retire": retire}
