# Generated from client/aio/recipes/barrier.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Barriers, which let a fixed number of parties start or finish together."""

import time
from types import TracebackType
from typing import Final, Self

from ...durations import Duration
from ...errors import AcquireTimeout, Unavailable
from ...resources import Name, read
from ...shared.arguments import check_count, check_name_and_ttl, subpath
from ...shared.deadline import Deadline
from ...shared.participants import LEASE_CHECK_INTERVAL_S, count_arrivals, may_open_gate
from ..lease import Lease
from ..lease_client import LeaseClient
from ..locks import lock
from .base import Recipe
from .watching import wake_only_for

LEAVE_TIMEOUT_S: Final = 1.0
"""How long a participant that is giving up on a barrier waits to acquire the barrier's gate, so that it can leave
cleanly. The gate is held only briefly, unless its holder has died or someone is holding the barrier's name.
"""


class Barrier(Recipe):
    """A reusable barrier that blocks each party until all have arrived. All parties must pass the same `parties`.

    A party that dies while waiting counts as present until its lease expires. Once all parties have left, no state
    remains in the service. If the last party gives up during an outage, the next round cleans up after it.

    >>> barrier = client.barrier("loaded", 2)
    >>> other = threading.Thread(target=barrier.wait)
    >>> other.start()
    >>> barrier.wait(timeout=30) in (0, 1)
    True
    >>> other.join()
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        self._client = client
        self._parties = check_count("parties", parties)
        self._ttl = ttl
        # The lock on `_gate` serializes arrivals. Its register holds the round ID, and erasing it opens the barrier.
        # Each waiting party holds a read lease on `_presence`, with the round ID as its data.
        self._gate, self._presence = subpath(name, "gate"), subpath(name, "here")
        check_name_and_ttl(self._gate, ttl)

    def wait(self, timeout: Duration | None = None) -> int:
        """Wait until all parties have arrived, and return the number that arrived before this one.

        Raises:
            AcquireTimeout: not all parties arrived in time. This party no longer counts as present.
            LeaseLost: the service lost contact with this party and no longer counts it.
        """
        deadline = Deadline(time.monotonic, timeout)
        with self._client.acquire(read(*self._presence), ttl=self._ttl, timeout=timeout) as presence:
            with lock(self._gate, ttl=self._ttl, timeout=deadline.remaining(), client=self._client) as gate:
                round_id = self._client.read_register(self._gate).data or str(gate.token).encode()
                index = self._count_arrivals(round_id)
                if not index:  # the first party to arrive records the round ID, and the last one erases it
                    gate.write(round_id)
                since = self._client.revision()
                presence.update(round_id)
                if index + 1 >= self._parties:
                    gate.erase()
                    return index
            self._wait_until_open(round_id, presence, since, deadline)
        return index

    def _wait_until_open(self, round_id: bytes, presence: Lease, since: int, deadline: Deadline) -> None:
        with wake_only_for(self._client.watch(self._gate, since=since), is_wanted=may_open_gate) as watch:
            while True:
                event = watch.next(timeout=deadline.remaining_at_most(LEASE_CHECK_INTERVAL_S))
                if may_open_gate(event) and self._has_opened(round_id):
                    return  # if the presence lease was lost, `wait` will raise when it releases that lease
                presence.check()
                if event is None and deadline.expired:
                    self._withdraw(round_id, presence)
                    return

    def _withdraw(self, round_id: bytes, presence: Lease) -> None:
        gate: Lease | None
        try:
            gate = self._client.acquire(self._gate, ttl=self._ttl, timeout=LEAVE_TIMEOUT_S)
        except AcquireTimeout, Unavailable:
            gate = self._client.try_acquire(self._gate, ttl=self._ttl)
        if gate is None:
            opened = self._has_opened(round_id)
        else:
            with gate:
                opened = self._has_opened(round_id)
                if not opened:
                    presence.release()  # even if it was lost, this party no longer counts, and raises below
                    if not self._count_arrivals(round_id):
                        gate.erase()
        if opened:
            return
        # If the gate lock was not acquired, the outcome is indefinite: its holder may have counted this party and let
        # the others through.
        raise AcquireTimeout(f"not all {self._parties} parties arrived in time", indefinite=gate is None)

    def _has_opened(self, round_id: bytes) -> bool:
        return self._client.read_register(self._gate).data != round_id

    def _count_arrivals(self, round_id: bytes) -> int:
        return count_arrivals(self._client.describe(self._presence), self._presence, round_id)


class DoubleBarrier:
    """A barrier that all parties enter together and leave together. Use `with`, or `enter` and `leave`.

    >>> barrier = client.double_barrier("step 1", 2)
    >>> def work():
    ...     with barrier:
    ...         pass
    >>> other = threading.Thread(target=work)
    >>> other.start()
    >>> with barrier:
    ...     print("working")
    working
    >>> other.join()
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        self._entry = Barrier(client, subpath(name, "begin"), parties, ttl=ttl)
        self._exit = Barrier(client, subpath(name, "end"), parties, ttl=ttl)

    def enter(self, timeout: Duration | None = None) -> int:
        """Wait until all parties are ready to start. See `Barrier.wait`."""
        return self._entry.wait(timeout)

    def leave(self, timeout: Duration | None = None) -> int:
        """Wait until all parties have finished. See `Barrier.wait`."""
        return self._exit.wait(timeout)

    def __enter__(self) -> Self:
        self.enter()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Wait until all parties have finished, even if the block raised an exception."""
        self.leave()
