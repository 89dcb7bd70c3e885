"""Workers that share out many tasks, each task held by one of them."""

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from ....core.wire.results import Denied
from ...durations import Duration
from ...errors import ClientClosed, LessorError, ServiceBusy, Unavailable
from ...resources import Name
from ...sansio.records import Terms
from ...shared.recipes import TRY_AGAIN_S, Deadline, Share, check_ttl
from ..connection import Outcome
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
        self._share = Share(names, capacity)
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
                lease: Lease = self._share.won.popleft()
                return lease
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
        found = _try_each(self._client, names, self._ttl, self._take)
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
        """Return the workers themselves."""
        return self

    def __next__(self) -> Lease:
        """Wait for the next task; it ends only by `close`."""
        lease = self.take()
        if lease is None:
            raise StopIteration
        return lease

    def __enter__(self) -> Self:
        """Return the workers themselves."""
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
        lease._caller.release_with(self, lease._record)  # noqa: SLF001 - a part of the lease


def _try_each(
    client: LeaseClient, names: Sequence[Name], ttl: Duration | None, keep: Callable[[Sequence[Found]], object]
) -> Sequence[Found]:
    """Try to acquire each name, all at the same time. If `keep` is interrupted, or fails, all are given back."""
    wishes = [client._wish(name, ttl, 0) for name in names]  # noqa: SLF001 - a part of the client

    def lease_of(outcome: Any) -> Found:
        if isinstance(outcome, Denied | LessorError):
            return outcome if isinstance(outcome, LessorError) else None
        return client._lease(outcome, None)  # noqa: SLF001 - a part of the client

    def take(outcomes: list[Any]) -> Sequence[Found]:
        found = [lease_of(outcome) for outcome in outcomes]
        keep(found)
        return found

    claims = [wish.claim for wish in wishes]
    return client._caller.acquire_each(claims, Terms(), take)  # noqa: SLF001 - a part of the client


def _release_all(leases: Iterable[Lease]) -> None:
    """Begin all releases before waiting for the first, so that Ctrl-C cannot prevent one."""
    leases = list(leases)
    answers = []
    try:
        for lease in leases:
            answer = Outcome()
            lease._begin_release(answer.set)  # noqa: SLF001 - which users have no need of
            if lease._caller.can_wait():  # noqa: SLF001 - a part of the lease
                answers.append((lease, answer))
        for lease, answer in answers:
            # without an answer, the client keeps trying in the background, or the lease ends by itself
            with suppress(Unavailable, ServiceBusy, ClientClosed):
                lease._caller.wait(answer)  # noqa: SLF001 - a part of the lease
    except BaseException:
        for lease in leases:
            lease._give_back()  # noqa: SLF001 - a part of the lease
        raise
