"""Stores the grant of each idempotency key in a register, where all `lessor web` processes find it.

The register is in the namespace `lessor-web` if the server's key may hold locks there. Otherwise it is in the lease's
own namespace, at its marker, and the lease holds the marker exclusively so that it can write the register itself. A
separate lock there could deadlock with a waiter for the whole namespace.

Both places are read, and a write requires that neither has changed, so a change of rights cannot cause a second grant.
"""

import asyncio
import copy
import hashlib
import json
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import compress
from typing import Final, NamedTuple, Self

from ...client import errors
from ...client.aio.client import Client, Lease
from ...client.resources import read, write
from ...client.views import LeaseView
from ...core import limits
from ...core.bookkeeping import RECORD_PREFIX, WEB_NAMESPACE, is_marker, is_record, make_marker
from ...core.wire import commands
from ...core.wire.resources import Resource
from ..clients import ClientPool

RIGHTS_TTL_S: Final = 60
"""How long to rely on what the server's key may do in `WEB_NAMESPACE`. Each check may count as a refusal."""

LOCK_TIMEOUT_S: Final = 10
SWEEP_INTERVAL_S: Final = 60
SWEEP_BATCH_SIZE: Final = 32
"""How many keys a sweep examines at once. Working concurrently lets it keep up with incoming requests."""

log = logging.getLogger("lessor.web.idempotency")


class KeyRecord(NamedTuple):
    """The value in a key's register. `time` is used only for expiry.

    A stored record may have a `token` of 0, for an attempt that was pending.
    """

    fingerprint: str
    marker: int
    time: float
    token: int

    @classmethod
    def decode(cls, data: bytes) -> Self:
        fields = json.loads(data)
        return cls(fields["fingerprint"], fields["marker"], float(fields["time"]), int(fields["token"]))

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()


class KeyState(NamedTuple):
    """What the registers said about a key. `unchanged` checks that they still do."""

    marker: Resource
    home: tuple[str, tuple[str, ...]]  # the namespace and path at which to record a grant
    record: KeyRecord | None
    unchanged: tuple[commands.RegisterHasVersion, ...]


class KeyRecords:
    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._counts: Counter[str] = Counter()  # by namespace, as of its last sweep, plus this process's changes
        self.sweeps: dict[str, asyncio.Task[None]] = {}
        self._may_see = self._may_hold = False
        self._rights_expire_at = 0.0
        self.rights_check: asyncio.Task[None] | None = None

    async def read(self, client: Client, key: str) -> KeyState:
        """Look up a key for a lease in the client's namespace."""
        await self._check_rights()
        marker, digest = make_marker(key), hashlib.sha256(key.encode()).hexdigest()
        own, shared = (client.namespace, marker), (WEB_NAMESPACE, (RECORD_PREFIX, digest))
        places, home = [own, shared] if self._may_see else [own], shared if self._may_hold else own
        resource = read(*marker) if self._may_hold else write(*marker)
        records, checks = [], [commands.RegisterHasVersion(namespace, path, 0) for namespace, path in places]
        if len(places) == 1 or not await _check(client, *checks):  # most keys are new
            for index, (namespace, path) in enumerate(places):
                async with self._borrow(namespace) as reader:
                    register = await reader.read_register(path)
                checks[index] = commands.RegisterHasVersion(namespace, path, register.version)
                if register:
                    records.append(KeyRecord.decode(register.data))
        if home[0] not in self.sweeps:  # only requests tell which namespaces have keys
            self.sweeps[home[0]] = asyncio.create_task(self._sweep_in_background(home[0]))
        if self._counts[home[0]] >= (limit := limits.WEB_IDEMPOTENCY_KEYS_MAX) and not records:
            raise errors.ServiceBusy(f"too many idempotency keys (limit {limit}); retry later")
        return KeyState(resource, home, max(records, key=lambda record: record.token, default=None), tuple(checks))

    async def is_ungranted(self, client: Client, state: KeyState) -> bool:
        """Return True only if no claim for the key is held, and none has been recorded since `state` was read."""
        return await _check(client, commands.PathIsFree(client.namespace, state.marker.path), *state.unchanged)

    async def record(self, client: Client, state: KeyState, fingerprint: str, lease: Lease) -> bool:
        """Record a grant. Return False if it has ended, or if the key has changed since `state` was read."""
        namespace, path = state.home
        data = KeyRecord(fingerprint, int(state.marker.path[1]), time.time(), lease.token).encode()
        checks: tuple[commands.Check, ...] = (*state.unchanged, commands.TokenHeld(lease.token))
        put = partial(commands.PutRegister, namespace, path, version=commands.ANY_VERSION, data=data)
        if path == state.marker.path:
            is_recorded = await _transact(client, checks, put(lease.token))
        else:
            async with self._borrow(namespace) as writer, _lock(writer, path) as token:
                is_recorded = await _transact(writer, checks, put(token), commands.Release(token))
        if is_recorded and namespace in self.sweeps:  # otherwise the next sweep counts it
            self._counts[namespace] += 1
        return is_recorded

    async def release_unrecorded(self, client: Client, state: KeyState, grant: LeaseView) -> None:
        """Release another attempt's grant, unless it may have been recorded, and so reported, unknown to `state`."""
        # Servers before 0.7.0 have deleted the records of leases that are still held. Half allows for clock errors, and
        # for outages, during which `held_for` stands still but the record ages.
        if grant.held_for >= limits.WEB_IDEMPOTENCY_S / 2:
            return
        belongs_in_shared = read(*state.marker.path) in grant.resources
        if not belongs_in_shared or any(check.namespace == WEB_NAMESPACE for check in state.unchanged):
            # If this is declined, the grant has ended or been recorded, and no longer needs a release.
            await _transact(client, (*state.unchanged, commands.TokenHeld(grant.token)), commands.Release(grant.token))

    async def sweep(self, namespace: str) -> None:
        """Delete the keys of ended leases that are past the retention period, and the oldest of a full table."""
        async with self._clients.borrow(namespace) as client:
            # Only a listing of all registers tolerates concurrent writes.
            registers = sorted(await client.registers(), key=lambda register: register.version)
            paths = [one.path for one in registers if is_marker(one.path) or is_record(namespace, one.path)]
            self._counts[namespace] = len(paths)
            for start in range(0, len(paths), SWEEP_BATCH_SIZE):
                if not await self._delete_ended(client, paths[start : start + SWEEP_BATCH_SIZE]):
                    return

    async def _delete_ended(self, client: Client, paths: list[tuple[str, ...]]) -> bool:
        """Sweep a batch of keys, oldest first. Return False if all are too recent, and so are all later ones."""
        keys, cutoff = [], time.time() - limits.WEB_IDEMPOTENCY_S
        for path, register in zip(paths, await asyncio.gather(*map(client.read_register, paths)), strict=True):
            with suppress(ValueError, KeyError, TypeError):  # another process has deleted it, or it is a user's
                keys.append((KeyRecord.decode(register.data), path, register.version))
        self._counts[client.namespace] -= len(paths) - len(keys)
        excess = max(0, self._counts[client.namespace] - limits.WEB_IDEMPOTENCY_KEYS_KEPT)
        due = sorted((key for key in keys if excess or key[0].time <= cutoff), key=lambda key: key[0].time > cutoff)
        ended = enumerate(compress(due, await asyncio.gather(*[_has_ended(client, key[0].token) for key in due])))
        versions = {path: version for n, (record, path, version) in ended if n < excess or record.time <= cutoff}
        self._counts[client.namespace] -= len(versions)  # even if another process wins, so as to spare younger keys
        if versions and (lock := await client.try_acquire([write(*path) for path in versions], ttl=None)):
            steps = [commands.EraseRegister(client.namespace, path, lock.token, versions[path]) for path in versions]
            async with lock:
                await _transact(client, (), *steps)  # if this is declined, a later sweep finds the keys again
        return bool(due) or not keys

    @asynccontextmanager
    async def _borrow(self, namespace: str) -> AsyncIterator[Client]:
        async with self._clients.borrow(namespace) as client:
            try:
                yield client
            except errors.NotAllowed, errors.NoSuchNamespace:
                if namespace == WEB_NAMESPACE:
                    self._rights_expire_at = 0.0
                raise

    async def _check_rights(self) -> None:
        if time.monotonic() < self._rights_expire_at:
            return
        if self.rights_check is None or self.rights_check.done():  # a burst of requests shares one
            self.rights_check = asyncio.create_task(self._probe_rights())
            self.rights_check.add_done_callback(retrieve_error)
        try:
            await asyncio.shield(self.rights_check)
        except errors.LessorError as error:
            raise copy.copy(error) from None  # each request sets `indefinite` for itself

    async def _probe_rights(self) -> None:
        async with self._clients.borrow(WEB_NAMESPACE) as client:
            may_see = may_hold = False
            # This only probes the rights: a refusal is the result, and the lock protects nothing.
            with suppress(errors.NotAllowed, errors.NoSuchNamespace, errors.AcquireTimeout):
                await client.read_register((RECORD_PREFIX,))
                may_see = True
                await (await client.acquire(read(RECORD_PREFIX, "rights"), ttl=None, timeout=0)).release(wait=False)
                may_hold = True
            self._may_see, self._may_hold, self._rights_expire_at = may_see, may_hold, time.monotonic() + RIGHTS_TTL_S

    async def _sweep_in_background(self, namespace: str) -> None:
        while True:
            try:
                await self.sweep(namespace)
            except Exception as error:  # noqa: BLE001 - without sweeps, the table would fill up for good
                log.warning("failed to delete expired idempotency keys, will retry: %s", error)
            await asyncio.sleep(SWEEP_INTERVAL_S)
            if self._counts[namespace] <= limits.WEB_IDEMPOTENCY_KEYS_KEPT:
                break  # a higher count could refuse a request, so it must stay current
        del self.sweeps[namespace], self._counts[namespace]


def retrieve_error(task: asyncio.Task[object]) -> None:
    """Keep asyncio from logging the error of a task for which no request may be waiting."""
    if not task.cancelled():
        task.exception()


@asynccontextmanager
async def _lock(client: Client, path: tuple[str, ...]) -> AsyncIterator[int]:
    """Yield a token that may write a key's register. Release it afterwards, unless the block has done so."""
    try:
        lock = await client.acquire(path, ttl=None, timeout=LOCK_TIMEOUT_S)
    except errors.LessorError as error:
        error.indefinite = False  # whatever became of the lock, the grant has not been recorded
        raise
    try:
        yield lock.token
    finally:
        await lock.release(wait=False)  # the write is fenced by the token, so its own result decides


async def _check(client: Client, *checks: commands.Check) -> bool:
    """Check several things in one request. Return False if it is refused, so that a query for each tells why."""
    try:
        return await _transact(client, checks)
    except errors.NotAllowed, errors.NoSuchNamespace:
        return False
    except errors.LessorError as error:
        error.indefinite = False  # a transaction without steps changes nothing
        raise


async def _transact(client: Client, checks: tuple[commands.Check, ...], *steps: commands.Step) -> bool:
    with suppress(errors.TransactionDeclined):
        errors.check_result(await client._execute(commands.Transact(checks, steps)))  # noqa: SLF001 - spans namespaces
        return True
    return False


async def _has_ended(client: Client, token: int) -> bool:
    """Unlike `validate`, a transaction tells a lease that has ended from one that this key may not see."""
    with suppress(errors.NotAllowed):
        return not token or not await _transact(client, (commands.TokenHeld(token),))
    return False
