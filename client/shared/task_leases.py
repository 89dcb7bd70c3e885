"""Tracks which leases of the default client each thread or task is holding, so that it never waits for itself.

Every use of `lessor.lock` creates a new object, so the object's own acquisitions would not reveal a self-deadlock.
"""

import weakref
from collections.abc import Iterable, Sequence
from typing import Protocol

from ...core.wire.resources import READ, WRITE, Resource, overlaps
from ..errors import LockMisused
from ..resources import format_resources
from .lease import BaseLease


class Holder(Protocol):
    def blocking_leases(self) -> Iterable[BaseLease]:
        """Return the leases that cannot be released while the current task is waiting."""


_holders: "weakref.WeakValueDictionary[int, weakref.WeakSet[Holder]]" = weakref.WeakValueDictionary()


def register(task_id: int, holder: Holder) -> object:
    """Record a holder for as long as the caller keeps both it and the returned object."""
    holders = _holders.setdefault(task_id, weakref.WeakSet())
    holders.add(holder)
    return holders


def check_wait(task_id: int, resources: Sequence[Resource]) -> None:
    """Raise LockMisused if the resources conflict with a lease that the task holds."""
    for holder in list(_holders.get(task_id, ())):
        for lease in holder.blocking_leases():
            if lease.held and any(_conflicts(held, wanted) for held in lease.resources for wanted in resources):
                raise LockMisused(
                    f"{format_resources(resources)} would wait forever, because the caller already holds "
                    f"{lease.name!r}; take the lock only once, or release it first"
                )


def _conflicts(left: Resource, right: Resource) -> bool:
    return {left.mode, right.mode} in ({WRITE}, {READ, WRITE}) and overlaps(left.path, right.path)
