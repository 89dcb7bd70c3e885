"""Concurrent requests for `Workers`. An exception from a signal handler never leaves a task held."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from ....core.wire.results import Denied, Result
from ...durations import Duration
from ...errors import ClientClosed, LessorError, ServiceBusy, Unavailable, to_error
from ...resources import Name
from ...sansio.records import DEFAULT_TERMS, AcquireResult, LeaseRecord
from ...shared.acquire_options import parse_acquire_options
from ...shared.recipes import TaskAllocator
from ..connection import PendingResult
from ..lease import Lease
from ..lease_client import LeaseClient

Outcome = Lease | LessorError | None
"""The outcome of trying to acquire one task. None means that it is held elsewhere."""


class TaskBatch:
    """Acquires and releases the tasks of one worker."""

    def __init__(self, client: LeaseClient, allocator: TaskAllocator[Lease], ttl: Duration | None) -> None:
        self._client = client
        self._allocator = allocator
        self._ttl = ttl
        self._guarded = False
        self._guards: dict[int, _ReleaseGuard] = {}

    def guard_exit(self) -> None:
        """Release the tasks acquired from now on when this object is garbage collected."""
        self._guarded = True

    def try_acquire(self, names: list[Name]) -> None:
        """Try all names at once, and pass the grants to the allocator. Raise an error only if nothing was granted."""
        if not names:
            return
        outcomes = _try_each(self._client, names, self._ttl, on_results=self._accept_grants)
        errors = [outcome for outcome in outcomes if isinstance(outcome, LessorError)]
        if errors:
            self._allocator.handle_event(None)  # retry the tasks whose requests failed
            if not any(isinstance(outcome, Lease) for outcome in outcomes):
                raise errors[0]

    def release_all(self) -> None:
        _release_all(self._allocator.held)

    def _accept_grants(self, outcomes: Sequence[Outcome]) -> None:
        _release_all(self._allocator.accept([outcome for outcome in outcomes if isinstance(outcome, Lease)]))
        if self._guarded:
            self._guards = {
                lease.token: self._guards.get(lease.token) or _ReleaseGuard(lease) for lease in self._allocator.held
            }


class _ReleaseGuard:
    """Releases a lease when garbage collected, in case an asynchronous exception prevents `__exit__` from running."""

    def __init__(self, lease: Lease) -> None:
        lease._connection.release_on_collect(self, lease._record)  # noqa: SLF001 - package-private


def _try_each(
    client: LeaseClient,
    names: Sequence[Name],
    ttl: Duration | None,
    *,
    on_results: Callable[[Sequence[Outcome]], object],
) -> Sequence[Outcome]:
    """Try to acquire all names concurrently. If `on_results` fails or is interrupted, every grant is released."""
    connection = client._connection  # noqa: SLF001 - package-private
    claims = [client._make_claim(parse_acquire_options(name, ttl, 0, allow_async=False)) for name in names]  # noqa: SLF001

    def to_lease(result: AcquireResult | LessorError) -> Outcome:
        if isinstance(result, LeaseRecord):
            return Lease(connection, result)._traced()  # noqa: SLF001 - package-private
        return None if isinstance(result, Denied) else to_error(result)

    def convert(results: list[AcquireResult | LessorError]) -> Sequence[Outcome]:
        outcomes = [to_lease(result) for result in results]
        on_results(outcomes)
        return outcomes

    return connection.acquire_each(claims, DEFAULT_TERMS, convert=convert)


def _release_all(leases: Iterable[Lease]) -> None:
    """Start all releases before waiting for any, so that Ctrl-C cannot skip one."""
    leases = list(leases)
    responses = []
    try:
        for lease in leases:
            response: PendingResult[Result] = PendingResult()
            lease._begin_release(on_done=response.set)  # noqa: SLF001 - package-private
            if lease._connection.can_wait():  # noqa: SLF001 - package-private
                responses.append((lease, response))
        for lease, response in responses:
            # If there is no response, the client keeps retrying in the background, or else the lease expires.
            with suppress(Unavailable, ServiceBusy, ClientClosed):
                lease._connection.wait(response)  # noqa: SLF001 - package-private
    except BaseException:
        for lease in leases:
            lease._release_in_background()  # noqa: SLF001 - package-private
        raise
