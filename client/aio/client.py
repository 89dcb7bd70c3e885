"""The asyncio client: everything that can be done with leases, and the recipes as methods."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import ParamSpec, TypeVar, Unpack

from ..durations import Duration
from ..resources import Name
from ..shared.client import Options, check_option_names
from ..shared.recipes import Skipped
from .lease import Lease, OnLost
from .lease_client import LeaseClient
from .lock import Lock
from .recipes.barrier import Barrier, DoubleBarrier
from .recipes.election import Election
from .recipes.gate import Gate
from .recipes.group import Group
from .recipes.party import Party
from .recipes.reentrant_lock import ReentrantLock
from .recipes.semaphore import Semaphore
from .recipes.singleton import singleton
from .recipes.stable_leadership import StableLeadership
from .recipes.workers import Workers

__all__ = ["Client", "Lease", "Lock", "connect"]

P = ParamSpec("P")
R = TypeVar("R")


class Client(LeaseClient):
    """A client of the service. One is enough: all tasks of an event loop may use it."""

    def semaphore(self, name: Name, limit: int | None = None, *, ttl: Duration | None = 30.0) -> Semaphore:
        """Return a semaphore, to acquire and release its units: see `lessor.recipes.Semaphore`."""
        return Semaphore(self, name, limit, ttl=ttl)

    def reentrant_lock(self, name: Name, *, ttl: Duration | None = 30.0) -> ReentrantLock:
        """Return a lock that its holder enters again at once: see `lessor.recipes.ReentrantLock`."""
        return ReentrantLock(self, name, ttl=ttl)

    def election(self, name: Name, *, ttl: Duration | None = 30.0) -> Election:
        """Return an election, to campaign in or to observe: see `lessor.recipes.Election`."""
        return Election(self, name, ttl=ttl)

    def stable_leadership(self, name: Name) -> StableLeadership:
        """Return a scope that is told when the leadership changes: see `lessor.recipes.StableLeadership`."""
        return Election(self, name).stable()

    def barrier(self, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> Barrier:
        """Return a barrier for this many parties: see `lessor.recipes.Barrier`."""
        return Barrier(self, name, parties, ttl=ttl)

    def double_barrier(self, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> DoubleBarrier:
        """Return a barrier to begin and to end at together: see `lessor.recipes.DoubleBarrier`."""
        return DoubleBarrier(self, name, parties, ttl=ttl)

    def gate(self, name: Name) -> Gate:
        """Return a gate, at which all wait until somebody opens it: see `lessor.recipes.Gate`."""
        return Gate(self, name)

    def party(self, name: Name, *, ttl: Duration | None = 30.0) -> Party:
        """Return a party, to join or to look at: see `lessor.recipes.Party`."""
        return Party(self, name, ttl=ttl)

    def group(self, name: Name, *, ttl: Duration | None = 30.0) -> Group:
        """Return a group, which exists also without members: see `lessor.recipes.Group`."""
        return Group(self, name, ttl=ttl)

    def workers(self, names: Iterable[Name], capacity: int, *, ttl: Duration | None = 30.0) -> Workers:
        """Return a worker that takes up to `capacity` of the named tasks: see `lessor.recipes.Workers`."""
        return Workers(self, names, capacity, ttl=ttl)

    def singleton(
        self,
        name: Name,
        *,
        timeout: Duration | None = 0,
        min_hold: Duration = 0,
        ttl: Duration = 30.0,
        on_lost: OnLost | None = None,
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R | Skipped]]]:
        """Make a function run on one host at a time: see `lessor.recipes.singleton`."""
        return singleton(name, client=self, timeout=timeout, min_hold=min_hold, ttl=ttl, on_lost=on_lost)


def connect(
    endpoints: str | Sequence[str] | None = None, namespace: str = "default", **options: Unpack[Options]
) -> Client:
    """Return a client of the service at `endpoints` (None: those in LESSOR_ENDPOINTS); see `Client` for the options.

    >>> async def example(_):
    ...     async with connect(node.endpoints, namespace="reports") as client:
    ...         print(await client.leases())
    >>> run(example)
    []
    """
    check_option_names(options)
    return Client(endpoints, namespace, **options)
