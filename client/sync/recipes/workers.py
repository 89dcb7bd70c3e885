"""Workers that share out many tasks, each task held by one of them."""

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
from ...shared.acquire_options import acquire_options
from ...shared.recipes import TRY_AGAIN_S, Deadline, Share, check_ttl
from ..connection import PendingResult
from ..lease import Lease
from ..lease_client import LeaseClient

Found = Lease | LessorError | None
"""The result of a try for one task; None: it is not free."""


class Workers:
    """Takes up to `capacity` of the named tasks, and leaves the others to other workers.

    It tries all tasks that may be free at the same time, and releases at once what is granted beyond the capacity.
    Iterating yields the lease of each task that it has won, waits while it has no capacity left, and continues when a
    lease was released or lost, here or elsewhere. One thread takes the tasks. (After YDB's example.)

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
        """Share these tasks with all workers that name them."""
        check_ttl(ttl)
        self._client = client
        self._ttl = ttl
        self._share: Share[Lease] = Share(names, capacity)
        self._watch = client.watch((), below=True)
        self._begun = False
        self._entered = False
        self._marks: dict[int, _Mark] = {}

    @property
    def held(self) -> list[Lease]:
        """The leases of the tasks that this worker has."""
        return [lease for lease in self._share.held if lease.held]

    def take(self, timeout: Duration | None = None) -> Lease | None:
        """Return the lease of the next task that this worker wins; None if there is none in time, or after `close`.

        Raises:
            Unavailable, ServiceBusy: as `Client.acquire`; ask again.
        """
        deadline = Deadline(time.monotonic, timeout)
        if not self._begun:
            self._watch.__enter__()
            self._begun = True
        again = Deadline(time.monotonic, TRY_AGAIN_S)
        while not self._is_closed():
            self._share.prune()
            self._try(self._share.to_try())
            if self._is_closed():
                break
            if self._share.won:
                return self._share.won.popleft()
            told = self._watch.next(timeout=deadline.left_at_most(again.left_at_most(TRY_AGAIN_S)))
            if told is not None:
                self._share.told(told)
            elif deadline.over:
                return None
            if again.over:
                self._share.told(None)
                again = Deadline(time.monotonic, TRY_AGAIN_S)
        _release_all(self._share.held)  # also what was granted after `close` had looked
        return None

    def _is_closed(self) -> bool:
        return self._watch.closed

    def _try(self, names: list[Name]) -> None:
        if not names:
            return
        found = _try_each(self._client, names, self._ttl, on_results=self._take)
        failed = [each for each in found if isinstance(each, LessorError)]
        if failed:
            self._share.told(None)  # tasks without an answer are tried again
            if not any(isinstance(each, Lease) for each in found):
                raise failed[0]

    def _take(self, found: Sequence[Found]) -> None:
        _release_all(self._share.take([each for each in found if isinstance(each, Lease)]))
        if self._entered:
            self._marks = {lease.token: self._marks.get(lease.token) or _Mark(lease) for lease in self._share.held}

    def close(self) -> None:
        """Release all tasks at once, and end any wait for one."""
        try:
            self._watch.close()
        finally:
            _release_all(self._share.held)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Lease:
        """Wait for the next task; it ends only by `close`."""
        lease = self.take()
        if lease is None:
            raise StopIteration
        return lease

    def __enter__(self) -> Self:
        self._entered = True
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release all tasks."""
        self.close()


class _Mark:
    """Lives as long as a `with` has the lease, which is released after it even if `__exit__` could not run."""

    def __init__(self, lease: Lease) -> None:
        lease._connection.release_with(self, lease._record)  # noqa: SLF001 - a part of the lease


def _try_each(
    client: LeaseClient, names: Sequence[Name], ttl: Duration | None, *, on_results: Callable[[Sequence[Found]], object]
) -> Sequence[Found]:
    """Try to acquire all names concurrently. If `on_results` fails or is interrupted, every grant is released."""
    connection = client._connection  # noqa: SLF001 - internal to the client
    claims = [client._make_claim(acquire_options(name, ttl, 0, awaited=False)) for name in names]  # noqa: SLF001

    def to_lease(result: AcquireResult | LessorError) -> Found:
        if isinstance(result, LeaseRecord):
            return Lease(connection, result)
        return None if isinstance(result, Denied) else to_error(result)

    def convert(results: list[AcquireResult | LessorError]) -> Sequence[Found]:
        outcomes = [to_lease(result) for result in results]
        on_results(outcomes)
        return outcomes

    return connection.acquire_each(claims, DEFAULT_TERMS, convert=convert)


def _release_all(leases: Iterable[Lease]) -> None:
    """Begin all releases before waiting for the first, so that Ctrl-C cannot prevent one."""
    leases = list(leases)
    answers = []
    try:
        for lease in leases:
            answer: PendingResult[Result] = PendingResult()
            lease._begin_release(on_done=answer.set)  # noqa: SLF001 - which users have no need of
            if lease._connection.can_wait():  # noqa: SLF001 - a part of the lease
                answers.append((lease, answer))
        for lease, answer in answers:
            # without an answer, the client keeps trying in the background, or the lease ends by itself
            with suppress(Unavailable, ServiceBusy, ClientClosed):
                lease._connection.wait(answer)  # noqa: SLF001 - a part of the lease
    except BaseException:
        for lease in leases:
            lease._give_back()  # noqa: SLF001 - a part of the lease
        raise
