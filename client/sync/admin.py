# Generated from client/aio/admin.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Client calls that keep no local state: semaphores, pins, namespaces, registers, events and keys."""

from functools import partial

from ...core.wire.commands import KEEP, Operation
from ...core.wire.results import NamespaceInfo, PinInfo, RegisterInfo, Result, SemaphoreInfo, SessionInfo
from ...core.wire.validation import check
from .. import access, holders, operations
from ..access import KeyRule
from ..durations import Duration, ttl_milliseconds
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
    T,
    Transaction,
)
from ..plain import plain
from ..resources import Name, path_of
from .connection import BlockingConnection


class AdminClient:
    """Sends the requests that `operations`, `holders` and `access` prepare, and returns their parsed results."""

    def __init__(self, connection: BlockingConnection, namespace: str) -> None:
        self.namespace = namespace
        self._connection = connection

    def create_semaphore(self, name: Name, limit: int, data: bytes = b"") -> None:
        """Make a semaphore of `limit` units that stays until it is deleted.

        Raises:
            SemaphoreExists: it exists already; nothing was changed.
            SemaphoreInUse: the name is held or waited for without a semaphore.

        >>> client.create_semaphore("workers", 4)
        >>> with client.lock(lessor.units("workers", 3)):
        ...     print([(found.name, found.units, found.limit) for found in client.semaphores()])
        [('workers', 3, 4)]
        >>> print(client.update_semaphore("workers", b"since March"))
        True
        >>> client.delete_semaphore("workers")
        """
        self._run(operations.create_semaphore(self.namespace, name, limit, data))

    def update_semaphore(self, name: Name, data: bytes) -> bool:
        """Replace the data of a semaphore; False if it was the same.

        Raises:
            NoSuchSemaphore: it was not created.
        """
        return self._run(operations.update_semaphore(self.namespace, name, data))

    def resize_semaphore(self, name: Name, limit: int) -> bool:
        """Change how many units a semaphore has; False if it has so many already.

        Whoever holds units keeps them. After a smaller limit nobody gets more until enough have been released.

        Raises:
            NoSuchSemaphore: it was not created.
            SemaphoreInUse: somebody waits for more units than that.

        >>> client.create_semaphore("workers", 1)
        >>> with client.semaphore("workers"):
        ...     print(client.resize_semaphore("workers", 2))
        ...     with client.semaphore("workers"):
        ...         print("two at a time")
        True
        two at a time
        >>> client.delete_semaphore("workers")
        """
        return self._run(operations.resize_semaphore(self.namespace, name, limit))

    def delete_semaphore(self, name: Name, *, force: bool = False) -> None:
        """Remove a semaphore; with `force` also while it is in use: holders and waiters are told.

        Raises:
            NoSuchSemaphore: it was not created.
            SemaphoreInUse: it is held or waited for.
        """
        self._run(operations.delete_semaphore(self.namespace, name, force=force))

    def pin(self, name: Name, entity: str) -> bool:
        """Keep the leases on a name from expiring until `entity` unpins it; False if it had pinned it already.

        Raises:
            ServiceBusy: a limit of the service is reached.

        >>> print(client.pin("x", "upgrade"))
        True
        >>> print([(found.name, found.entities) for found in client.pins()])
        [('x', ('upgrade',))]
        >>> print(client.unpin("x", "upgrade"))
        True
        """
        return self._run(operations.pin(self.namespace, name, entity))

    def unpin(self, name: Name, entity: str) -> bool:
        """Remove the pin of `entity`; a lease that is past its ttl ends at once. False if there was no such pin."""
        return self._run(operations.unpin(self.namespace, name, entity))

    def claim(self, name: Name, holder: str, duration: Duration, data: bytes = b"") -> int:
        """Take or extend the lease on a name for a holder, to `duration` from now; return its token (Juju).

        The lease belongs to no session. Any client can extend it by the holder's name, and it ends by itself.

        Raises:
            ClaimDenied: somebody else holds it; this call certainly holds nothing.

        >>> token = client.claim("redis", "redis/0", 60)
        >>> print(client.extend("redis", "redis/0", 120) == token)
        True
        >>> print(client.check_holder("redis", "redis/0") == token)
        True
        >>> print(client.revoke("redis", "redis/0"))
        True
        """
        held = self._run_steps(
            holders.claim(self.namespace, path_of(name), plain(holder), ttl_milliseconds(duration), data)
        )
        return held.token

    def extend(self, name: Name, holder: str, duration: Duration) -> int:
        """Extend the holder's lease to `duration` from now, and never shorten it; return its token (Juju).

        Raises:
            NotHeldError: the holder does not hold it.
        """
        held = self._run_steps(holders.extend(self.namespace, path_of(name), plain(holder), ttl_milliseconds(duration)))
        return held.token

    def revoke(self, name: Name, holder: str) -> bool:
        """End the holder's lease; False if nobody holds one (Juju).

        Raises:
            NotHeldError: somebody else holds it.
        """
        return self._run_steps(holders.revoke(self.namespace, path_of(name), plain(holder)))

    def check_holder(self, name: Name, holder: str) -> int:
        """Return the token of the holder's lease (Juju's Token.Check).

        Raises:
            NotHeldError: the holder does not hold it.
        """
        found = self._run_steps(holders.check(self.namespace, path_of(name), plain(holder)))
        return found.token

    def create_namespace(
        self,
        name: str,
        *,
        default_ttl: Duration = 0,
        ttl_max: Duration = 0,
        session_grace: Duration = 0,
        lock_delay: Duration = 0,
        claims_max: int = 0,
    ) -> None:
        """Create a namespace with its own settings.

        Args:
            name: of the namespace.
            default_ttl: the ttl of leases that are acquired without one, which would otherwise last as long as their
                session.
            ttl_max: the longest that may be asked for.
            session_grace: how much longer a session lives after a change of leader.
            lock_delay: how long a name stays closed after its lease ended in any way other than a release by its
                holder.
            claims_max: how many claims there may be at once.

        Raises:
            NamespaceExists: it exists already.

        >>> client.create_namespace("reports", ttl_max=60)
        >>> print(client.alter_namespace("reports", lock_delay=5))
        True
        >>> print(client.describe_namespace("reports").ttl_max)
        60.0
        >>> print([space.name for space in client.namespaces() if space.created])
        ['reports']
        >>> client.drop_namespace("reports")
        """
        config = operations.namespace_config(
            unset=0,
            default_ttl=default_ttl,
            ttl_max=ttl_max,
            session_grace=session_grace,
            lock_delay=lock_delay,
            claims_max=claims_max,
        )
        self._run(operations.create_namespace(name, config))

    def alter_namespace(
        self,
        name: str,
        *,
        default_ttl: Duration | None = None,
        ttl_max: Duration | None = None,
        session_grace: Duration | None = None,
        lock_delay: Duration | None = None,
        claims_max: int | None = None,
    ) -> bool:
        """Change the given settings; leases that are held keep theirs. False if nothing changed.

        Raises:
            NoSuchNamespace: it was not created.
        """
        config = operations.namespace_config(
            unset=KEEP,
            default_ttl=default_ttl,
            ttl_max=ttl_max,
            session_grace=session_grace,
            lock_delay=lock_delay,
            claims_max=claims_max,
        )
        return self._run(operations.alter_namespace(name, config))

    def drop_namespace(self, name: str, *, force: bool = False) -> None:
        """Remove a namespace; with `force` also what is in it.

        Raises:
            NoSuchNamespace: it was not created, and is empty.
            NamespaceInUse: it is not empty.
        """
        self._run(operations.drop_namespace(name, force=force))

    def describe_namespace(self, name: str | None = None) -> Namespace:
        """Return the settings of a namespace (the client's own), and how much is in it."""
        return self._run(operations.describe_namespace(self.namespace if name is None else name))

    def read_register(self, name: Name) -> Register:
        """Return the fenced register of a name; it is false if nothing is stored."""
        return self._run(operations.read_register(self.namespace, name))

    def write_register(self, name: Name, data: bytes, token: int, *, version: int | None = None) -> Register:
        """Write the fenced register of a name with the token of a lease that covers it, whoever holds that lease.

        Raises:
            VersionConflict: it has another version than `version`; nothing was written.
            NotHeldError: no lease of this token is held.
            NotCovered: the lease does not cover `name` with a claim to write.

        >>> with client.lock("state") as lease:
        ...     written = client.write_register("state", b"day 5", lease.token, version=0)
        ...     print(client.read_register("state").data)
        ...     print(client.erase_register("state", lease.token, version=written.version))
        b'day 5'
        True
        """
        return self._run(operations.write_register(self.namespace, name, token, data, version))

    def erase_register(self, name: Name, token: int, *, version: int | None = None) -> bool:
        """Remove the fenced register of a name; False if there was none. The errors are those of `write_register`."""
        return self._run(operations.erase_register(self.namespace, name, token, version))

    def purge_registers(self, name: Name, *, below: bool = False, version: int | None = None) -> int:
        """Erase the register of a name without a lease, with `below` also all under it; return how many there were.

        This works while the state is full. Many registers take several requests: after an error, call it again.

        Raises:
            NotAllowed: the key of this client may not manage the name.
            VersionConflict: a single register has another version than `version`; nothing was erased.

        >>> with client.lock("jobs") as lease:
        ...     _ = lease.write(b"done", ("jobs", "7"))
        >>> print(client.purge_registers("jobs", below=True))
        1
        """
        return self._run_steps(operations.purge_registers(self.namespace, path_of(name), below=below, version=version))

    def transact(self, transaction: Transaction) -> None:
        """Carry out a transaction: all of it, or nothing.

        Raises:
            TransactionDeclined: a check did not hold, or a step was impossible; nothing was carried out.

        >>> with client.lock("ledger") as lease:
        ...     parts = client.transaction().if_held(lease.token).if_version("ledger", 0)
        ...     client.transact(parts.write("ledger", b"day 5", lease.token).release(lease.token))
        >>> print(client.read_register("ledger").data)
        b'day 5'
        """
        self._run(operations.transact(transaction))

    def break_lease(self, token: int, reason: str) -> None:
        """End the lease of this token as an operator; its holder is told the reason.

        Raises:
            NotHeldError: no lease of this token is held.

        >>> lease = client.acquire("x", ttl=30)
        >>> client.break_lease(lease.token, "host h7 is gone")
        >>> _ = lease.lost.wait()
        >>> print(lease.lost_reason)
        host h7 is gone
        """
        self._run(operations.break_lease(token, reason))

    def events(self, name: Name | None = None, *, since: int, below: bool = False) -> Events:
        """Return what happened to a name (with `below` also under it; None: anywhere) after revision `since`.

        One call returns a few hundred events at most; pass `events.revision` as the next `since`.

        >>> since = client.revision()
        >>> with client.lock("x"):
        ...     print([event.kind for event in client.events("x", since=since).events])
        ['granted']
        """
        return self._run(operations.events_since("" if name is None else self.namespace, name, since, below=below))

    def revision(self) -> int:
        """Return the revision of the latest event in any namespace.

        To miss nothing, ask for it first, then call `describe` or `leases`, then `watch(..., since=revision)`. The
        watch may repeat what these calls have shown.
        """
        return self._run(operations.latest_revision()).revision

    def transaction(self) -> Transaction:
        """Return an empty transaction of this namespace: fill it with checks and steps, and give it to `transact`."""
        return Transaction(self.namespace)

    def semaphores(self, *, all_namespaces: bool = False) -> list[Semaphore]:
        """Return every semaphore of the namespace that was created, or of all of them."""
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(
            operations.list_records("semaphores", namespace, SemaphoreInfo, view=operations.semaphore)
        )

    def pins(self, *, all_namespaces: bool = False) -> list[Pinned]:
        """Return every name of the namespace that is pinned, and by whom, or of all of them."""
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.list_records("pins", namespace, PinInfo, view=operations.pinned))

    def registers(self, *, all_namespaces: bool = False) -> list[RegisterView]:
        """Return every register of the namespace, without its data, or of all of them.

        >>> with client.lock("x") as lease:
        ...     _ = lease.write(b"day 5")
        >>> print("x" in [register.name for register in client.registers()])
        True
        """
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.list_records("registers", namespace, RegisterInfo, view=operations.register))

    def namespaces(self) -> list[Namespace]:
        """Return every namespace, also those that are used but were never created."""
        return self._run_steps(operations.list_records("namespaces", "", NamespaceInfo, view=operations.namespace))

    def sessions(self, *, all_namespaces: bool = False) -> list[Session]:
        """Return every session of the namespace, or of all of them.

        >>> with client.lock("x"):
        ...     print([session.held for session in client.sessions()])
        [1]
        """
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return self._run_steps(operations.list_records("sessions", namespace, SessionInfo, view=operations.session))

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
    ) -> bool:
        """Let a client with this public key connect, and give the keys of a name a right; False if nothing changed.

        Args:
            name: of the client's key. It may have several keys, which all have its rights.
            key: the public key; empty: none is added.
            right: `see`, `hold`, `manage` or `operate`; each includes those before it.
            namespace: where the right holds; None: everywhere.
            under: the path in the namespace where the right holds, with everything below it; None: all of it.
            sessions: how many sessions the clients of this name may have open together. None: as before; 0: any number.
            claims: how many leases they may hold and wait for together, in the same way.
            requests: how many requests a second they may send together, in the same way.
            bytes: how much they may store together. 0: a quarter of the state if they have any other quota.

        Raises:
            NotAllowed: the key of this client may not operate the cluster.

        >>> print(client.allow_key("ann", "ab" * 32, right="hold", namespace="reports", under=("nightly",)))
        True
        >>> print([(rule.name, rule.rights) for rule in client.keys()])
        [('ann', (KeyRight(right='hold', namespace='reports', path=('nightly',)),))]
        >>> print(client.revoke_key("ann"), client.keys())
        True []
        """
        return self._run(access.allow(name, key, right, namespace, under, (sessions, claims, requests, bytes)))

    def revoke_key(
        self,
        name: str,
        key: str = "",
        *,
        right: str | None = None,
        namespace: str | None = None,
        under: Name | None = None,
    ) -> bool:
        """Remove a public key or a right from a name, at once; without both, remove all that the name has.

        The arguments are those of `allow_key`, and False means that there was no such key or right.
        """
        return self._run(access.revoke(name, key, right, namespace, under))

    def keys(self) -> list[KeyRule]:
        """Return the keys that the state knows, and what they may do. Those in files of the nodes may do everything."""
        return self._run_steps(access.rules())

    def _execute(self, operation: Operation) -> Result:
        """Validate and send an operation, and return its raw result."""
        operation = plain(operation)
        check(operation)
        result: Result = self._connection.request(partial(self._connection.protocol.dispatch, operation))
        return result

    def _run(self, request: PreparedRequest[T]) -> T:
        return request.parse(self._execute(request.operation))

    def _run_steps(self, steps: Steps[T]) -> T:
        operation = next(steps)
        while True:
            result = self._execute(operation)
            try:
                operation = steps.send(result)
            except StopIteration as stop:
                outcome: T = stop.value
                return outcome
