"""A gate: a barrier that is shut and opened explicitly."""

import time

from ....core.text import format_name
from ....core.wire.events import Event
from ...durations import Duration
from ...errors import NoSuchSemaphore, SemaphoreExists
from ...resources import Name
from ...sansio.watch import Missed
from ...shared.arguments import check_name_and_ttl, subpath
from ...shared.deadline import Deadline
from ...shared.participants import may_open_gate
from ..lease_client import LeaseClient
from .base import Recipe


class Gate(Recipe):
    """Blocks all waiters from the time one process shuts it until any process opens it.

    A gate is initially open. It is not tied to a lease, so it keeps its state when processes exit.

    >>> async def example(client):
    ...     gate = client.gate("migration")
    ...     print(await gate.shut(), await gate.wait(timeout=0))
    ...     print(await gate.open(), await gate.wait())
    >>> run(example)
    True False
    True True
    """

    def __init__(self, client: LeaseClient, name: Name) -> None:
        self._client = client
        # This semaphore exists only while the gate is shut, so opening and shutting each take a single request.
        self._marker = subpath(name, "shut")
        check_name_and_ttl(self._marker, None)

    def __repr__(self) -> str:
        return f"<Gate {format_name(self._marker[:-1])}>"

    async def shut(self, *, timeout: Duration | None = None) -> bool:
        """Shut the gate. Return False if it was already shut."""
        try:
            await self._client.create_semaphore(self._marker, 1, timeout=timeout)
        except SemaphoreExists:
            return False
        return True

    async def open(self, *, timeout: Duration | None = None) -> bool:
        """Open the gate for current and future waiters. Return False if it was already open."""
        try:
            await self._client.delete_semaphore(self._marker, timeout=timeout)
        except NoSuchSemaphore:
            return False
        return True

    async def is_shut(self, *, timeout: Duration | None = None) -> bool:
        """Return whether the gate is currently shut."""
        return (await self._client.about(self._marker, timeout=timeout)).created

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the gate is open, or has been opened and shut again during the wait. Return False on timeout.

        A waiter that is paused until the service has discarded the event of such a brief opening misses it.
        """
        deadline = Deadline(time.monotonic, timeout)
        since = await self._client.revision()
        if not await self.is_shut():
            return True
        async with self._client.watch(self._marker, since=since)._wake_only_for(may_open_gate) as watch:
            while not deadline.expired:
                event = await watch.next(timeout=deadline.remaining())
                if isinstance(event, Missed) and event.reset:  # another cluster's events may be older than this wait
                    since = await self._client.revision()
                if isinstance(event, Event) and event.kind == "semaphore_deleted" and event.revision > since:
                    return True
                if (deadline.remaining() == 0 or may_open_gate(event)) and not await self.is_shut():
                    return True
        return False
