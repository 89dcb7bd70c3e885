"""Distributes named tasks among workers, so that each is held by one worker at a time."""

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Self

from ....core.wire.results import Denied, Result
from ...durations import Duration
from ...errors import ClientClosed, LessorError, ServiceBusy, Unavailable, to_error
from ...resources import Name
from ...sansio.records import DEFAULT_TERMS, AcquireResult, LeaseRecord
from ...shared.acquire_options import parse_acquire_options
from ...shared.recipes import TASK_RETRY_INTERVAL_S, Deadline, TaskAllocator, check_ttl
from ..connection import PendingResult
from ..lease import Lease
from ..lease_client import LeaseClient

Outcome = Lease | LessorError | None
"""The outcome of trying to acquire one task. None means that it is held elsewhere."""


class Workers:
    """Takes up to `capacity` of the named tasks, and leaves the rest to other workers that use the same names.

    The worker concurrently tries to acquire every task that might be free, and immediately releases any grants beyond
    its capacity. Iterating yields the lease of each task that it wins. Iteration blocks while the worker is at
    capacity, and resumes when this or another worker releases or loses a lease. Only one thread should take tasks
    from a worker.

    Based on an example from YDB.

    >>> with client.workers([f"job-{number}" for number in range(10)], capacity=4) as workers:
    ...     leases = [next(workers) for _ in range(4)]
    ...     print(len({lease.name for lease in leases}), workers.take(timeout=0))
    4 None
    >>> [lease.held for lease in leases]
    [False, False, False, False]
    """

    def __init__(
        self, client: LeaseClient, names: Iterable[Name], capacity: int, *, ttl: Duration | None = 30.0
    ) -> None:
        check_ttl(ttl)
        self._client = client
        self._ttl = ttl
        self._allocator: TaskAllocator[Lease] = TaskAllocator(names, capacity)
        self._watch = client.watch((), below=True)
        self._started = False
        self._entered = False
        self._guards: dict[int, _ReleaseGuard] = {}

    @property
    def held(self) -> list[Lease]:
        """The leases of the tasks that this worker currently holds."""
        return [lease for lease in self._allocator.held if lease.held]

    def take(self, timeout: Duration | None = None) -> Lease | None:
        """Return the lease of the next task that this worker wins, or None on timeout or after `close`.

        Raises:
            Unavailable, ServiceBusy: see `Client.acquire`. The call can be retried.
        """
        deadline = Deadline(time.monotonic, timeout)
        if not self._started:
            self._watch.__enter__()
            self._started = True
        rescan = Deadline(time.monotonic, TASK_RETRY_INTERVAL_S)
        while not self._is_closed():
            self._allocator.prune()
            self._try_tasks(self._allocator.pop_candidates())
            if self._is_closed():
                break
            if self._allocator.won:
                return self._allocator.won.popleft()
            event = self._watch.next(
                timeout=deadline.remaining_at_most(rescan.remaining_at_most(TASK_RETRY_INTERVAL_S))
            )
            if event is not None:
                self._allocator.handle_event(event)
            elif deadline.expired:
                return None
            if rescan.expired:
                self._allocator.handle_event(None)
                rescan = Deadline(time.monotonic, TASK_RETRY_INTERVAL_S)
        _release_all(self._allocator.held)  # including grants that arrived after `close`
        return None

    def _is_closed(self) -> bool:
        return self._watch.closed

    def _try_tasks(self, names: list[Name]) -> None:
        if not names:
            return
        outcomes = _try_each(self._client, names, self._ttl, on_results=self._accept_grants)
        errors = [outcome for outcome in outcomes if isinstance(outcome, LessorError)]
        if errors:
            self._allocator.handle_event(None)  # retry the tasks whose requests failed
            if not any(isinstance(outcome, Lease) for outcome in outcomes):
                raise errors[0]

    def _accept_grants(self, outcomes: Sequence[Outcome]) -> None:
        _release_all(self._allocator.accept([outcome for outcome in outcomes if isinstance(outcome, Lease)]))
        if self._entered:
            self._guards = {
                lease.token: self._guards.get(lease.token) or _ReleaseGuard(lease) for lease in self._allocator.held
            }

    def close(self) -> None:
        """Release all tasks and wake any pending `take`."""
        try:
            self._watch.close()
        finally:
            _release_all(self._allocator.held)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Lease:
        """Wait for the next task. Iteration stops only when the worker is closed."""
        lease = self.take()
        if lease is None:
            raise StopIteration
        return lease

    def __enter__(self) -> Self:
        self._entered = True
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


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
            return Lease(connection, result)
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
