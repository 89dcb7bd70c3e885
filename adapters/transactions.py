"""What the Django and SQLAlchemy adapters share: leases that last as long as transactions."""

import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from ..client.aio.lease import Lease as AsyncLease
from ..client.errors import BadRequest, LessorError, LockMisused
from ..client.resources import ResourceSpec, format_resources, to_resources
from ..client.runtime.green import spawned_greenlet
from ..client.shared import task_leases
from ..client.shared.lease import BaseLease, was_released
from ..client.sync.lease import Lease
from ..core.text import format_name
from ..core.wire.resources import WRITE, Resource, covers
from .borrowed_leases import ever_borrowed, has_default_names


def exclusive_resources(name: ResourceSpec | BaseLease) -> tuple[Resource, ...]:
    """Return the resources to lock, in the order in which all transactions lock their fence rows."""
    if isinstance(getattr(name, "lease", None), BaseLease):
        raise BadRequest(f"a transaction cannot be fenced by a {type(name).__name__}; pass its lease")
    if isinstance(name, list) and not all(isinstance(item, Resource) for item in name):
        raise BadRequest('a path must be a tuple; for several names, pass [lessor.write("a"), lessor.write("b", 1)]')
    resources = name.resources if isinstance(name, BaseLease) else to_resources(name)
    if any(resource.mode != WRITE or not resource.path for resource in resources):
        raise BadRequest(
            "a transaction can only be fenced by exclusive locks on names; pass a name, a path, a list of "
            "write(...), or the lease of such a lock"
        )
    return tuple(sorted(set(resources), key=lambda resource: resource.path))


class _Holder:
    def __init__(self, leases: Iterable[BaseLease]) -> None:
        self._leases = leases

    def blocking_leases(self) -> list[BaseLease]:
        return list(self._leases)


class TransactionLeases[L: Lease | AsyncLease]:
    """The leases of one thread or session, each with the transactions that depend on it.

    Transactions share leases, so that locking a name again, even in another database, does not wait for itself.
    """

    def __init__(self) -> None:
        self._users: dict[L, set[Hashable]] = {}
        self._borrowed: set[L] = set()  # those that the caller releases
        self._committed: set[tuple[L, Hashable]] = set()
        self._retired: set[L] = set()  # lost, and no longer shared
        self._greenlet: weakref.ref[Any] | None = None  # the last user; None for a thread
        self._depth = 0
        self._holder: _Holder | None = None  # registered weakly

    @contextmanager
    def excluding_other_greenlets(self) -> Iterator[None]:
        """Reserve the leases for the calling greenlet, during the block and for as long as any is held.

        Unless threads are patched, greenlets share thread-local connections. A second greenlet would pass for a nested
        block, and work under the first one's lease (P3).
        """
        current, previous = spawned_greenlet(), None if self._greenlet is None else self._greenlet()
        has_ended = self._greenlet is not None and (previous is None or previous.dead)
        if (self._depth or self._users) and previous is not current and not has_ended:
            raise LockMisused(
                "another greenlet has a locked transaction on this connection or session; give each greenlet its own, "
                "for example by calling gevent's monkey.patch_all() before importing Django or SQLAlchemy"
            )
        self._greenlet = None if current is None else weakref.ref(current)
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1

    def find_missing(self, resources: tuple[Resource, ...]) -> list[Resource]:
        """Return the resources that must still be acquired.

        Raises:
            LockMisused: acquiring them would wait for a lease that is held here.
        """
        missing = [resource for resource in resources if self._find(resource) is None]
        for lease in self._list_shareable():
            if any(covers(resource, held) for resource in missing for held in lease.resources):
                raise LockMisused(
                    f"{format_resources(missing)} would wait forever for {format_name(lease.path)}, which this "
                    "transaction holds; lock the shorter path first"
                )
        return missing

    def retire_lost(self) -> None:
        """Let the names of lost leases be acquired again. The transactions that depend on them still cannot commit."""
        self._retired = {lease for lease in list(self._users) if lease.loss is not None}

    def attribute_to(self, task_id: int) -> None:
        """Count the leases as this thread's or greenlet's own, and no longer as its predecessor's."""
        self._holder = _Holder(self._users.keys())
        task_leases.register(task_id, self._holder)

    @contextmanager
    def sharing(
        self, transaction: Hashable, resources: tuple[Resource, ...], acquired: L | None, given: L | None = None
    ) -> Iterator[list[tuple[Resource, L]]]:
        """Yield each resource with its lease. Unless the block fails, the leases then last until `end(transaction)`.

        `given` is the lease that the caller has passed instead of a name.
        """
        if given is not None and given not in self._users:
            ever_borrowed.setdefault(given, {})
        try:
            if acquired is not None:
                self._users[acquired] = set()
            pairs = [(resource, lease) for resource in resources if (lease := given or self._find(resource))]
            for _, lease in pairs:
                # Its second commit would leave the fence row unchanged, so a successor could miss it.
                if (lease, transaction) in self._committed and lease not in self._borrowed:
                    raise LockMisused(  # noqa: TRY301
                        f"{format_name(lease.path)} is held for a transaction in another database, and this database "
                        "has already committed under that lease; make the changes to this database in a single "
                        "transaction"
                    )
            yield pairs
            for _, lease in pairs:
                if lease not in self._users:
                    self._borrowed.add(lease)
                self._users.setdefault(lease, set()).add(transaction)
        except BaseException:
            if acquired is not None:
                self._users.pop(acquired, None)
                acquired._release_in_background()  # noqa: SLF001 - package-private
            raise

    def end(self, transaction: Hashable, release: Callable[[L], object], *, committed: bool = False) -> None:
        """Release the leases that only this transaction depended on."""
        # A finalizer may call this at any time, even while another transaction's new lease has no user yet.
        unused = [lease for lease, users in self._users.items() if users == {transaction}]
        for lease, users in self._users.items():
            if committed and transaction in users:
                self._committed.add((lease, transaction))
            users.discard(transaction)
        self._committed = {entry for entry in self._committed if entry[0] not in unused}
        for lease in self._borrowed.intersection(unused):
            unused.remove(lease)
            del self._users[lease]
            self._borrowed.remove(lease)
        try:
            for lease in unused:
                # The outcome of the transaction is final, and must not look like a failure.
                with suppress(LessorError):
                    release(lease)
        finally:
            for lease in unused:
                del self._users[lease]
                lease._release_in_background()  # noqa: SLF001 - in case of an interruption

    def is_open(self, transaction: Hashable) -> bool:
        return any(transaction in users for users in list(self._users.values()))

    def _list_shareable(self) -> list[L]:
        """A transaction can outlast the jobs that have lent it their leases, as the one around a test does."""
        return [
            lease
            for lease in self._users
            if lease not in self._retired
            and (lease not in self._borrowed or (has_default_names(lease) and not was_released(lease)))
        ]

    def _find(self, resource: Resource) -> L | None:
        leases = self._list_shareable()
        return next((lease for lease in leases if any(covers(held, resource) for held in lease.resources)), None)
