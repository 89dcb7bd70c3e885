# Generated from client/aio/recipes/barrier.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Barriers: parties that wait for each other, to begin or to end together."""

import time
from types import TracebackType
from typing import Self

from ...durations import Duration
from ...errors import AcquireTimeout, Unavailable
from ...resources import Name, read
from ...shared.recipes import LEAVE_S, LOOK_S, Deadline, arrived, check_count, checked, may_open, under
from ..lease import Lease
from ..lease_client import LeaseClient


class Barrier:
    """Makes each party wait until all have come, and then lets them all go on. It can be used again and again.

    A party that dies while it waits counts as present until its lease expires. Nothing is left in the service once all
    have gone. If the last one gave up while the service did not answer, the next round clears up.

    >>> barrier = client.barrier("loaded", 2)
    >>> other = threading.Thread(target=barrier.wait)
    >>> other.start()
    >>> barrier.wait(timeout=30) in (0, 1)
    True
    >>> other.join()
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        """Make a barrier for this many parties; all of them must give the same number."""
        self._client = client
        self._parties = check_count("the parties of a barrier are", parties)
        self._ttl = ttl
        self._gate, self._here = under(name, "gate"), under(name, "here")
        checked(self._gate, ttl)

    def wait(self, timeout: Duration | None = None) -> int:
        """Wait until all have come; return how many had come before.

        Raises:
            AcquireTimeout: not all came in time; this party no longer counts as present.
            LeaseLost: the service has not heard from this party for too long, and does not count it.
        """
        deadline = Deadline(time.monotonic, timeout)
        with self._client.acquire(read(*self._here), self._ttl, timeout=timeout) as place:
            with self._client.lock(self._gate, self._ttl, timeout=deadline.left()) as gate:
                round_ = self._client.read_register(self._gate).data or str(gate.token).encode()
                before = self._arrived(round_)
                if not before:  # the first party of a round writes down which round it is; the last one erases that
                    gate.write(round_)
                since = self._client.revision()
                place.update(round_)
                if before + 1 >= self._parties:
                    gate.erase()
                    return before
            self._wait_for(round_, place, since, deadline)
        return before

    def _wait_for(self, round_: bytes, place: Lease, since: int, deadline: Deadline) -> None:
        with self._client.watch(self._gate, since=since) as watch:
            while True:
                told = watch.next(timeout=deadline.left_at_most(LOOK_S))
                if may_open(told) and self._opened(round_):
                    return  # if this party was not counted to the end, `with place` raises
                place.check()
                if told is None and deadline.over:
                    self._leave(round_, place)
                    return

    def _leave(self, round_: bytes, place: Lease) -> None:
        gate: Lease | None
        try:
            gate = self._client.acquire(self._gate, self._ttl, timeout=LEAVE_S)
        except (AcquireTimeout, Unavailable):
            gate = self._client.try_acquire(self._gate, self._ttl)
        if gate is None:
            opened = self._opened(round_)
        else:
            with gate:
                opened = self._opened(round_)
                if not opened:
                    place.release()
                    if not self._arrived(round_):
                        gate.erase()
        if opened:
            return
        # whoever holds the gate may have counted this party, and may open the gate for the others
        raise AcquireTimeout(f"not all {self._parties} parties came in time", indefinite=gate is None)

    def _opened(self, round_: bytes) -> bool:
        return self._client.read_register(self._gate).data != round_

    def _arrived(self, round_: bytes) -> int:
        return arrived(self._client.describe(self._here), self._here, round_)


class DoubleBarrier:
    """All parties begin together, and none goes on before all have ended. Use `with`, or `enter` and `leave`.

    >>> double = client.double_barrier("step 1", 2)
    >>> def work():
    ...     with double:
    ...         pass
    >>> other = threading.Thread(target=work)
    >>> other.start()
    >>> with double:
    ...     print("both work")
    both work
    >>> other.join()
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        """Make a double barrier for this many parties."""
        self._begin = Barrier(client, under(name, "begin"), parties, ttl=ttl)
        self._end = Barrier(client, under(name, "end"), parties, ttl=ttl)

    def enter(self, timeout: Duration | None = None) -> int:
        """Wait until all want to begin; as `Barrier.wait`."""
        return self._begin.wait(timeout)

    def leave(self, timeout: Duration | None = None) -> int:
        """Wait until all have ended; as `Barrier.wait`."""
        return self._end.wait(timeout)

    def __enter__(self) -> Self:
        """Wait until all want to begin."""
        self.enter()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Wait until all have ended, with an error or without."""
        self.leave()
