"""The request handler that describes one name."""

from collections import Counter
from collections.abc import Container, Iterable
from dataclasses import replace
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from ...client.aio.wait_inspector import WaitInspector
from ...client.ops.marks import serialize_name_marks
from ...client.views import Excerpt, LeaseView
from ...core import limits
from ...core.bookkeeping import Listing
from ...core.text import format_command
from ..clients import ClientPool
from .cache import Json, TtlCache, accepts_stale, get_url_key, respond_from
from .inspection import get_limit
from .requests import list_name_warnings, parse_target
from .views import serialize_lease, serialize_name

CACHE_TTL_PER_CLAIM_S: Final = 0.000_1
"""Counting a claim takes the leader about a microsecond, so a polled name takes about 1% of its time."""


class NameApi:
    """A request with a `limit` and `Cache-Control: max-stale` accepts a cached response for a crowded name."""

    def __init__(self, clients: ClientPool, cache: TtlCache[Json]) -> None:
        self._clients = clients
        self._cache = cache

    async def describe(self, request: Request) -> Response:
        """Return a name's holders, its waiters, and anything else that blocks it."""
        namespace, path = parse_target(request, self._clients.namespace)
        limit = get_limit(request, 1, limits.LIST_PAGE_MAX) if "limit" in request.query_params else None

        async def fetch() -> tuple[Json, float]:
            body = await self._read(namespace, path or (), limit)
            if limit and "breakable" in request.query_params:  # only for the dashboard, so it is undocumented
                body["breakable"] = await self._select_breakable(namespace, body)
                body["break_command"] = format_command("break", namespace=namespace)
            body["warnings"] = list_name_warnings(request.query_params.get("name", ""))
            return body, max(0, body["held"] + body["waiting"] - limits.LIST_PAGE_MAX) * CACHE_TTL_PER_CLAIM_S

        if limit and accepts_stale(request):
            return await respond_from(self._cache, get_url_key(request), fetch)
        body, _ = await fetch()
        return JSONResponse(body)

    async def _select_breakable(self, namespace: str, body: Json) -> tuple[int, ...]:
        tokens = [item["token"] for item in (body["mark"], *body["leases"]) if item and item["token"]]
        async with self._clients.borrow(namespace) as client:
            return await WaitInspector(client).select_breakable(tokens)

    async def _read(self, namespace: str, path: tuple[str, ...], limit: int | None) -> Json:
        async with self._clients.borrow(namespace) as client:
            inspector = WaitInspector(client)
            excerpt = await inspector.excerpt(namespace, path) if limit else Excerpt.of(await client.about(path))
            description = excerpt.description
            marks = serialize_name_marks(await inspector.marks_on(namespace, path), path, inspector.clock_ms)
            is_throttling = marks["rate_limit"] and marks["rate_limit"]["waiting"]
            calls = await inspector.throttled_calls(namespace, path) if is_throttling else {}
            throttled = [serialize_lease(inspector.to_view(info)) for info in calls.get((namespace, path), [])]
            standbys = [lease.claim for lease in await inspector.select_standbys(description.leases, Listing())]
        if limit:
            description = replace(description, leases=_select_first(description.leases, limit, set(standbys)))
        extras = {"held": excerpt.held, "waiting": excerpt.waiting, "standbys": standbys, "throttled": throttled}
        return serialize_name(namespace, path, description) | marks | extras


def _select_first(leases: Iterable[LeaseView], limit: int, standbys: Container[int]) -> tuple[LeaseView, ...]:
    """Keep `limit` holders and as many waiters. Standbys are kept in addition, or they could crowd out real waiters."""
    counts: Counter[bool] = Counter()
    selected = []
    for lease in leases:
        counts[lease.waiting] += lease.claim not in standbys
        if counts[lease.waiting] <= limit or lease.claim in standbys:
            selected.append(lease)
    return tuple(selected)
