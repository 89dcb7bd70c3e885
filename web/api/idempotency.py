"""`Idempotency-Key`: a repeated acquire returns the grant of the first one, through any `lessor web`.

Each key has a lock and a fenced register in a namespace of their own. Under the lock, a request

1. reads the register, and replays the grant that it names, if any;
2. writes that an attempt is pending, with a marker;
3. acquires the lease together with that marker, as one more resource;
4. writes the token of the grant, and only then responds.

Writes are fenced by the lock, so the register names at most one grant, and no other grant is ever reported. If a
process dies between 3 and 4, the next attempt finds its grant by the marker and releases it. It must not adopt that
grant: a process that was only cut off gives it back when it returns, while the caller would be relying on it.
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
from ...client.durations import ttl_milliseconds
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
from ..clients import Clients
from .requests import Acquire

NAMESPACE: Final = "lessor-web"
"""Where the keys are. In the namespace of the lease, their locks would conflict with a lock on all of it."""

MARKERS: Final = ".idempotency"
"""The first segment of every marker. Markers are claimed for reading, so they block nobody."""

SWEEP_INTERVAL_S: Final = 60
SWEEP_BATCH: Final = 32
"""Keys that are examined together, so that sweeping keeps up with concurrent requests."""

LOCK_TTL_S: Final = limits.WEB_TTL_MS_MIN / 1000
TAKEOVER_S: Final = LOCK_TTL_S + 5
"""How long a retry waits, besides its own timeout, for the lock and the claim of a process that has died."""

POLL_S: Final = 0.25

KEY_PATTERN: Final = rf"[!#-~]([ !#-~]{{0,{limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX - 2}}}[!#-~])?"

log = logging.getLogger("lessor.web.idempotency")

WaitFor = Callable[[Coroutine[Any, Any, Lease]], Awaitable[Lease]]
"""Runs an acquire, and withdraws it if the caller disconnects."""


class KeyReused(Refused):
    """The key was first used for a different request."""


class GrantEnded(Refused):
    """The lease that was granted under this key is not held any more."""


@dataclass(frozen=True, slots=True)
class Record:
    """The content of a key's register. `token` 0: an attempt is pending. `time` only decides when it is forgotten."""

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
        return MARKERS, str(self.marker)


def key_of(request: Request) -> str | None:
    """Return the key of a request, None if it has none.

    Raises:
        BadRequest: the key is invalid, or there are several.
    """
    values = request.headers.getlist("idempotency-key")
    if not values:
        return None
    match = re.fullmatch(f'("?)({KEY_PATTERN})\\1', values[0])
    if match is None or len(values) > 1:
        raise BadRequest(
            f"Idempotency-Key must be one text of 1 to {limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX} printable ASCII "
            f"characters, such as a UUID; got {', '.join(values)!r:.80}"
        )
    return match[2]


def is_marker(path: tuple[str, ...]) -> bool:
    """Return whether this path was added to a claim here, and so is left out of responses."""
    return len(path) == 2 and path[0] == MARKERS and path[1].isdigit()


class KeyStore:
    """The keys of all `lessor web` processes of a cluster."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._count = 0  # at the last sweep, plus those added here since
        self._sweeper: asyncio.Task[None] | None = None
        self._swept_at = -math.inf

    async def acquire(self, key: str, request: Acquire, client: Client, wait_for: WaitFor) -> Lease | LeaseView:
        """Return a new lease, or the view of the one that was granted under this key before.

        Raises:
            KeyReused, GrantEnded: see there. Otherwise as `Client.acquire`.
        """
        if len(request.resources) >= limits.RESOURCES_PER_CLAIM_MAX:
            raise BadRequest(f"with an Idempotency-Key there may be {limits.RESOURCES_PER_CLAIM_MAX - 1} resources")
        fingerprint, deadline = _fingerprint(request), time.monotonic() + request.timeout
        self._sweep_if_due()
        async with self._clients.use(NAMESPACE) as keys, _locked(keys, key, request.timeout, wait_for) as lock:
            if register := await keys.read_register(lock.path):
                record = Record.decode(register.data)
                if record.fingerprint != fingerprint:
                    raise KeyReused("this Idempotency-Key was used for a different request; use a new key for each")
                if record.token:
                    return await _replay(client, record.token)
                await _clear_attempt(client, record, lock)
            else:
                if self._count >= limits.WEB_IDEMPOTENCY_KEYS_MAX:
                    raise ServiceBusy(f"{self._count} idempotency keys are remembered, which is the limit; retry later")
                self._count += 1
                record = Record(fingerprint, marker=lock.token, time=time.time())
                await keys.write_register(lock.path, record.encode(), lock.token)
            marked = replace(
                request,
                resources=[*request.resources, read(*record.marker_path)],
                timeout=max(0.0, deadline - time.monotonic()),
            )
            try:
                lease = await wait_for(marked.send(client))
            except LessorError as error:
                if not error.indefinite:  # nothing is held, so the key is unused
                    with suppress(LessorError):
                        await keys.erase_register(lock.path, lock.token)
                        self._count -= 1
                error.args = (str(error).replace(f", {'/'.join(record.marker_path)!r}", ""),)
                raise
            await _commit(keys, record, lock, lease)
            return lease

    async def sweep(self) -> None:
        """Forget the keys that are older than the retention and whose lease has ended."""
        async with self._clients.use(NAMESPACE) as keys:
            oldest_first = sorted(await keys.registers(), key=lambda register: register.version)
            self._count = len(oldest_first)
            for start in range(0, len(oldest_first), SWEEP_BATCH):
                batch = oldest_first[start : start + SWEEP_BATCH]
                if not any(await asyncio.gather(*[self._expire(keys, register.path) for register in batch])):
                    return

    async def stop(self) -> None:
        """End the sweep that is under way."""
        if self._sweeper is not None:
            self._sweeper.cancel()
            await asyncio.wait([self._sweeper])

    async def _expire(self, keys: Client, path: tuple[str, ...]) -> bool:
        """Forget a key if it is due. Return False if it is too young, as all later ones will be."""
        register = await keys.read_register(path)
        if not register:
            return True
        record = Record.decode(register.data)
        if time.time() < record.time + limits.WEB_IDEMPOTENCY_S:
            return False
        if record.token and await keys.validate(record.token):
            return True
        if lock := await keys.try_acquire(path, LOCK_TTL_S):
            try:
                with suppress(VersionConflict):  # a retry has just used it
                    await keys.erase_register(path, lock.token, version=register.version)
                    self._count -= 1
            finally:
                await lock.release()
        return True

    def _sweep_if_due(self) -> None:
        # Started by requests, so that a `lessor web` that sees no keys needs no rights in their namespace.
        if time.monotonic() - self._swept_at >= SWEEP_INTERVAL_S and (self._sweeper is None or self._sweeper.done()):
            self._swept_at = time.monotonic()
            self._sweeper = asyncio.create_task(self._sweep_in_background())

    async def _sweep_in_background(self) -> None:
        try:
            await self.sweep()
        except LessorError as error:
            log.warning("old idempotency keys are removed later: %s", error)


@asynccontextmanager
async def _locked(keys: Client, key: str, wait_s: float, wait_for: WaitFor) -> AsyncIterator[Lease]:
    """Hold the lock of a key. Concurrent retries queue here, and not behind the lease that one of them wins."""
    path = ("idempotency", hashlib.sha256(key.encode()).hexdigest())
    try:
        lock = await wait_for(keys.acquire(path, LOCK_TTL_S, timeout=wait_s + TAKEOVER_S))
    except AcquireTimeout:
        raise _in_progress() from None
    except (BadRequest, NoSuchNamespace, NotAllowed) as error:
        raise type(error)(f"Idempotency-Key needs locks in the namespace {NAMESPACE!r}: {error}") from error
    try:
        yield lock
    except (NotHeldError, TransactionDeclined) as error:
        raise Unavailable("the lock of this Idempotency-Key was lost; repeat the request", indefinite=False) from error
    finally:
        with suppress(LessorError):  # the client keeps trying, and the ttl is short
            await lock.release()


async def _replay(client: Client, token: int) -> LeaseView:
    lease = await client.validate(token)
    if lease is None:
        raise GrantEnded(f"the lease of this Idempotency-Key, token {token}, has ended; use a new key to acquire again")
    # The caller relies on this time as on that of a new grant, so it needs the same margin for the drift of clocks.
    return replace(lease, expires_in=lease.expires_in * (1 - 2 * limits.CLOCK_RATE_DRIFT_PPM / 1e6))


async def _clear_attempt(client: Client, record: Record, lock: Lease) -> None:
    """Release what an earlier attempt was granted and never reported, and wait until its claim has left the queue."""
    deadline = time.monotonic() + TAKEOVER_S
    while claims := [
        claim
        for claim in await client.describe(record.marker_path)
        if any(resource.path == record.marker_path for resource in claim.resources)
    ]:
        if time.monotonic() >= deadline:
            raise _in_progress()
        held = next((claim for claim in claims if not claim.waiting), None)
        if held is None:
            await asyncio.sleep(POLL_S)
            continue
        try:
            # Fenced: once the lock is lost, this may be the grant that a later attempt has reported.
            await client.transact(client.transaction().if_held(lock.token).release(held.token))
        except TransactionDeclined as error:
            if error.part == "check":
                raise


async def _commit(keys: Client, record: Record, lock: Lease, lease: Lease) -> None:
    """Record the grant, or give it back."""
    try:
        await keys.write_register(lock.path, replace(record, token=lease.token, time=time.time()).encode(), lock.token)
    except LessorError as error:
        if not error.indefinite:  # otherwise a retry may report it
            await lease.release()
        raise


def _in_progress() -> AcquireTimeout:
    return AcquireTimeout("a request with this Idempotency-Key is still in progress; repeat it", indefinite=True)


def _fingerprint(request: Acquire) -> str:
    """Return a digest of all that defines the lease. The timeout is left out: a retry may have less time."""
    resources = [(each.path, int(each.mode), each.count, each.limit) for each in request.resources]
    fields = (request.namespace, resources, ttl_milliseconds(request.ttl), request.holder, request.data.hex())
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()
