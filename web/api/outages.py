"""Ends the dashboard's reads as soon as the cluster is known to be down.

A browser has six connections to a host, for all its windows together. Reads that waited out an outage would fill them,
and the request that reveals the outage could not be sent.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from ...client.errors import Unavailable

FAIL_FAST_HEADER: Final = "Lessor-Fail-Fast"
"""Only the dashboard sends it. Other callers would rather wait for an election than repeat their request."""

CHECK_INTERVAL_S: Final = 0.25

Handler = Callable[[Request], Awaitable[Response]]


def fail_fast(handler: Handler, has_leader: Callable[[], Awaitable[bool]]) -> Handler:
    """Wrap the handler of a read. A slow read goes on for as long as some node reports that it is the leader."""

    async def wait_for_outage() -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if not await asyncio.shield(has_leader()):  # other requests share the check
                return

    async def handle(request: Request) -> Response:
        if FAIL_FAST_HEADER not in request.headers:
            return await handler(request)
        read, outage = asyncio.ensure_future(handler(request)), asyncio.create_task(wait_for_outage())
        try:
            await asyncio.wait({read, outage}, return_when=asyncio.FIRST_COMPLETED)
            if read.done():
                return read.result()
            outage.result()
            raise Unavailable("the cluster is unavailable; see the state of its nodes", indefinite=False)
        finally:
            read.cancel()
            outage.cancel()

    return handle
