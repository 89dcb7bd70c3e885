"""Leases that the caller passes to a transaction, which neither acquires nor releases them.

Such a lease can commit many times with one token. See `Fence.is_reused` for what makes that safe.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from ..client.aio.lease import Lease as AsyncLease
from ..client.errors import AcquireTimeout, LockMisused
from ..client.shared.lease import BaseLease, was_released
from ..client.shared.task_leases import OwnLease, is_same_party, list_block_leases
from ..client.sync.default_client import default_client
from ..client.sync.lease import Lease
from ..core.text import format_name
from ..core.wire.resources import WRITE, Resource, covers

AwaitResult = Callable[[Awaitable[bool]], bool]
"""Awaits from blocking code that runs in an event loop, as SQLAlchemy's does."""

ever_borrowed: Final[weakref.WeakKeyDictionary[BaseLease, dict[str, object]]] = weakref.WeakKeyDictionary()
"""This belongs to the process, because a transaction can lend its own lease to another session or thread.

For each database, it has an object that stands for the lease's latest commit, which the fence row does not show.
"""


def find_last_commit(lease: BaseLease, database: str) -> object:
    return ever_borrowed.get(lease, {}).get(database)


def record_commit(lease: BaseLease, database: str) -> None:
    """Call this before the commit, while the fence is locked, so that whoever locks it next has the new value."""
    if lease in ever_borrowed:
        ever_borrowed[lease][database] = object()


def check_before_commit(lease: BaseLease) -> None:
    """Raise if this process knows that a borrowed lease no longer excludes others."""
    if was_released(lease) and lease.loss is None:  # not LeaseLost, because a retry would fail in the same way
        raise LockMisused(
            f"{format_name(lease.path)} was released before the commit; end the outermost transaction inside the "
            "lock's block. With Django's ATOMIC_REQUESTS, decorate the view with @transaction.non_atomic_requests"
        )
    lease.check()
    if any(resource.mode != WRITE for resource in lease.resources):
        raise LockMisused(f"{format_name(lease.path)} is no longer exclusive; call share() only after the commit")


def ask_if_held(lease: Lease | AsyncLease, await_result: AwaitResult | None) -> bool:
    """Ask the service. Either the lease or the database connection may use asyncio without the other."""
    if isinstance(lease, AsyncLease):
        ask = lease._validate  # noqa: SLF001 - package-private
        return await_result(ask()) if await_result else lease._connection.run_from_thread(ask)  # noqa: SLF001 - likewise
    ask_blocking = lease._validate  # noqa: SLF001 - likewise
    return await_result(asyncio.to_thread(ask_blocking)) if await_result else ask_blocking()


def has_default_names(lease: OwnLease) -> bool:
    """Return whether a lease is from the cluster and namespace in which transactions lock names."""
    client = default_client()
    return lease.namespace == client.namespace and is_same_party(lease._protocol, client._connection.protocol)  # noqa: SLF001 - package-private


@contextmanager
def advising_to_borrow(resources: list[Resource]) -> Iterator[None]:
    """Extend the error of an acquire that has failed because a plain lock around it covers the same name."""
    try:
        yield
    except (LockMisused, AcquireTimeout) as error:
        leases = [lease for lease in list_block_leases() if lease.held and has_default_names(lease)]
        if any(covers(held, wanted) for lease in leases for held in lease.resources for wanted in resources):
            error.args = (f"{error}. To commit inside the enclosing lock's block, pass its lease instead of the name",)
        raise
