"""`Idempotency-Key` support: a retried acquire returns the original grant, whichever `lessor web` process handles it.

Each key has a lock and a fenced register in a dedicated namespace. While holding the lock, a request

1. reads the register and, if it records a grant, replays that grant;
2. records a pending attempt, identified by a unique resource path, called its marker;
3. acquires the lease, with the marker as an extra resource;
4. records the grant's token, and only then responds.

Writes are fenced by the lock, so the register records at most one grant, and no other grant is ever reported. If a
process dies between steps 3 and 4, the next attempt finds the orphaned grant by its marker and releases it. Adopting
that grant would be unsafe: if the first process was merely partitioned, it would release the grant on reconnecting,
while the caller was still relying on it.
"""

import asyncio
import hashlib
import json
import logging
import math
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Self

from starlette.requests import Request

from ...client.aio.client import Client, Lease
from ...client.durations import ttl_to_milliseconds
from ...client.errors import (
    AcquireTimeout,
    BadRequest,
    LessorError,
    NoSuchNamespace,
    NotAllowed,
    NotHeldError,
    Refused,
    ServiceBusy,
    TransactionDeclined,
    Unavailable,
    VersionConflict,
)
from ...client.resources import read
from ...client.views import LeaseView
from ...core import limits
from ..clients import ClientPool
from .requests import AcquireParams

NAMESPACE: Final = "lessor-web"
"""The namespace for idempotency keys. In the lease's own namespace, their locks would conflict with a namespace-wide
lock."""

MARKER_PREFIX: Final = ".idempotency"
"""The first path segment of every marker. Markers are claimed in read mode, so they do not block other claims."""

SWEEP_INTERVAL_S: Final = 60
SWEEP_BATCH_SIZE: Final = 32
"""How many keys a sweep examines at once. Working concurrently lets it keep up with incoming requests."""

LOCK_TTL_S: Final = limits.WEB_TTL_MS_MIN / 1000
TAKEOVER_TIMEOUT_S: Final = LOCK_TTL_S + 5
"""How long a retry waits, on top of its own timeout, for a dead process's lock and claim to go away."""

POLL_INTERVAL_S: Final = 0.25

KEY_PATTERN: Final = rf"[!#-~]([ !#-~]{{0,{limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX - 2}}}[!#-~])?"

log = logging.getLogger("lessor.web.idempotency")

AcquireRunner = Callable[[Coroutine[Any, Any, Lease]], Awaitable[Lease]]
"""Awaits an acquire, and withdraws it if the HTTP client disconnects."""


class KeyReused(Refused):
    """The key was already used for a different request."""


class GrantEnded(Refused):
    """The lease granted for this key is no longer held."""


@dataclass(frozen=True, slots=True)
class KeyRecord:
    """The value in a key's register. `token` is 0 while an attempt is pending. `time` is used only for expiry."""

    fingerprint: str
    marker: int
    time: float
    token: int = 0

    @classmethod
    def decode(cls, data: bytes) -> Self:
        fields = json.loads(data)
        return cls(fields["fingerprint"], fields["marker"], fields["time"], fields["token"])

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @property
    def marker_path(self) -> tuple[str, str]:
        return MARKER_PREFIX, str(self.marker)


def parse_idempotency_key(request: Request) -> str | None:
    """Return the request's idempotency key, if any. Raise BadRequest if it is invalid or the header is repeated."""
    values = request.headers.getlist("idempotency-key")
    if not values:
        return None
    match = re.fullmatch(f'("?)({KEY_PATTERN})\\1', values[0])
    if match is None or len(values) > 1:
        raise BadRequest(
            f"Idempotency-Key must be a single value of 1 to {limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX} printable "
            f"ASCII characters, such as a UUID; got {', '.join(values)!r:.80}"
        )
    return match[2]


def is_marker(path: tuple[str, ...]) -> bool:
    """Return whether `path` is a marker. Markers are internal, so responses omit them."""
    return len(path) == 2 and path[0] == MARKER_PREFIX and path[1].isdigit()


class IdempotencyStore:
    """Stores idempotency keys in the cluster, where all `lessor web` processes share them."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._key_count = 0  # an estimate: the count as of the last sweep, plus this process's changes since then
        self._sweep_task: asyncio.Task[None] | None = None
        self._last_sweep_at = -math.inf

    async def acquire(
        self, key: str, params: AcquireParams, client: Client, run_acquire: AcquireRunner
    ) -> Lease | LeaseView:
        """Acquire a new lease, or return a view of the lease already granted for `key`."""
        if len(params.resources) >= limits.RESOURCES_PER_CLAIM_MAX:
            raise BadRequest(
                f"a request with an Idempotency-Key may have at most {limits.RESOURCES_PER_CLAIM_MAX - 1} resources"
            )
        fingerprint, deadline = _compute_fingerprint(params), time.monotonic() + params.timeout
        self._sweep_if_due()
        async with (
            self._clients.borrow(NAMESPACE) as key_client,
            _lock_key(key_client, key, params.timeout, run_acquire) as lock,
        ):
            if register := await key_client.read_register(lock.path):
                record = KeyRecord.decode(register.data)
                if record.fingerprint != fingerprint:
                    raise KeyReused("this Idempotency-Key was already used for a different request; use a new key")
                if record.token:
                    return await _replay(client, record.token)
                await _clear_attempt(client, record, lock)
            else:
                if self._key_count >= limits.WEB_IDEMPOTENCY_KEYS_MAX:
                    raise ServiceBusy(
                        f"too many idempotency keys (limit {limits.WEB_IDEMPOTENCY_KEYS_MAX}); retry later"
                    )
                self._key_count += 1
                record = KeyRecord(fingerprint, marker=lock.token, time=time.time())
                await key_client.write_register(lock.path, record.encode(), lock.token)
            marked_params = replace(
                params,
                resources=[*params.resources, read(*record.marker_path)],
                timeout=max(0.0, deadline - time.monotonic()),
            )
            try:
                lease = await run_acquire(marked_params.acquire(client))
            except LessorError as error:
                if not error.indefinite:  # nothing was granted, so the key can be used again
                    with suppress(LessorError):
                        await key_client.erase_register(lock.path, lock.token)
                        self._key_count -= 1
                # Hide the marker from the error message.
                error.args = (str(error).replace(f", {'/'.join(record.marker_path)!r}", ""),)
                raise
            await _record_grant(key_client, record, lock, lease)
            return lease

    async def sweep(self) -> None:
        """Delete keys that are past the retention period and whose lease has ended."""
        async with self._clients.borrow(NAMESPACE) as key_client:
            oldest_first = sorted(await key_client.registers(), key=lambda register: register.version)
            self._key_count = len(oldest_first)
            for start in range(0, len(oldest_first), SWEEP_BATCH_SIZE):
                batch = oldest_first[start : start + SWEEP_BATCH_SIZE]
                if not any(await asyncio.gather(*[self._expire(key_client, register.path) for register in batch])):
                    return

    async def stop(self) -> None:
        """Cancel any sweep in progress."""
        if self._sweep_task is not None:
            self._sweep_task.cancel()
            await asyncio.wait([self._sweep_task])

    async def _expire(self, key_client: Client, path: tuple[str, ...]) -> bool:
        """Delete a key if it has expired. Return False if it is too recent, in which case all later keys are too."""
        register = await key_client.read_register(path)
        if not register:
            return True
        record = KeyRecord.decode(register.data)
        if time.time() < record.time + limits.WEB_IDEMPOTENCY_S:
            return False
        if record.token and await key_client.validate(record.token):
            return True
        if lock := await key_client.try_acquire(path, LOCK_TTL_S):
            try:
                with suppress(VersionConflict):  # a retry has just updated it
                    await key_client.erase_register(path, lock.token, version=register.version)
                    self._key_count -= 1
            finally:
                await lock.release()
        return True

    def _sweep_if_due(self) -> None:
        # Requests trigger sweeps, so a process that never sees a key needs no permissions in the key namespace.
        is_idle = self._sweep_task is None or self._sweep_task.done()
        if is_idle and time.monotonic() - self._last_sweep_at >= SWEEP_INTERVAL_S:
            self._last_sweep_at = time.monotonic()
            self._sweep_task = asyncio.create_task(self._sweep_in_background())

    async def _sweep_in_background(self) -> None:
        try:
            await self.sweep()
        except LessorError as error:
            log.warning("failed to delete expired idempotency keys, will retry: %s", error)


@asynccontextmanager
async def _lock_key(key_client: Client, key: str, timeout_s: float, run_acquire: AcquireRunner) -> AsyncIterator[Lease]:
    """Hold a key's lock. Concurrent retries queue here rather than behind the lease that one of them acquires."""
    path = ("idempotency", hashlib.sha256(key.encode()).hexdigest())
    try:
        lock = await run_acquire(key_client.acquire(path, LOCK_TTL_S, timeout=timeout_s + TAKEOVER_TIMEOUT_S))
    except AcquireTimeout:
        raise _in_progress_error() from None
    except (BadRequest, NoSuchNamespace, NotAllowed) as error:
        raise type(error)(f"Idempotency-Key requires locks in namespace {NAMESPACE!r}: {error}") from error
    try:
        yield lock
    except (NotHeldError, TransactionDeclined) as error:
        raise Unavailable("lost the lock on this Idempotency-Key; retry the request", indefinite=False) from error
    finally:
        with suppress(LessorError):  # the client keeps retrying, and the TTL is short
            await lock.release()


async def _replay(client: Client, token: int) -> LeaseView:
    lease = await client.validate(token)
    if lease is None:
        raise GrantEnded(f"the lease for this Idempotency-Key (token {token}) has ended; retry with a new key")
    # The caller relies on `expires_in` just as it does for a new grant, so apply the same clock drift margin.
    return replace(lease, expires_in=lease.expires_in * (1 - 2 * limits.CLOCK_RATE_DRIFT_PPM / 1e6))


async def _clear_attempt(client: Client, record: KeyRecord, lock: Lease) -> None:
    """Release any grant that an earlier attempt never reported, and wait for its claim to leave the queue."""
    deadline = time.monotonic() + TAKEOVER_TIMEOUT_S
    while claims := [
        claim
        for claim in await client.describe(record.marker_path)
        if any(resource.path == record.marker_path for resource in claim.resources)
    ]:
        if time.monotonic() >= deadline:
            raise _in_progress_error()
        grant = next((claim for claim in claims if not claim.waiting), None)
        if grant is None:
            await asyncio.sleep(POLL_INTERVAL_S)
            continue
        try:
            # The release must be fenced: if we have lost the lock, a later attempt may have reported this grant.
            await client.transact(client.transaction().if_held(lock.token).release(grant.token))
        except TransactionDeclined as error:
            if error.part == "check":
                raise


async def _record_grant(key_client: Client, record: KeyRecord, lock: Lease, lease: Lease) -> None:
    """Store the grant's token. If the write definitely failed, release the lease."""
    record = replace(record, token=lease.token, time=time.time())
    try:
        await key_client.write_register(lock.path, record.encode(), lock.token)
    except LessorError as error:
        if not error.indefinite:  # otherwise the write may have succeeded, and a retry would then replay the grant
            await lease.release()
        raise


def _in_progress_error() -> AcquireTimeout:
    return AcquireTimeout("a request with this Idempotency-Key is still in progress; retry later", indefinite=True)


def _compute_fingerprint(params: AcquireParams) -> str:
    """Hash the parameters that define the lease. The timeout is excluded, because a retry may use a shorter one."""
    resources = [(resource.path, int(resource.mode), resource.count, resource.limit) for resource in params.resources]
    fields = (params.namespace, resources, ttl_to_milliseconds(params.ttl), params.holder, params.data.hex())
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()
