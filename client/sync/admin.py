# Generated from client/aio/admin.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Client calls that keep no local state: semaphores, pins, namespaces, registers, events and keys."""

from functools import partial

from ...core.errors import LessorError
from ...core.wire.commands import KEEP, Operation
from ...core.wire.results import NamespaceInfo, PinInfo, Result, SemaphoreInfo
from ...core.wire.validation import check_operation
from .. import operations
from ..durations import Duration, ttl_to_milliseconds
from ..normalization import normalize
from ..operations import (
    Events,
    Namespace,
    Pinned,
    PreparedRequest,
    Register,
    RegisterView,
    Semaphore,
    Session,
    Steps,
    Transaction,
)
from ..resources import Name, to_path
from ..shared.connection import to_deadline, with_deadline
from .connection import BlockingConnection
lazy from .. import access, holders
lazy from ..access import KeyRule


class AdminClient:
    """Sends the requests that `operations`, `holders` and `access` prepare, and returns their parsed results."""

    def __init__(self, connection: BlockingConnection, namespace: str) -> None:
        self.namespace = namespace
        self._connection = connection

    def create_semaphore(self, name: Name, limit: int, data: bytes = b"", *, timeout: Duration | None = None) -> None:
        """Create a semaphore with `limit` units. It exists until it is deleted.

        Raises:
            SemaphoreExists: the semaphore already exists; nothing was changed.
            SemaphoreInUse: the name has holders or waiters, but is not a semaphore.

        >>> client.create_semaphore("workers", 4)
        >>> with client.lock(lessor.units("workers", 3)):
        ...     print([(pool.name, pool.units, pool.limit) for pool in client.semaphores()])
        [('workers', 3, 4)]
        >>> print(client.update_semaphore("workers", b"since March"))
        True
        >>> client.delete_semaphore("workers")
        """
        self._run(operations.create_semaphore(self.namespace, name, limit, data), timeout)

    def update_semaphore(self, name: Name, data: bytes, *, timeout: Duration | None = None) -> bool:
        """Replace a semaphore's data. Return False if it already had this data.

        Raises:
            NoSuchSemaphore: the semaphore does not exist.
        """
        return self._run(operations.update_semaphore(self.namespace, name, data), timeout)

    def resize_semaphore(self, name: Name, limit: int, *, timeout: Duration | None = None) -> bool:
        """Change a semaphore's limit. Return False if it already had this limit.

        Current holders keep their units. If the limit is lowered, no more are granted until enough have been released.

        Raises:
            NoSuchSemaphore: the semaphore does not exist.
            SemaphoreInUse: a waiter has requested more than `limit` units.

        >>> client.create_semaphore("workers", 1)
        >>> with client.semaphore("workers"):
        ...     print(client.resize_semaphore("workers", 2))
        ...     with client.semaphore("workers"):
        ...         print("two at a time")
        True
        two at a time
        >>> client.delete_semaphore("workers")
        """
        return self._run(operations.resize_semaphore(self.namespace, name, limit), timeout)

    def delete_semaphore(self, name: Name, *, force: bool = False, timeout: Duration | None = None) -> None:
        """Delete a semaphore. With `force`, delete it even if it is in use, and notify its holders and waiters.

        Raises:
            NoSuchSemaphore: the semaphore does not exist.
            SemaphoreInUse: the semaphore has holders or waiters.
        """
        self._run(operations.delete_semaphore(self.namespace, name, force=force), timeout)

    def pin(self, name: Name, entity: str, *, timeout: Duration | None = None) -> bool:
        """Prevent the leases on a name from expiring until `entity` unpins it.

        Leases below the name are not affected. Return False if `entity` had already pinned the name.

        Raises:
            ServiceBusy: a service limit has been reached.

        >>> print(client.pin("x", "upgrade"))
        True
        >>> print([(pin.name, pin.entities) for pin in client.pins()])
        [('x', ('upgrade',))]
        >>> print(client.unpin("x", "upgrade"))
        True
        """
        return self._run(operations.pin(self.namespace, name, entity), timeout)

    def unpin(self, name: Name, entity: str, *, timeout: Duration | None = None) -> bool:
        """Remove `entity`'s pin. Return False if there was no such pin.

        Once it is no longer pinned, a lease that is past its TTL expires immediately.
        """
        return self._run(operations.unpin(self.namespace, name, entity), timeout)

    def claim(
        self, name: Name, holder: str, duration: Duration, data: bytes = b"", *, timeout: Duration | None = None
    ) -> int:
        """Acquire or extend a lease on behalf of `holder` so that it lasts for `duration`, and return its token.

        As in Juju, the lease is not tied to a session. Any client that knows the holder's name can extend it, and it
        expires if none does. Unless `data` is empty, it replaces the data of an existing lease. For a lease that is
        renewed automatically, use lessor's `lock` function.

        Raises:
            ClaimDenied: the name is held by someone else, or `holder` has a lease from `acquire` that could end sooner,
                because it is not detached or has a `max_hold`. The denial is definite: nothing was changed.

        >>> token = client.claim("redis", "redis/0", 60)
        >>> print(client.extend("redis", "redis/0", 120) == token)
        True
        >>> print(client.check_holder("redis", "redis/0") == token)
        True
        >>> print(client.revoke("redis", "redis/0"))
        True
        """
        path, ttl_ms = to_path(name), ttl_to_milliseconds(duration, "duration")
        lease = self._run_steps(
            holders.claim(
                self.namespace, path, normalize(holder), ttl_ms, normalize(data), clock_ms=self._lease_clock_ms
            ),
            timeout,
        )
        return lease.token

    def extend(self, name: Name, holder: str, duration: Duration, *, timeout: Duration | None = None) -> int:
        """Extend `holder`'s lease so that it lasts for `duration` from now, and return its token.

        As in Juju, this never shortens the lease. A lease from `acquire` can still be released by its client.

        Raises:
            NotHeldError: `holder` does not hold the lease.
            ClaimDenied: the lease would reach its `max_hold` sooner. It was not extended.
        """
        lease = self._run_steps(
            holders.extend(
                self.namespace,
                to_path(name),
                normalize(holder),
                ttl_to_milliseconds(duration, "duration"),
                clock_ms=self._lease_clock_ms,
            ),
            timeout,
        )
        return lease.token

    def revoke(self, name: Name, holder: str, *, timeout: Duration | None = None) -> bool:
        """Revoke `holder`'s lease, as in Juju. Return False if nobody holds the name exclusively.

        Raises:
            NotHeldError: the name is held by someone else.
        """
        return self._run_steps(holders.revoke(self.namespace, to_path(name), normalize(holder)), timeout)

    def check_holder(self, name: Name, holder: str, *, timeout: Duration | None = None) -> int:
        """Return the token of `holder`'s lease, like Juju's Token.Check.

        Raises:
            NotHeldError: `holder` does not hold the lease.
        """
        lease = self._run_steps(holders.check(self.namespace, to_path(name), normalize(holder)), timeout)
        return lease.token

    def create_namespace(
        self,
        name: str,
        *,
        default_ttl: Duration = 0,
        ttl_max: Duration = 0,
        session_grace: Duration = 0,
        lock_delay: Duration = 0,
        claims_max: int = 0,
        timeout: Duration | None = None,
    ) -> None:
        """Create a namespace with its own settings.

        Args:
            name: the name of the namespace.
            default_ttl: the TTL of leases that are acquired without one, which would otherwise last as long as their
                session.
            ttl_max: the longest TTL that clients may request.
            session_grace: extra time given to sessions after a leader change.
            lock_delay: how long a name stays unavailable after its lease ends without being released by its holder.
            claims_max: the maximum number of concurrent claims.
            timeout: how long to wait for the service.

        Raises:
            NamespaceExists: the namespace already exists.

        >>> client.create_namespace("reports", ttl_max=60)
        >>> print(client.alter_namespace("reports", lock_delay=5))
        True
        >>> print(client.describe_namespace("reports").ttl_max)
        60.0
        >>> print([namespace.name for namespace in client.namespaces() if namespace.created])
        ['reports']
        >>> client.drop_namespace("reports")
        """
        config = operations.build_namespace_config(
            unset=0,
            default_ttl=default_ttl,
            ttl_max=ttl_max,
            session_grace=session_grace,
            lock_delay=lock_delay,
            claims_max=claims_max,
        )
        self._run(operations.create_namespace(name, config), timeout)

    def alter_namespace(
        self,
        name: str,
        *,
        default_ttl: Duration | None = None,
        ttl_max: Duration | None = None,
        session_grace: Duration | None = None,
        lock_delay: Duration | None = None,
        claims_max: int | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Change the given settings of a namespace. Return False if nothing changed.

        Existing leases are not affected.

        Raises:
            NoSuchNamespace: the namespace was never created.
        """
        config = operations.build_namespace_config(
            unset=KEEP,
            default_ttl=default_ttl,
            ttl_max=ttl_max,
            session_grace=session_grace,
            lock_delay=lock_delay,
            claims_max=claims_max,
        )
        return self._run(operations.alter_namespace(name, config), timeout)

    def drop_namespace(self, name: str, *, force: bool = False, timeout: Duration | None = None) -> None:
        """Delete a namespace. With `force`, delete its contents too.

        Raises:
            NoSuchNamespace: the namespace is empty and was never created.
            NamespaceInUse: the namespace is not empty.
        """
        self._run(operations.drop_namespace(name, force=force), timeout)

    def describe_namespace(self, name: str | None = None, *, timeout: Duration | None = None) -> Namespace:
        """Return the settings and usage of a namespace, by default the client's own."""
        return self._run(operations.describe_namespace(self.namespace if name is None else name), timeout)

    def read_register(self, name: Name, *, timeout: Duration | None = None) -> Register:
        """Return a name's fenced register. The result is falsy if nothing is stored."""
        return self._run(operations.read_register(self.namespace, name), timeout)

    def write_register(
        self, name: Name, data: bytes, token: int, *, version: int | None = None, timeout: Duration | None = None
    ) -> Register:
        """Write a name's fenced register, using the token of any current lease that covers the name.

        Raises:
            VersionConflict: the register's version is not `version`; nothing was written.
            NotHeldError: there is no current lease with this token.
            NotCovered: the lease does not cover `name` in write mode.

        >>> with client.lock("state") as lease:
        ...     written = client.write_register("state", b"day 5", lease.token, version=0)
        ...     print(client.read_register("state").data)
        ...     print(client.erase_register("state", lease.token, version=written.version))
        b'day 5'
        True
        """
        return self._run(operations.write_register(self.namespace, name, token, data, version), timeout)

    def erase_register(
        self, name: Name, token: int, *, version: int | None = None, timeout: Duration | None = None
    ) -> bool:
        """Erase a name's fenced register. Return False if there was none. See `write_register` for the exceptions."""
        return self._run(operations.erase_register(self.namespace, name, token, version), timeout)

    def purge_registers(
        self, name: Name, *, below: bool = False, version: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Erase a name's register without holding a lease, and return the number of registers erased.

        With `below`, also erase all registers below the name. This works even when the replicated state is full. A
        large purge takes several requests, so call it again if it fails.

        Raises:
            NotAllowed: this client's key lacks the `manage` right for the name.
            VersionConflict: only one register was named, and its version is not `version`; nothing was erased.

        >>> with client.lock("jobs") as lease:
        ...     _ = lease.write(b"done", ("jobs", "7"))
        >>> print(client.purge_registers("jobs", below=True))
        1
        """
        return self._run_steps(
            operations.purge_registers(self.namespace, to_path(name), below=below, version=version), timeout
        )

    def transact(self, transaction: Transaction, *, timeout: Duration | None = None) -> None:
        """Execute a transaction atomically.

        Raises:
            TransactionDeclined: a check or a step failed; nothing was changed.

        >>> with client.lock("ledger") as lease:
        ...     checks = client.transaction().if_held(lease.token).if_version("ledger", 0)
        ...     client.transact(checks.write("ledger", b"day 5", lease.token).release(lease.token))
        >>> print(client.read_register("ledger").data)
        b'day 5'
        """
        self._run(operations.transact(transaction), timeout)

    def break_lease(self, token: int, reason: str, *, timeout: Duration | None = None) -> None:
        """Forcibly end the lease with this token. Its holder is notified and receives `reason`.

        Raises:
            NotHeldError: there is no current lease with this token.

        >>> lease = client.acquire("x", ttl=30)
        >>> client.break_lease(lease.token, "host h7 is gone")
        >>> _ = lease.lost.wait()
        >>> print(lease.lost_reason)
        host h7 is gone
        """
        self._run(operations.break_lease(token, reason), timeout)

    def events(
        self, name: Name | None = None, *, since: int, below: bool = False, timeout: Duration | None = None
    ) -> Events:
        """Return the events for a name after revision `since`.

        With `below`, include the names below it. If `name` is None, include all names in all namespaces. Each call
        returns at most a few hundred events; to continue, pass `events.revision` as `since`.

        >>> since = client.revision()
        >>> with client.lock("x"):
        ...     print([event.kind for event in client.events("x", since=since).events])
        ['granted']
        """
        return self._run(
            operations.events_since("" if name is None else self.namespace, name, since, below=below), timeout
        )

    def revision(self, *, timeout: Duration | None = None) -> int:
        """Return the revision of the latest event in any namespace.

        To avoid missing changes, call this first, then `describe` or `leases`, then `watch(..., since=revision)`. The
        watch may repeat changes that those results already reflect.
        """
        return self._run(operations.latest_revision(), timeout).revision

    def transaction(self) -> Transaction:
        """Return an empty transaction for this namespace. Add checks and steps to it, then pass it to `transact`."""
        return Transaction(self.namespace)

    def semaphores(self, *, all_namespaces: bool = False, timeout: Duration | None = None) -> list[Semaphore]:
        """Return the explicitly created semaphores in this namespace, or in all namespaces."""
        namespace = operations.namespace_filter(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(
            operations.list_records("semaphores", namespace, SemaphoreInfo, view=operations.to_semaphore), timeout
        )

    def pins(self, *, all_namespaces: bool = False, timeout: Duration | None = None) -> list[Pinned]:
        """Return the pinned names and the entities that pin them, in this namespace or in all namespaces."""
        namespace = operations.namespace_filter(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.list_records("pins", namespace, PinInfo, view=operations.to_pinned), timeout)

    def registers(
        self,
        name: Name | None = None,
        *,
        data: bool = False,
        all_namespaces: bool = False,
        timeout: Duration | None = None,
    ) -> list[RegisterView]:
        """Return the registers at or below `name`, or else all those in this namespace or in all namespaces.

        With `name` or `data`, the result is one consistent read: it shows all the registers at a single instant.
        Otherwise, a long listing may reflect only some of the concurrent writes.

        Args:
            name: the path to list. Pass `()` for the whole namespace.
            data: include the contents of each register.
            all_namespaces: list every namespace. This cannot be combined with a name.
            timeout: how long to wait for the whole listing.

        Raises:
            ServiceBusy: the registers do not fit in one response (500 of them, or 256 kB), and kept changing.

        >>> with client.lock("cluster") as lease:
        ...     _ = lease.write(b"db-1", ("cluster", "leader"))
        >>> print([(register.name, register.data) for register in client.registers("cluster", data=True)])
        [('cluster/leader', b'db-1')]
        """
        namespace = operations.namespace_filter(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.list_registers(namespace, name, data=data), timeout)

    def namespaces(self, *, timeout: Duration | None = None) -> list[Namespace]:
        """Return all namespaces, including those that are in use but were never explicitly created."""
        return self._run_steps(
            operations.list_records("namespaces", "", NamespaceInfo, view=operations.to_namespace), timeout
        )

    def sessions(self, *, all_namespaces: bool = False, timeout: Duration | None = None) -> list[Session]:
        """Return the sessions in this namespace, or in all namespaces.

        >>> with client.lock("x"):
        ...     print([session.held for session in client.sessions()])
        [1]
        """
        namespace = operations.namespace_filter(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.search_sessions(namespace), timeout)

    def allow_key(
        self,
        name: str,
        key: str = "",
        *,
        right: str | None = None,
        namespace: str | None = None,
        under: Name | None = None,
        sessions: int | None = None,
        claims: int | None = None,
        requests: int | None = None,
        bytes: int | None = None,  # noqa: A002 - named like the other quotas
        timeout: Duration | None = None,
    ) -> bool:
        """Authorize a public key, grant a right or set quotas under a key name. Return False if nothing changed.

        For each quota, None keeps the current value and 0 removes the limit.

        Args:
            name: the key name. Several keys may have the same name, in which case they share its rights and quotas.
            key: the public key to add, if any.
            right: `see`, `hold`, `manage` or `operate`. Each right includes the preceding ones. `operate` is always
                cluster-wide.
            namespace: the namespace to which the right applies, or None for all namespaces.
            under: the subtree to which the right applies, or None for the whole namespace.
            sessions: the maximum number of open sessions.
            claims: the maximum number of leases held or waited for.
            requests: the maximum number of requests per second.
            bytes: the maximum amount of stored data. If this is 0 and any other quota is set, the maximum is a quarter
                of the state size limit.
            timeout: how long to wait for the service.

        Raises:
            NotAllowed: this client's key lacks the `operate` right.

        >>> print(client.allow_key("ann", "ab" * 32, right="hold", namespace="reports", under=("nightly",)))
        True
        >>> print([(rule.name, rule.rights) for rule in client.keys()])
        [('ann', (KeyRight(right='hold', namespace='reports', path=('nightly',)),))]
        >>> print(client.revoke_key("ann"), client.keys())
        True []
        """
        return self._run(
            access.allow_key(name, key, right, namespace, under, (sessions, claims, requests, bytes)), timeout
        )

    def revoke_key(
        self,
        name: str,
        key: str = "",
        *,
        right: str | None = None,
        namespace: str | None = None,
        under: Name | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Revoke a public key or a right, effective immediately. If neither is given, revoke everything under `name`.

        The arguments are the same as for `allow_key`. Return False if there was no such key or right.

        Raises:
            BadRequest: `namespace` or `under` is given with neither a key nor a right; nothing was revoked.
        """
        return self._run(access.revoke_key(name, key, right, namespace, under), timeout)

    def keys(self, *, timeout: Duration | None = None) -> list[KeyRule]:
        """Return the keys stored in the cluster, with their rights. Keys in the nodes' key files have all rights."""
        return list(map(access.to_key_rule, self._run_steps(access.list_keys(), timeout)))

    def _execute(self, operation: Operation, deadline_ms: int | None = None) -> Result:
        """Validate and send an operation, and return its raw result."""
        operation = normalize(operation)
        check_operation(operation)
        start = partial(self._connection.protocol.dispatch, operation)
        result: Result = self._connection.request(with_deadline(start, deadline_ms))
        return result

    def _run[T](self, request: PreparedRequest[T], timeout: Duration | None) -> T:
        return request.parse(self._execute(request.operation, to_deadline(timeout)))

    def _lease_clock_ms(self) -> int:
        return self._connection.protocol.anchor.clock_ms

    def _run_steps[T](self, steps: Steps[T], timeout: Duration | None = None) -> T:
        return self._run_steps_until(steps, to_deadline(timeout))

    def _run_steps_until[T](self, steps: Steps[T], deadline_ms: int | None) -> T:
        operation = next(steps)
        while True:
            try:
                try:
                    result = self._execute(operation, deadline_ms)
                except LessorError as error:
                    operation = steps.throw(error)
                else:
                    operation = steps.send(result)
            except StopIteration as stop:
                outcome: T = stop.value
                return outcome
