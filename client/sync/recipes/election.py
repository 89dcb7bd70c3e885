# Generated from client/aio/recipes/election.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Leader election."""

import threading
import time
from types import TracebackType
from typing import Final, Literal, Self

from ....core.text import format_name
from ...durations import Duration
from ...errors import AcquireTimeout, Unavailable
from ...resources import Name
from ...sansio.acquire import RESPONSE_GRACE_MS
from ...shared.acquire_options import pick_options
from ...shared.arguments import check_name_and_ttl, subpath
from ...shared.deadline import Deadline
from ...shared.participants import find_leader, list_candidates
from ...shared.recipes import Leader
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .base import Recipe
from .observation import Observation
from .stable_leadership import StableLeadership

OUTAGE_RETRY_S: Final = 0.1

BACKLOG_MAX: Final = 16
"""With this many unread events, an observer asks for the leader instead. Every candidate that queues adds one."""


class Leadership:
    """A candidate's term as leader, which lasts until it resigns or loses its lease."""

    def __init__(self, lease: Lease) -> None:
        self.lease = lease
        lease._guards = ()  # a term outlasts many transactions, and may end in any of them

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every previous leader."""
        return self.lease.token

    @property
    def held(self) -> bool:
        """Whether this candidate is known to still be the leader."""
        return self.lease.held

    @property
    def lost(self) -> threading.Event:
        """An event that is set when leadership is lost, but not when the leader resigns."""
        return self.lease.lost

    def check(self) -> None:
        """Raise LeaseLost if this candidate is no longer the leader."""
        self.lease.check()

    def progress(self) -> None:
        """Report that the leader's work is advancing, for a campaign with a `progress_timeout`."""
        self.lease.progress()

    def proclaim(self, value: bytes, *, timeout: Duration | None = None) -> None:
        """Replace the leader's published value.

        Raises:
            NotHeldError: this candidate is no longer the leader.
        """
        self.lease.update(value, timeout=timeout)

    def resign(self, *, timeout: Duration | None = None) -> bool:
        """Step down in favor of the next candidate. Return False if leadership had already been lost."""
        return self.lease.release(timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Resign.

        Raises:
            LeaseLost: leadership was lost inside the block.
        """
        self.lease.__exit__(exc_type, error, traceback)


class Election(Recipe):
    """An election among all clients that use the same name.

    The first candidate in the queue is the leader until it resigns, dies or loses its lease.

    >>> election = client.election("primary")
    >>> with election.campaign(b"10.0.0.1:80") as leadership:
    ...     leadership.proclaim(b"10.0.0.1:81")
    ...     print(election.leader().value)
    b'10.0.0.1:81'
    >>> print(election.leader())
    None
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        check_name_and_ttl(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl

    def __repr__(self) -> str:
        return f"<Election {format_name(subpath(self._name))}>"

    def campaign(
        self,
        value: bytes = b"",
        *,
        timeout: Duration | None = None,
        holder: str | None = None,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
    ) -> Leadership:
        """Wait to become the leader, and publish `value`. See `Client.acquire` for the arguments and exceptions."""
        lease = self._client.acquire(self._name, ttl=self._ttl, data=value, **pick_options(locals()))
        return Leadership(lease)

    def try_campaign(
        self,
        value: bytes = b"",
        *,
        holder: str | None = None,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        timeout: Duration | None = None,
    ) -> Leadership | None:
        """Become the leader if there are no other candidates. Otherwise return None immediately.

        >>> election = client.election("primary")
        >>> with election.try_campaign(holder="one"):
        ...     print(election.try_campaign(holder="two"))
        None
        """
        lease = self._client.try_acquire(self._name, ttl=self._ttl, data=value, **pick_options(locals()))
        return None if lease is None else Leadership(lease)

    def leader(self, *, timeout: Duration | None = None) -> Leader | None:
        """Return the current leader, or None if there is none.

        This does not wait for a leader; `wait_for_leader` does. `timeout` limits only the wait for the service.
        """
        return find_leader(self._client._list_first_holders(self._name, timeout), self._name)

    def wait_for_leader(self, timeout: Duration | None = None) -> Leader:
        """Return the current leader, and wait for one if there is none. This does not make the caller a candidate.

        Raises:
            AcquireTimeout: no leader was elected in time.
            Unavailable, ServiceBusy: see `Client.acquire`.

        >>> election = client.election("primary")
        >>> with election.campaign(b"10.0.0.1:80"):
        ...     print(election.wait_for_leader(timeout=30).value)
        b'10.0.0.1:80'
        """
        deadline = Deadline(time.monotonic, timeout)

        def fetch() -> Leader | None:
            longest_s = self._client._connection.request_timeout_ms / 1000
            while True:
                try:
                    return self.leader(timeout=max(RESPONSE_GRACE_MS / 1000, deadline.remaining_at_most(longest_s)))
                except Unavailable:  # like a lock, it waits out an outage
                    if deadline.expired:
                        raise
                self._client._connection.sleep(deadline.remaining_at_most(OUTAGE_RETRY_S))

        if (leader := fetch()) is not None:  # this also reports an outage in time, which a new watch would not
            return leader
        with Observation(self._client, self._name, fetch=fetch, backlog_max=BACKLOG_MAX) as observation:
            while observation._advance(deadline):
                if (leader := observation._last[0]) is not None:
                    return leader
        raise AcquireTimeout(f"no leader of {format_name(subpath(self._name))} was elected in time")

    def candidates(self, *, timeout: Duration | None = None) -> list[Leader]:
        """Return the leader, followed by the waiting candidates in queue order. A waiter's `token` is 0."""
        return list_candidates(self._client.describe(self._name, timeout=timeout), self._name)

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator that yields the current leader (or None) and then each change. Close it after use."""
        return Observation(self._client, self._name, fetch=self.leader, backlog_max=BACKLOG_MAX)

    def stable(self) -> StableLeadership:
        """Return a context manager that detects leader changes. See `StableLeadership`."""
        return StableLeadership(self)
