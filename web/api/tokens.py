"""Serves the requests that identify a lease only by its token, and computes the deadlines that holders rely on.

A renewal or release must succeed even if every other request stalls: the nodes and the client let only those two
overtake other work and overdraw a quota.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Final

from ...client.aio.client import Client, Lease
from ...client.aio.inspector import Inspector
from ...client.clock import DRIFT_MARGIN, now_ms
from ...client.durations import ttl_to_milliseconds
from ...client.errors import LessorError, NotHeldError, expect
from ...client.views import build_lease_view
from ...core import limits
from ...core.wire.commands import Renew
from ...core.wire.inspection import ReadTimeline, Scope
from ...core.wire.reasons import format_cause
from ...core.wire.results import ClaimInfo, Renewed
from ..clients import ClientPool
from ..errors import LeaseEnded
from .cache import Json
from .views import serialize_grant, serialize_lease

DETAILS_TIMEOUT_S: Final = 1.0
"""How long a response waits for what its caller can do without: a description, or why a lease has ended."""

HISTORY_MS: Final = 24 * 3_600_000
"""How far back to look for the end of a lease, if the nodes retain that much."""


class LeasesByToken:
    """`received_ms` is always when the HTTP request arrived, on the clock of `now_ms`."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._remembered: dict[int, tuple[Json, int]] = {}  # with the time; never evidence that a lease is held
        self._weight = 0
        self._history_scan = asyncio.Lock()  # scans are expensive, and anyone can make up tokens

    @asynccontextmanager
    async def borrow(self, token: int) -> AsyncIterator[Client]:
        """Yield a client that can act on a lease, preferably without opening a session. May raise NotHeldError."""
        known = self._recall(token).get("namespace")
        namespace = self._clients.find_session(known) or known or await self._find_namespace(token)
        async with self._clients.borrow(namespace) as client:
            yield client

    def report_grant(self, lease: Lease, ttl: float, received_ms: int) -> Json:
        times = _split_deadline(now_ms() + lease.remaining() * 1000, received_ms)
        return self._remember(serialize_grant(lease, ttl)) | times

    def report_keyed_grant(self, client: Client, grant: ClaimInfo, received_ms: int) -> Json:
        """Return nothing if the response has taken so long that the lease must be renewed first."""
        anchor = client._connection.protocol.anchor  # noqa: SLF001 - Client does not expose its clock
        if (deadline_ms := anchor.safe_until_ms(grant.expires_at_ms)) - now_ms() < grant.ttl_ms / 2:
            return {}
        description = serialize_lease(build_lease_view(grant, grant.since_ms, deadline_ms))
        return self._remember(description) | _split_deadline(deadline_ms, received_ms)

    async def describe(self, token: int) -> Json:
        async with self.explain_end(token):
            return await self._fetch(token)

    async def renew(self, token: int, ttl: float | None, received_ms: int) -> Json:
        operation = Renew(token, 0 if ttl is None else ttl_to_milliseconds(ttl))
        async with self.explain_end(token), self.borrow(token) as client:
            lookup = None if token in self._remembered else asyncio.create_task(self._look_up(token))
            try:
                renewed = expect(await client._execute(operation), Renewed)  # noqa: SLF001 - only a Lease has `renew`
                if lookup is not None:
                    await lookup
            finally:
                if lookup is not None:
                    lookup.cancel()
            deadline_ms = client._connection.protocol.anchor.safe_until_ms(renewed.expires_at_ms)  # noqa: SLF001
        return self._recall(token) | {"token": token} | _split_deadline(deadline_ms, received_ms)

    async def replay(self, token: int, namespace: str, path: tuple[str, ...], received_ms: int) -> Json:
        """Renew a lease, and describe it in full."""
        async with self.explain_end(token, Scope(namespace, path, HISTORY_MS)):
            description = await self._fetch(token)
        return description | await self.renew(token, None, received_ms)

    @asynccontextmanager
    async def explain_end(self, token: int, scope: Scope | None = None) -> AsyncIterator[None]:
        """Turn a NotHeldError into a LeaseEnded that says why, if the nodes' timeline still shows it."""
        try:
            yield
        except NotHeldError:
            known = self._recall(token) or {"namespace": "", "path": ()}
            scope = scope or Scope(known["namespace"], tuple(known["path"]), HISTORY_MS)
            raise LeaseEnded(f"no lease is held with token {token}", *await self._find_end(token, scope)) from None

    async def _find_namespace(self, token: int) -> str:
        try:
            return str((await self._fetch(token))["namespace"])
        except LeaseEnded:
            async with self._borrow_reader() as client:
                if token and (mark := await Inspector(client).find_mark(token)):
                    return mark.namespace
            raise

    async def _find_end(self, token: int, scope: Scope) -> tuple[str | None, str | None]:
        with suppress(LessorError, TimeoutError):  # the end is reported even without its cause
            async with asyncio.timeout(DETAILS_TIMEOUT_S), self._history_scan, self._borrow_reader() as client:
                lanes = 1 if scope.path else limits.TIMELINE_LANES_MAX
                timeline = await Inspector(client).timeline(ReadTimeline(scope, lanes))
                for interval in [*timeline.losses, *[one for lane in timeline.lanes for one in lane.intervals]]:
                    if interval.token == token and interval.is_hold and interval.outcome:
                        cause = interval.cause or interval.outcome
                        return cause, format_cause(cause, interval.reason)
        return None, None

    async def _look_up(self, token: int) -> None:
        with suppress(LessorError):  # this only adds details; the renewal has its own result
            await self._fetch(token, DETAILS_TIMEOUT_S)

    async def _fetch(self, token: int, wait_s: float | None = None) -> Json:
        async with self._borrow_reader() as client:
            if (lease := await client.validate(token, timeout=wait_s)) is None:
                raise LeaseEnded(f"no lease is held with token {token}")
            return self._remember(serialize_lease(lease))

    def _borrow_reader(self) -> AbstractAsyncContextManager[Client]:
        """Borrow any client. Queries need no session, and so no right on the client's namespace."""
        return self._clients.borrow(self._clients.find_session() or self._clients.namespace)

    def _remember(self, description: Json) -> Json:
        self._forget(description["token"])
        self._remembered[description["token"]] = description, now_ms()
        self._weight += _weigh(description)
        while self._weight > limits.WEB_CACHED_LEASES_MAX and len(self._remembered) > 1:
            self._forget(next(iter(self._remembered)))
        return description

    def _forget(self, token: int) -> None:
        if known := self._remembered.pop(token, None):
            self._weight -= _weigh(known[0])

    def _recall(self, token: int) -> Json:
        """Return a lease's last known description, if any, with its current age. It will be forgotten last."""
        if token not in self._remembered:
            return {}
        description, known_ms = self._remembered[token] = self._remembered.pop(token)
        return description | {"held_for": round(description["held_for"] + (now_ms() - known_ms) / 1000, 3)}


def _weigh(description: Json) -> int:
    """Return how many ordinary leases a description counts as. Only its data can be large."""
    return 1 + len(description["data_base64"] or "") // 4096


def _split_deadline(deadline_ms: float, received_ms: int) -> Json:
    """Return the time spent on a request, and the time left. Its caller adds both to when it sent the request.

    They are separate so that `expires_in` never exceeds the TTL: callers also use it to schedule their renewals.
    """
    now = now_ms()
    waited_ms = (min(now, deadline_ms) - received_ms - 1) * (1 - DRIFT_MARGIN)  # the caller's clock may be slower
    return {"waited": max(0, int(waited_ms)) / 1000, "expires_in": max(0, int(deadline_ms - now)) / 1000}
