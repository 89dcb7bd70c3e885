"""Tells which locks of a client stand in the queue of the service, with one question for all who want to know."""

import asyncio

from ...client.aio.client import Client


class Places:
    """Asks what one client waits for. With a thousand connections, a question for each would take too long."""

    def __init__(self) -> None:
        """Ask nothing yet."""
        self._look: asyncio.Task[frozenset[str]] | None = None

    async def holders(self, client: Client) -> frozenset[str]:
        """Return the holders that wait, as the service tells it after this call.

        Raises:
            Unavailable: no answer came.
        """
        if self._look is not None:  # it may have been asked before this call, and is of no use then
            await asyncio.wait({self._look})
        if self._look is None or self._look.done():
            self._look = asyncio.create_task(_ask(client))
            self._look.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(self._look)


async def _ask(client: Client) -> frozenset[str]:
    return frozenset([place.holder for place in await client.waiting()])
