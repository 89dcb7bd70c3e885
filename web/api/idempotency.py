"""`Idempotency-Key` support: a retried acquire continues the original, whichever `lessor web` process handles it.

The requests for a key in one process share an *attempt*, which claims the lease with the key's marker as an extra
resource, and records the grant (see `key_records`). Attempts of other processes for the same key are its *twins*.

Invariants:
- A grant is reported only once it is recorded, and a key records only one (P6).
- A grant is released only while it is certainly unrecorded. A twin's grant is never adopted: if its process was merely
  partitioned, it would release the grant on reconnecting, while the caller was still relying on it.
- An attempt outlives its last request by `WEB_PLACE_KEPT_S`, so that a retry keeps its place in the queue (P7). Only
  the first of several twins does so. A later twin therefore shows that a request is waiting in another process.
- A grant is recorded only while a request is waiting for it. Otherwise it ends with its attempt, whatever its TTL.
- An unwanted grant is never kept directly after another one. Otherwise callers that use a fresh key for each short
  wait would always be behind their own abandoned claims, and nobody would ever get the lock.
"""

import asyncio
import hashlib
import json
import re
import time
from contextlib import suppress
from typing import Final

from starlette.requests import Request

from ...client.aio.client import Client, Lease
from ...client.durations import ttl_to_milliseconds
from ...client.errors import AcquireTimeout, BadRequest, LeaseLost, LessorError, ServiceBusy, Unavailable
from ...client.views import LeaseView
from ...core import limits
from ...core.bookkeeping import is_marker, make_marker
from ...core.text import format_name
from ...core.wire.resources import Mode
from ...core.wire.validation import LOCK_THE_PARENT
from ..clients import ClientPool
from ..errors import KeyReused, StillWaiting
from .key_events import KeyEvents
from .key_queues import KeyQueues
from .key_records import KeyRecords, KeyState, retrieve_error
from .requests import AcquireParams

POLL_INTERVAL_S: Final = 1.0
"""How often an attempt that has no request, or is not the first, looks at its twins although no event has woken it."""

RECHECK_INTERVAL_S: Final = POLL_INTERVAL_S / 4
"""How often a request that is past its deadline asks whether its claim is queued."""

ORPHAN_AFTER_S: Final = 3 * POLL_INTERVAL_S
"""How long a twin may take to record its grant before its process is presumed dead."""

SETTLE_TIMEOUT_S: Final = 15.0
"""How long a request waits, beyond its own timeout, for a grant to be recorded or released."""

STOP_TIMEOUT_S: Final = 1.0
"""How long a shutdown waits for the attempts that are recording a grant."""

KEY_PATTERN: Final = rf"[!#-~]([ !#-~]{{0,{limits.WEB_IDEMPOTENCY_KEY_CHARACTERS_MAX - 2}}}[!#-~])?"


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


class _Attempt:
    """The result of `task` is a new lease, the token of an earlier grant, or None if a new attempt is needed."""

    def __init__(
        self,
        clients: ClientPool,
        records: KeyRecords,
        events: KeyEvents,
        queues: KeyQueues,
        key: str,
        params: AcquireParams,
    ) -> None:
        self.fingerprint = _compute_fingerprint(params)
        self.may_wait = params.timeout > 0
        self._records, self._events, self._queues = records, events, queues
        self._key, self._params = key, params
        self._requests = 0
        self._wanted_at = time.monotonic()
        self._is_stopping = self._is_recording = self._may_keep_grant = False
        self._is_first = self._is_look_due = False
        self._state: KeyState | None = None
        self._changed = asyncio.Event()
        self.task = asyncio.create_task(self._run(clients))

    async def wait(self, client: Client, deadline: float) -> Lease | int | None:
        """Wait for the result on behalf of a request. Raise StillWaiting if the claim is queued at the deadline."""
        self._requests += 1
        self._changed.set()
        self._is_look_due |= not self._is_first
        has_looked = False
        try:
            timeout = max(deadline - time.monotonic(), 0 if self.may_wait else POLL_INTERVAL_S)
            while not (await asyncio.wait([self.task], timeout=timeout))[0]:
                if await self._is_queued(client) and not self._is_recording and not self.task.done():
                    has_looked = True
                    raise StillWaiting(
                        "the lease was not granted in time; to keep its place in the queue, repeat the request within "
                        f"{limits.WEB_PLACE_KEPT_S:g} seconds",
                        indefinite=True,
                    )
                if time.monotonic() >= deadline + SETTLE_TIMEOUT_S:
                    return None
                timeout = RECHECK_INTERVAL_S
            return None if self.task.cancelled() else self.task.result()
        finally:
            self._requests -= 1
            self._wanted_at = time.monotonic()
            # The first twin follows no other, so the look at its deadline need not be repeated.
            self._is_look_due |= not (has_looked and self._is_first)
            self._changed.set()

    @property
    def is_idle(self) -> bool:
        """Whether it only keeps a place for a retry."""
        return not (self._requests or self._is_recording)

    @property
    def _needs_review(self) -> bool:
        """An earlier waiter of this process would fail the review, so only the first of them reads a queue."""
        return not (self._may_keep_grant or self._queues.has_earlier(self, self._params))

    def stop(self) -> None:
        self._is_stopping = True
        self._changed.set()

    def _request_look(self) -> None:
        self._is_look_due = True
        self._changed.set()

    async def _is_queued(self, client: Client) -> bool:
        """Ask the cluster, so that an outage does not pass for a busy lock."""
        try:
            is_routine = self._is_first and not self._needs_review  # then only a grant can change the answer
            if is_routine and self._state and await self._records.is_ungranted(client, self._state):
                return True
            claims = await self._describe_marker(client)
            record = (await self._records.read(client, self._key)).record
            if record and record.token and not self._is_recording:
                self.stop()  # the next attempt replays that grant
                return False
            twins = self._select_twins(claims)
            if any(twin.unresponsive_for is not None for twin in twins):
                return False  # it is about to be passed over, and may be all that is in the way
            # A claim on the whole namespace covers its marker, and so does not list it.
            claims = twins or [claim for claim in claims if claim.waiting]
            if not claims or not all(claim.waiting for claim in claims):
                return False
            await self._review_queue(client, twins)
        except LessorError as error:
            error.indefinite = True  # the attempt goes on
            raise
        return True

    async def _review_queue(self, client: Client, twins: list[LeaseView]) -> None:
        """Allow keeping a grant once no claim ahead can be the unwanted grant of another key. None can join them."""
        if not self._needs_review or not twins or _find_own(twins, client) > 0 or not twins[0].waiting:
            return
        own = twins[0].claim
        pages = await asyncio.gather(*[client.describe(resource.path) for resource in self._params.resources])
        if not all(any(claim.claim == own and claim.waiting for claim in page) for page in pages):
            return  # it was granted meanwhile, so these no longer show what was ahead
        self._may_keep_grant = not any(
            claim.claim < own
            and (claim.waiting or claim.held_for < limits.WEB_PLACE_KEPT_S + POLL_INTERVAL_S)
            and any(is_marker(resource.path) or not resource.path for resource in claim.resources)
            for page in pages
            for claim in page
        )

    async def _run(self, clients: ClientPool) -> Lease | int | None:
        async with clients.borrow(self._params.namespace) as client:
            state = self._state = await self._records.read(client, self._key)
            if token := self._find_token(state):
                return token
            try:
                return await self._claim(client, state, None if self.may_wait else 0)
            except AcquireTimeout as error:
                # The claim was denied, perhaps because of a twin, even one that has been passed over since.
                twins = self._select_twins(await client.describe(make_marker(self._key)))
                if token := self._find_token(await self._records.read(client, self._key)):
                    return token
                if not twins:
                    error.args = (str(error).replace(f", {format_name(state.marker.path)}", ""),)
                    raise
            return await self._claim(client, state, None)

    async def _claim(self, client: Client, state: KeyState, wait_s: float | None) -> Lease | int | None:
        """Claim the lease, and record it once a request is waiting for it. Otherwise withdraw or release it."""

        def on_queued() -> None:
            if not acquire.done():
                self._queues.add(self, self._params)
                self._request_look()

        def on_done(_: object) -> None:
            self._queues.remove(self, self._params)
            self._changed.set()

        acquire = asyncio.create_task(self._params.acquire(client, wait_s, state.marker, on_queued=on_queued))
        acquire.add_done_callback(on_done)
        self._is_look_due = False  # twins matter only to a claim that has to wait
        may_be_recorded = False
        try:
            await asyncio.wait([acquire], timeout=None if wait_s == 0 else 0)  # a look at the twins must not precede it
            if not await self._await_delivery(client, state, acquire):
                return None
            try:
                may_be_recorded = self._is_recording = True
                may_be_recorded = await self._records.record(client, state, self.fingerprint, acquire.result())
            except LessorError as error:
                may_be_recorded = error.indefinite  # then a retry replays or releases the grant
                if isinstance(error, AcquireTimeout):  # for the register's lock, not for the lease
                    return None
                raise
            if not may_be_recorded:
                return None
            if all(resource.mode != Mode.WRITE for resource in (state.marker, *self._params.resources)):
                await self._release_twins(client, acquire.result())
            return acquire.result()
        finally:
            self._events.unsubscribe(state, self._request_look)
            if not acquire.cancel() and acquire.exception() is None and not may_be_recorded:
                await acquire.result().release(wait=False)  # nobody was given this lease, so nobody needs the result

    async def _release_twins(self, client: Client, recorded: Lease) -> None:
        """Release the orphaned grants that a shared lease did not have to wait for. Failing that, they expire."""
        with suppress(LessorError, TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL_S):
                for twin in await self._list_twins(client):
                    if not twin.waiting and twin.token != recorded.token:
                        state = await self._records.read(client, self._key)
                        await self._records.release_unrecorded(client, state, twin)

    async def _await_delivery(self, client: Client, state: KeyState, acquire: asyncio.Task[Lease]) -> bool:
        """Wait until there is both a grant and a request for it. Return False to give up the claim."""
        is_behind = False
        while not self._is_stopping:
            self._changed.clear()
            lease = acquire.result() if acquire.done() else None
            if lease and self._requests:
                return True
            if not self._requests and (is_behind or time.monotonic() - self._wanted_at >= limits.WEB_PLACE_KEPT_S):
                return False
            if has_looked := bool(lease) or self._is_look_due:
                self._is_look_due = False
                with suppress(Unavailable, ServiceBusy):  # the claim survives an outage
                    twins = await self._list_twins(client)
                    if acquire.done() and not lease:
                        continue
                    is_behind = _find_own(twins, client) > 0
                    # A grant in this session may be left over from an earlier attempt, so it proves nothing.
                    self._is_first = not is_behind and bool(twins) and twins[0].waiting
                    if not await self._follow(client, state, twins, is_behind=is_behind):
                        return False
                    if not is_behind and any(self._is_retry(twins[0], twin) for twin in twins[1:]):
                        self._wanted_at = time.monotonic()
                        if lease:
                            return True
                    await self._review_queue(client, twins)  # a request that disconnects never gets to its deadline
            if lease and not (self._requests or self._may_keep_grant):
                return False
            if self._is_first and self._requests:
                self._events.unsubscribe(state, self._request_look)
            elif is_behind or not self._requests:
                is_new = self._events.subscribe(state, self._request_look)
                if is_new and has_looked:  # a twin may have come during the look
                    self._request_look()
            if lease:
                try:
                    await lease.renew()  # its TTL may be shorter than the pause between two requests
                except LeaseLost:
                    return False
            pause = min(POLL_INTERVAL_S, self._params.ttl / 3) if lease else POLL_INTERVAL_S
            try:
                async with asyncio.timeout(None if self._is_first and self._requests else pause):
                    await self._changed.wait()
            except TimeoutError:
                self._is_look_due = True
        return False

    async def _follow(self, client: Client, state: KeyState, twins: list[LeaseView], *, is_behind: bool) -> bool:
        """Release the first twin's grant if it is orphaned. Return False if a grant has been recorded."""
        if twins and all(twin.waiting for twin in twins):
            return True
        if is_behind and not twins[0].waiting and twins[0].held_for >= ORPHAN_AFTER_S:
            await self._records.release_unrecorded(client, state, twins[0])
        return (await self._records.read(client, self._key)).unchanged == state.unchanged

    def _is_retry(self, own: LeaseView, twin: LeaseView) -> bool:
        """Compare two twins. Each process has its own default holder, and its own mode for the marker."""
        first, second = ([item for item in claim.resources if not is_marker(item.path)] for claim in (own, twin))
        is_same_holder = self._params.holder is None or own.holder == twin.holder
        return is_same_holder and (first, own.ttl, own.data) == (second, twin.ttl, twin.data)

    async def _list_twins(self, client: Client) -> list[LeaseView]:
        return self._select_twins(await self._describe_marker(client))

    async def _describe_marker(self, client: Client) -> list[LeaseView]:
        """Leave out the claims of absent processes, which are ahead of nobody and have no request waiting."""
        return [claim for claim in await client.describe(make_marker(self._key)) if not claim.passed_over]

    def _select_twins(self, claims: list[LeaseView]) -> list[LeaseView]:
        """Return the claims for this key in queue order, including this attempt's own."""
        marker = make_marker(self._key)
        twins = [claim for claim in claims if any(resource.path == marker for resource in claim.resources)]
        return sorted(twins, key=lambda claim: claim.claim)

    def _find_token(self, state: KeyState) -> int | None:
        if state.record is None:
            return None
        if state.record.fingerprint != self.fingerprint:
            raise KeyReused
        return state.record.token or None


class IdempotentAcquires:
    """The attempts of this process."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._records, self._events, self._queues = KeyRecords(clients), KeyEvents(clients), KeyQueues()
        self._attempts: dict[tuple[str, str], _Attempt] = {}

    async def acquire(self, key: str, params: AcquireParams) -> Lease | int:
        """Acquire a new lease, or return the token that was already granted for `key`."""
        if len(params.resources) >= limits.RESOURCES_PER_CLAIM_MAX:
            raise BadRequest(
                f"a request with an Idempotency-Key may have at most {limits.RESOURCES_PER_CLAIM_MAX - 1} resources; "
                f"{LOCK_THE_PARENT}"
            )
        deadline = time.monotonic() + params.timeout
        has_claimed = False
        async with self._clients.borrow(params.namespace) as client:
            while time.monotonic() < deadline + SETTLE_TIMEOUT_S:
                attempt = self._join(key, params)
                try:
                    if result := await attempt.wait(client, deadline):
                        return result
                except AcquireTimeout as error:
                    if isinstance(error, StillWaiting) or attempt.may_wait or not params.timeout:
                        raise  # otherwise the attempt was another request's, which would not wait
                except (Unavailable, ServiceBusy) as error:
                    error.indefinite |= has_claimed  # that claim may have made a twin record its grant
                    raise
                has_claimed = True
        raise Unavailable("a request with this Idempotency-Key is still in progress; retry later", indefinite=True)

    async def stop(self) -> None:
        """Withdraw all claims, and release the grants that have not been recorded."""
        for attempt in self._attempts.values():
            attempt.stop()
        if attempts := [attempt.task for attempt in self._attempts.values()]:
            await asyncio.wait(attempts, timeout=STOP_TIMEOUT_S)
        tasks = [*attempts, *self._records.sweeps.values(), *self._events.watches.values()]
        tasks += filter(None, [self._records.rights_check])
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _join(self, key: str, params: AcquireParams) -> _Attempt:
        name = (params.namespace, key)
        if (attempt := self._attempts.get(name)) is not None and not attempt.task.done():
            if attempt.fingerprint == _compute_fingerprint(params):
                return attempt
            if not attempt.is_idle:
                raise KeyReused
            attempt.stop()  # a wait that has timed out does not use up its key
        attempt = self._attempts[name] = _Attempt(self._clients, self._records, self._events, self._queues, key, params)

        def forget(task: asyncio.Task[Lease | int | None]) -> None:
            retrieve_error(task)
            if self._attempts.get(name) is attempt:
                del self._attempts[name]

        attempt.task.add_done_callback(forget)
        return attempt


def _find_own(twins: list[LeaseView], client: Client) -> int:
    """Return the place of this process's latest claim among the twins, or the last place if it has none yet."""
    session = client._connection.protocol.session_number  # noqa: SLF001 - Client does not expose it
    return max((place for place, twin in enumerate(twins) if twin.session == session), default=len(twins))


def _compute_fingerprint(params: AcquireParams) -> str:
    """Hash the parameters that define the lease. The timeout is excluded, because a retry may use a shorter one."""
    resources = [(resource.path, int(resource.mode), resource.count, resource.limit) for resource in params.resources]
    fields = (params.namespace, resources, ttl_to_milliseconds(params.ttl), params.holder, params.data.hex())
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()
