"""Concurrent requests for `Workers`. Cancellation never leaves a task held."""

import asyncio
import functools
from collections.abc import Iterable

from ...durations import Duration
from ...resources import Name
from ...shared.recipes import TaskAllocator
from ..lease import Lease
from ..lease_client import LeaseClient


class TaskBatch:
    """Acquires and releases the tasks of one worker."""

    def __init__(self, client: LeaseClient, allocator: TaskAllocator[Lease], ttl: Duration | None) -> None:
        self._client = client
        self._allocator = allocator
        self._ttl = ttl

    def guard_exit(self) -> None:
        """Do nothing: unlike a signal handler, cancellation cannot prevent `__aexit__` from running."""

    async def try_acquire(self, names: list[Name]) -> None:
        """Try all names at once, and pass the grants to the allocator. Raise an error only if nothing was granted."""
        if not names:
            return
        attempts = [asyncio.ensure_future(self._client.try_acquire(name, self._ttl)) for name in names]
        try:
            await asyncio.wait(attempts)
        except BaseException:  # typically cancellation
            for attempt in attempts:
                attempt.cancel()
            await _release_all(_granted_leases(attempts))
            raise
        leases = _granted_leases(attempts)
        await _release_all(self._allocator.accept(leases))
        errors = [error for attempt in attempts if (error := attempt.exception())]
        if errors:
            self._allocator.handle_event(None)  # retry the tasks whose requests failed
            if not leases:
                raise errors[0]

    async def release_all(self) -> None:
        await _release_all(self._allocator.held)


def _granted_leases(attempts: Iterable["asyncio.Future[Lease | None]"]) -> list[Lease]:
    done = [
        attempt for attempt in attempts if attempt.done() and not attempt.cancelled() and attempt.exception() is None
    ]
    return [lease for attempt in done if (lease := attempt.result()) is not None]


async def _release_all(leases: Iterable[Lease]) -> None:
    """Start all releases before waiting for any, so that cancellation cannot skip one."""
    loop = asyncio.get_running_loop()
    responses: list[asyncio.Future[object]] = []
    for lease in list(leases):
        responses.append(loop.create_future())
        lease._begin_release(on_done=functools.partial(_resolve, responses[-1]))  # noqa: SLF001 - package-private
    if responses:
        # If there is no response, the client keeps retrying in the background, or else the lease expires.
        await asyncio.wait(responses)


def _resolve(future: "asyncio.Future[object]", value: object) -> None:
    if not future.done():
        future.set_result(value)
