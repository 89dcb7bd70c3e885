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
from .connection import AsyncConnection


class AdminClient:
    """Sends the requests that `operations`, `holders` and `access` prepare, and returns their parsed results."""

    def __init__(self, connection: AsyncConnection, namespace: str) -> None:
        self.namespace = namespace
        self._connection = connection

    async def create_semaphore(self, name: Name, limit: int, data: bytes = b"") -> None:
        """Make a semaphore of `limit` units that stays until it is deleted.

        Raises:
            SemaphoreExists: it exists already; nothing was changed.
            SemaphoreInUse: the name is held or waited for without a semaphore.

        >>> async def example(client):
        ...     await client.create_semaphore("workers", 4)
        ...     async with client.lock(lessor.units("workers", 3)):
        ...         print([(found.name, found.units, found.limit) for found in await client.semaphores()])
        ...     print(await client.update_semaphore("workers", b"since March"))
        ...     await client.delete_semaphore("workers")
        >>> run(example)
        [('workers', 3, 4)]
        True
        """
        await self._run(operations.create_semaphore(self.namespace, name, limit, data))

    async def update_semaphore(self, name: Name, data: bytes) -> bool:
        """Replace the data of a semaphore; False if it was the same.

        Raises:
            NoSuchSemaphore: it was not created.
        """
        return await self._run(operations.update_semaphore(self.namespace, name, data))

    async def resize_semaphore(self, name: Name, limit: int) -> bool:
        """Change how many units a semaphore has; False if it has so many already.

        Whoever holds units keeps them. After a smaller limit nobody gets more until enough have been released.

        Raises:
            NoSuchSemaphore: it was not created.
            SemaphoreInUse: somebody waits for more units than that.

        >>> async def example(client):
        ...     await client.create_semaphore("workers", 1)
        ...     async with client.semaphore("workers"):
        ...         print(await client.resize_semaphore("workers", 2))
        ...         async with client.semaphore("workers"):
        ...             print("two at a time")
        ...     await client.delete_semaphore("workers")
        >>> run(example)
        True
        two at a time
        """
        return await self._run(operations.resize_semaphore(self.namespace, name, limit))

    async def delete_semaphore(self, name: Name, *, force: bool = False) -> None:
        """Remove a semaphore; with `force` also while it is in use: holders and waiters are told.

        Raises:
            NoSuchSemaphore: it was not created.
            SemaphoreInUse: it is held or waited for.
        """
        await self._run(operations.delete_semaphore(self.namespace, name, force=force))

    async def pin(self, name: Name, entity: str) -> bool:
        """Keep the leases on a name from expiring until `entity` unpins it; False if it had pinned it already.

        Raises:
            ServiceBusy: a limit of the service is reached.

        >>> async def example(client):
        ...     print(await client.pin("x", "upgrade"))
        ...     print([(found.name, found.entities) for found in await client.pins()])
        ...     print(await client.unpin("x", "upgrade"))
        >>> run(example)
        True
        [('x', ('upgrade',))]
        True
        """
        return await self._run(operations.pin(self.namespace, name, entity))

    async def unpin(self, name: Name, entity: str) -> bool:
        """Remove the pin of `entity`; a lease that is past its ttl ends at once. False if there was no such pin."""
        return await self._run(operations.unpin(self.namespace, name, entity))

    async def claim(self, name: Name, holder: str, duration: Duration, data: bytes = b"") -> int:
        """Take or extend the lease on a name for a holder, to `duration` from now; return its token (Juju).

        The lease belongs to no session. Any client can extend it by the holder's name, and it ends by itself.

        Raises:
            ClaimDenied: somebody else holds it; this call certainly holds nothing.

        >>> async def example(client):
        ...     token = await client.claim("redis", "redis/0", 60)
        ...     print(await client.extend("redis", "redis/0", 120) == token)
        ...     print(await client.check_holder("redis", "redis/0") == token)
        ...     print(await client.revoke("redis", "redis/0"))
        >>> run(example)
        True
        True
        True
        """
        held = await self._run_steps(
            holders.claim(self.namespace, path_of(name), plain(holder), ttl_milliseconds(duration), data)
        )
        return held.token

    async def extend(self, name: Name, holder: str, duration: Duration) -> int:
        """Extend the holder's lease to `duration` from now, and never shorten it; return its token (Juju).

        Raises:
            NotHeldError: the holder does not hold it.
        """
        held = await self._run_steps(
            holders.extend(self.namespace, path_of(name), plain(holder), ttl_milliseconds(duration))
        )
        return held.token

    async def revoke(self, name: Name, holder: str) -> bool:
        """End the holder's lease; False if nobody holds one (Juju).

        Raises:
            NotHeldError: somebody else holds it.
        """
        return await self._run_steps(holders.revoke(self.namespace, path_of(name), plain(holder)))

    async def check_holder(self, name: Name, holder: str) -> int:
        """Return the token of the holder's lease (Juju's Token.Check).

        Raises:
            NotHeldError: the holder does not hold it.
        """
        found = await self._run_steps(holders.check(self.namespace, path_of(name), plain(holder)))
        return found.token

    async def create_namespace(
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

        >>> async def example(client):
        ...     await client.create_namespace("reports", ttl_max=60)
        ...     print(await client.alter_namespace("reports", lock_delay=5))
        ...     print((await client.describe_namespace("reports")).ttl_max)
        ...     print([space.name for space in await client.namespaces() if space.created])
        ...     await client.drop_namespace("reports")
        >>> run(example)
        True
        60.0
        ['reports']
        """
        config = operations.namespace_config(
            unset=0,
            default_ttl=default_ttl,
            ttl_max=ttl_max,
            session_grace=session_grace,
            lock_delay=lock_delay,
            claims_max=claims_max,
        )
        await self._run(operations.create_namespace(name, config))

    async def alter_namespace(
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
        return await self._run(operations.alter_namespace(name, config))

    async def drop_namespace(self, name: str, *, force: bool = False) -> None:
        """Remove a namespace; with `force` also what is in it.

        Raises:
            NoSuchNamespace: it was not created, and is empty.
            NamespaceInUse: it is not empty.
        """
        await self._run(operations.drop_namespace(name, force=force))

    async def describe_namespace(self, name: str | None = None) -> Namespace:
        """Return the settings of a namespace (the client's own), and how much is in it."""
        return await self._run(operations.describe_namespace(self.namespace if name is None else name))

    async def read_register(self, name: Name) -> Register:
        """Return the fenced register of a name; it is false if nothing is stored."""
        return await self._run(operations.read_register(self.namespace, name))

    async def write_register(self, name: Name, data: bytes, token: int, *, version: int | None = None) -> Register:
        """Write the fenced register of a name with the token of a lease that covers it, whoever holds that lease.

        Raises:
            VersionConflict: it has another version than `version`; nothing was written.
            NotHeldError: no lease of this token is held.
            NotCovered: the lease does not cover `name` with a claim to write.

        >>> async def example(client):
        ...     async with client.lock("state") as lease:
        ...         written = await client.write_register("state", b"day 5", lease.token, version=0)
        ...         print((await client.read_register("state")).data)
        ...         print(await client.erase_register("state", lease.token, version=written.version))
        >>> run(example)
        b'day 5'
        True
        """
        return await self._run(operations.write_register(self.namespace, name, token, data, version))

    async def erase_register(self, name: Name, token: int, *, version: int | None = None) -> bool:
        """Remove the fenced register of a name; False if there was none. The errors are those of `write_register`."""
        return await self._run(operations.erase_register(self.namespace, name, token, version))

    async def purge_registers(self, name: Name, *, below: bool = False, version: int | None = None) -> int:
        """Erase the register of a name without a lease, with `below` also all under it; return how many there were.

        This works while the state is full. Many registers take several requests: after an error, call it again.

        Raises:
            NotAllowed: the key of this client may not manage the name.
            VersionConflict: a single register has another version than `version`; nothing was erased.

        >>> async def example(client):
        ...     async with client.lock("jobs") as lease:
        ...         _ = await lease.write(b"done", ("jobs", "7"))
        ...     print(await client.purge_registers("jobs", below=True))
        >>> run(example)
        1
        """
        return await self._run_steps(
            operations.purge_registers(self.namespace, path_of(name), below=below, version=version)
        )

    async def transact(self, transaction: Transaction) -> None:
        """Carry out a transaction: all of it, or nothing.

        Raises:
            TransactionDeclined: a check did not hold, or a step was impossible; nothing was carried out.

        >>> async def example(client):
        ...     async with client.lock("ledger") as lease:
        ...         parts = client.transaction().if_held(lease.token).if_version("ledger", 0)
        ...         await client.transact(parts.write("ledger", b"day 5", lease.token).release(lease.token))
        ...     print((await client.read_register("ledger")).data)
        >>> run(example)
        b'day 5'
        """
        await self._run(operations.transact(transaction))

    async def break_lease(self, token: int, reason: str) -> None:
        """End the lease of this token as an operator; its holder is told the reason.

        Raises:
            NotHeldError: no lease of this token is held.

        >>> async def example(client):
        ...     lease = await client.acquire("x", ttl=30)
        ...     await client.break_lease(lease.token, "host h7 is gone")
        ...     _ = await lease.lost.wait()
        ...     print(lease.lost_reason)
        >>> run(example)
        host h7 is gone
        """
        await self._run(operations.break_lease(token, reason))

    async def events(self, name: Name | None = None, *, since: int, below: bool = False) -> Events:
        """Return what happened to a name (with `below` also under it; None: anywhere) after revision `since`.

        One call returns a few hundred events at most; pass `events.revision` as the next `since`.

        >>> async def example(client):
        ...     since = await client.revision()
        ...     async with client.lock("x"):
        ...         print([event.kind for event in (await client.events("x", since=since)).events])
        >>> run(example)
        ['granted']
        """
        return await self._run(
            operations.events_since("" if name is None else self.namespace, name, since, below=below)
        )

    async def revision(self) -> int:
        """Return the revision of the latest event in any namespace.

        To miss nothing, ask for it first, then call `describe` or `leases`, then `watch(..., since=revision)`. The
        watch may repeat what these calls have shown.
        """
        return (await self._run(operations.latest_revision())).revision

    def transaction(self) -> Transaction:
        """Return an empty transaction of this namespace: fill it with checks and steps, and give it to `transact`."""
        return Transaction(self.namespace)

    async def semaphores(self, *, all_namespaces: bool = False) -> list[Semaphore]:
        """Return every semaphore of the namespace that was created, or of all of them."""
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return await self._run_steps(
            operations.list_records("semaphores", namespace, SemaphoreInfo, view=operations.semaphore)
        )

    async def pins(self, *, all_namespaces: bool = False) -> list[Pinned]:
        """Return every name of the namespace that is pinned, and by whom, or of all of them."""
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return await self._run_steps(operations.list_records("pins", namespace, PinInfo, view=operations.pinned))

    async def registers(self, *, all_namespaces: bool = False) -> list[RegisterView]:
        """Return every register of the namespace, without its data, or of all of them.

        >>> async def example(client):
        ...     async with client.lock("x") as lease:
        ...         _ = await lease.write(b"day 5")
        ...     print("x" in [register.name for register in await client.registers()])
        >>> run(example)
        True
        """
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return await self._run_steps(
            operations.list_records("registers", namespace, RegisterInfo, view=operations.register)
        )

    async def namespaces(self) -> list[Namespace]:
        """Return every namespace, also those that are used but were never created."""
        return await self._run_steps(
            operations.list_records("namespaces", "", NamespaceInfo, view=operations.namespace)
        )

    async def sessions(self, *, all_namespaces: bool = False) -> list[Session]:
        """Return every session of the namespace, or of all of them.

        >>> async def example(client):
        ...     async with client.lock("x"):
        ...         print([session.held for session in await client.sessions()])
        >>> run(example)
        [1]
        """
        namespace = operations.everywhere(self.namespace, all_namespaces=all_namespaces)
        return await self._run_steps(
            operations.list_records("sessions", namespace, SessionInfo, view=operations.session)
        )

    async def allow_key(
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

        >>> async def example(client):
        ...     print(await client.allow_key("ann", "ab" * 32, right="hold", namespace="reports", under=("nightly",)))
        ...     print([(rule.name, rule.rights) for rule in await client.keys()])
        ...     print(await client.revoke_key("ann"), await client.keys())
        >>> run(example)
        True
        [('ann', (KeyRight(right='hold', namespace='reports', path=('nightly',)),))]
        True []
        """
        return await self._run(access.allow(name, key, right, namespace, under, (sessions, claims, requests, bytes)))

    async def revoke_key(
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
        return await self._run(access.revoke(name, key, right, namespace, under))

    async def keys(self) -> list[KeyRule]:
        """Return the keys that the state knows, and what they may do. Those in files of the nodes may do everything."""
        return await self._run_steps(access.rules())

    async def _execute(self, operation: Operation) -> Result:
        """Validate and send an operation, and return its raw result."""
        operation = plain(operation)
        check(operation)
        result: Result = await self._connection.request(partial(self._connection.protocol.dispatch, operation))
        return result

    async def _run(self, request: PreparedRequest[T]) -> T:
        return request.parse(await self._execute(request.operation))

    async def _run_steps(self, steps: Steps[T]) -> T:
        operation = next(steps)
        while True:
            result = await self._execute(operation)
            try:
                operation = steps.send(result)
            except StopIteration as stop:
                outcome: T = stop.value
                return outcome
