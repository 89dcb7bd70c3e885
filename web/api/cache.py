"""A short-lived cache for responses that are expensive for the nodes to compute and polled by every open dashboard."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

Json = dict[str, Any]

type Fetch[T] = Callable[[], Awaitable[tuple[T, float]]]
"""Computes a response, and returns it along with the number of seconds for which it may be reused."""

ENTRIES_MAX: Final = 64
"""Enough for the panels of several dashboards. The least recently used entry is evicted first."""


def accepts_stale(request: Request) -> bool:
    return "max-stale" in map(str.strip, request.headers.get("cache-control", "").lower().split(","))


@dataclass(slots=True)
class _Entry[T]:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    value: T | None = None
    fetched_at: float = 0.0
    expires_at: float = 0.0


class TtlCache[T]:
    """Caches responses by key. Concurrent callers share one fetch."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry[T]] = {}

    async def get(self, key: str, fetch: Fetch[T]) -> T:
        """Return the cached value, refreshing it first if it has expired."""
        self._entries[key] = entry = self._entries.pop(key, None) or _Entry()
        if len(self._entries) > ENTRIES_MAX:
            del self._entries[next(iter(self._entries))]
        loop = asyncio.get_running_loop()
        async with entry.lock:
            if entry.value is None or loop.time() >= entry.expires_at:
                entry.value, ttl_s = await fetch()
                entry.fetched_at = loop.time()
                entry.expires_at = entry.fetched_at + ttl_s
            return entry.value

    def get_age(self, key: str) -> float:
        """Return the seconds since the cached value was fetched, or 0 if there is none."""
        entry = self._entries.get(key)
        return 0 if entry is None or entry.value is None else asyncio.get_running_loop().time() - entry.fetched_at

    def clear(self) -> None:
        """Forget all values, including those that are still being fetched."""
        self._entries.clear()


def get_url_key(request: Request) -> str:
    return f"{request.scope['path']}?{request.query_params}"


async def respond_from(cache: TtlCache[Json], key: str, fetch: Fetch[Json]) -> Response:
    """Return the response for a key, and say how old it is."""
    body = await cache.get(key, fetch)
    return JSONResponse(body, headers={"Age": str(int(cache.get_age(key)))})
