"""A short-lived cache for responses that are expensive for the nodes to compute and polled by every open dashboard."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

CACHE_TTL_S: Final = 1.0


class TtlCache:
    """Caches a single value. Concurrent callers share one fetch."""

    def __init__(self, fetch: Callable[[], Awaitable[dict[str, Any]]]) -> None:
        self._fetch = fetch
        self._lock = asyncio.Lock()
        self._value: dict[str, Any] = {}
        self._expires_at = 0.0

    async def get(self) -> dict[str, Any]:
        """Return the cached value, refreshing it first if it has expired."""
        loop = asyncio.get_running_loop()
        async with self._lock:
            if loop.time() >= self._expires_at:
                self._value = await self._fetch()
                self._expires_at = loop.time() + CACHE_TTL_S
            return self._value
