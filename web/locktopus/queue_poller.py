"""Polls the cluster to find out which of a client's claims are waiting in a queue."""

import asyncio

from ...client.aio.client import Client


class QueuePoller:
    """Coalesces concurrent polls into one query. With a thousand connections, one query each would be too slow."""

    def __init__(self) -> None:
        self._query: asyncio.Task[frozenset[str]] | None = None

    async def fetch_waiters(self, client: Client) -> frozenset[str]:
        """Return the holder names of the client's waiting claims, from a query that started after this call."""
        if self._query is not None:  # it predates this call, so its result may be stale
            await asyncio.wait({self._query})
        if self._query is None or self._query.done():
            self._query = asyncio.create_task(_query_waiters(client))
            # Retrieve the exception, so that asyncio does not log it if every caller has been cancelled.
            self._query.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._query)


async def _query_waiters(client: Client) -> frozenset[str]:
    return frozenset([claim.holder for claim in await client.waiting()])
