"""The request handlers of `/api/ready` and `/readyz`."""

import asyncio
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from ...client.errors import LessorError, ServiceBusy
from ...client.resources import read
from ...core.bookkeeping import READY_HOLDER, READY_PATH
from ..clients import ClientPool
from ..errors import Stopping
from .cache import TtlCache
from .requests import parse_target

READY_TIMEOUT_S: Final = 2.0
"""How long a readiness check waits for the nodes. That is enough for an election."""

PROBE_TTL_S: Final = 2.0
"""How long all probes share a result. Anyone may send them, so this is what bounds their load on the cluster."""


class Readiness:
    def __init__(self, clients: ClientPool, stopping: asyncio.Event) -> None:
        self._clients = clients
        self._stopping = stopping
        self._cache: TtlCache[bool] = TtlCache()

    async def check(self, request: Request) -> Response:
        """Take and release a read lock, since only that tests the key, its rights, its quotas and the cluster."""
        namespace, path = parse_target(request, self._clients.namespace)
        if self._stopping.is_set():
            raise Stopping(indefinite=False)
        async with self._clients.borrow(namespace) as client:
            # A denial is proof too: someone holds the whole namespace.
            resource = read(*path or READY_PATH)
            if lease := await client.try_acquire(resource, ttl=None, holder=READY_HOLDER, timeout=READY_TIMEOUT_S):
                await lease.release(timeout=READY_TIMEOUT_S)  # any response shows readiness
        return JSONResponse({"ready": True})

    async def probe(self, _: Request) -> Response:
        """This needs no access token, so it takes no parameters and gives no reason."""
        is_ready = not self._stopping.is_set() and await self._cache.get("", self._fetch)
        text, status = ("ready\n", 200) if is_ready else ("not ready\n", 503)
        return PlainTextResponse(text, status, {"Cache-Control": "no-store"})

    async def _fetch(self) -> tuple[bool, float]:
        """Send a query that any key may, and only a leader answers. A lock would push others out of the timeline."""
        try:
            async with self._clients.borrow(self._clients.namespace) as client:
                await client.validate(1, timeout=READY_TIMEOUT_S)
        except ServiceBusy:
            pass  # all instances would be removed together, and their callers could no longer renew
        except LessorError:
            return False, PROBE_TTL_S
        return True, PROBE_TTL_S
