"""Consistency checks for records loaded from a snapshot or from the lease tables.

A claim is a request for a lease; it gets a fencing token when it is granted. An observer is a claim that waits for a
path to become free without acquiring it. Only observers have a `watermark`: the last token issued before they arrived.
A tombstone is the record of a lease that expired or was broken; it blocks that lease's paths until `closed_until_ms`. A
pin keeps the leases on a path from expiring, and its `entities` are its owners. A register is a small value stored at a
path.

Labels such as P3 refer to docs/reference/guarantees.md.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from operator import attrgetter
from typing import Any

from ... import limits
from ...errors import Malformed
from ...wire import versions
from ...wire.causes import RESTORED
from ...wire.resources import ALL_UNITS, Mode, Resource
from ..containers.steps import Steps, in_batches
from ..records import (
    RECORD_KINDS,
    ClaimRecord,
    KeyRecord,
    MarkRecord,
    PoolRecord,
    SemaphoreRecord,
    SessionRecord,
    StateHeader,
    TombstoneRecord,
)
from ..tables.marks.table import Marks
from ..tables.pools import Pools, key_of
from ..tables.queues import Queues
from ..tables.sweeps import Sweeps, target_of


def check_records(header: StateHeader, *rows: list[Any]) -> Steps[list[list[Any]]]:
    """Validate the records, and return each list sorted by number. Follow this with `check_conflicts`.

    Raises:
        Malformed: no state machine could have produced these records.
    """
    for table, records in zip(RECORD_KINDS, rows, strict=True):
        yield from in_batches(records, partial(_check_types, table))
    _require(header.base_ms <= header.clock_ms, "the leader's term starts in the future")
    # Nodes write their records in order, so sorting them is one quick pass.
    sessions = sorted(rows[0], key=attrgetter("session"))
    claims = sorted(rows[1], key=attrgetter("claim"))
    tombstones, semaphores, pins, registers, namespaces, pools, keys = others = [
        sorted(records, key=attrgetter("number")) for records in (*rows[2:-3], *rows[-2:])
    ]
    marks = sorted(rows[-3], key=attrgetter("token"))
    yield from _check_sessions(header, sessions)
    yield from _check_numbers([claims, tombstones], "claim", header.last_claim, "a claim number")
    grants = [list(filter(attrgetter("token"), records)) for records in (claims, tombstones)]
    yield from in_batches(marks, partial(_check_marks, header))
    yield from _check_numbers([*grants, marks], "token", header.last_token, "a token")
    yield from _check_numbers(others, "number", header.last_item, "a record number")
    session_ids = {record.session: None for record in sessions}
    _require(all(not s.session or s.session in session_ids for s in header.sweeps), "a sweep has no session")
    pinned_paths = {(record.namespace, record.path): None for record in pins}
    for claim in claims:
        _check_claim(header, claim, session_ids)
        is_overdue = claim.ends_at_ms and _must_have_fired(header, claim.ends_at_ms)
        has_pin = claim.token and any((claim.namespace, resource.path) in pinned_paths for resource in claim.resources)
        _require(not is_overdue or bool(has_pin), f"claim {claim.claim} is past its deadline")
        yield len(claim.resources)
    for records in (semaphores, pins, registers):
        yield from _collect_unique([records], attrgetter("namespace", "path"), "two records have the same key")
    _require(_all_unique([record.name for record in namespaces]), "two namespaces have the same name")
    _require(all(record.entities for record in pins), "a pin has no entities")
    for record in registers:
        _require(0 < record.version <= header.revision, "a register version is out of range")
        yield 1
    _require(header.start_revision <= header.revision, "the first revision is out of range")
    _require(header.version >= versions.CLOCK_TOKENS or not header.tokens_may_lag, "this state version raises no token")
    yield from _check_pools(header, pools, list(filter(attrgetter("pool"), claims)))
    yield from _check_keys(header, keys, claims)
    return [sessions, claims, *others[:-2], marks, pools, keys]


def _check_keys(header: StateHeader, keys: list[KeyRecord], claims: list[ClaimRecord]) -> Steps[None]:
    _require(not keys or header.version >= versions.IDEMPOTENCY_KEYS, "this state version has no idempotency keys")
    live: dict[int, None] = {}
    for key in keys:
        is_valid = bool(key.claim) != bool(key.token) and key.claim not in live
        _require(is_valid, f"idempotency key {key.number} must have either a token or a claim of its own")
        if key.claim:
            live[key.claim] = None
        yield 1
    for claim in claims:
        is_waiting_alone = not (claim.token or claim.session)
        if claim.claim in live:
            del live[claim.claim]
            is_valid = not (claim.pool or claim.mark_ms or claim.is_observer) and claim.ttl_ms > 0
            _require(is_valid and (claim.token > 0 or claim.is_uncollected), f"claim {claim.claim} cannot have a key")
        else:
            _require(not (is_waiting_alone or claim.is_uncollected), f"claim {claim.claim} lacks its session")
        yield 1
    _require(not live, "an idempotency key belongs to an unknown claim")


def _check_pools(header: StateHeader, pools: list[PoolRecord], waiters: list[ClaimRecord]) -> Steps[None]:
    _require(not pools or header.version >= versions.POOL_WAITS, "this state version has no pools")
    names: dict[tuple[int, str, str], dict[Resource, None]] = {}
    keys: dict[object, None] = {}
    for pool in pools:
        distinct = dict.fromkeys(Resource(resource.path) for resource in pool.resources)
        _require(tuple(distinct) == pool.resources, f"pool {pool.number} has a name that is shared or repeated")
        names[pool.number, pool.namespace, pool.owner], keys[key_of(pool)] = distinct, None
        yield len(pool.resources)
    for claim in waiters:
        allowed = names.get((claim.pool, claim.namespace, claim.owner), {})
        is_valid = not (claim.token or claim.mark_ms) and all(resource in allowed for resource in claim.resources)
        _require(is_valid, f"claim {claim.claim} does not match its pool")
        yield len(claim.resources)
    awaited = dict.fromkeys(map(attrgetter("pool"), waiters))
    _require(len(pools) == len(keys) == len(awaited), "a pool is duplicated or has no waiter")


def _check_types(table: str, records: list[Any]) -> None:
    kind = RECORD_KINDS[table]
    _require(all(isinstance(record, kind) for record in records), f"a record in {table} has the wrong type")


def _check_marks(header: StateHeader, marks: list[MarkRecord]) -> None:
    _require(header.version >= versions.MARKS, "this state version has no marks")
    _require(
        all(mark.token and mark.claim <= header.last_claim and mark.since_ms < mark.ends_at_ms for mark in marks),
        "a mark has an invalid token, claim or duration",
    )


def _check_sessions(header: StateHeader, sessions: list[SessionRecord]) -> Steps[None]:
    _require(
        _all_unique([record.session for record in sessions]) and _all_unique([record.key for record in sessions]),
        "two sessions have the same number or key",
    )
    for record in sessions:
        _require(0 < record.session <= header.last_session, f"session {record.session} was never opened")
        _require(not _must_have_fired(header, record.expires_at_ms), f"session {record.session} is past its deadline")
        _require(len(record.key) == limits.SESSION_KEY_BYTES, f"session {record.session} has a key of the wrong length")
        _require(bool(record.unresponsive_since_ms) or not record.grace_ends_ms, "a responsive session is in grace")
        yield 1


def _check_numbers(tables: list[list[Any]], field: str, last: int, subject: str) -> Steps[None]:
    """Check a field whose values all come from one counter, which has reached `last`."""
    message = f"{subject} is duplicated or out of range"
    numbers = yield from _collect_unique(tables, attrgetter(field), message)
    _require(min(numbers, default=1) > 0 and max(numbers, default=0) <= last, message)


def _collect_unique(tables: list[list[Any]], key: Callable[[Any], Hashable], message: str) -> Steps[dict[Any, None]]:
    keys: dict[Any, None] = {}
    for records in tables:
        yield from in_batches(records, lambda batch: keys.update(dict.fromkeys(map(key, batch))))
    _require(len(keys) == sum(map(len, tables)), message)
    return keys


def _check_claim(header: StateHeader, claim: ClaimRecord, sessions: dict[int, None]) -> None:
    number = claim.claim
    _require(bool(claim.resources), f"claim {number} has no resources")
    _require(_all_unique([resource.path for resource in claim.resources]), f"claim {number} has a duplicate path")
    _require(not claim.session or claim.session in sessions, f"claim {number} belongs to an unknown session")
    _require(bool(claim.session or claim.ends_at_ms), f"claim {number} has neither a session nor a deadline")
    _require(bool(claim.ttl_ms or not (claim.session and claim.detached)), f"claim {number} is detached without a TTL")
    _require(not (claim.verifier and claim.session), f"claim {number} has both a session and a verifier")
    is_observer = any(resource.mode == Mode.OBSERVE for resource in claim.resources)
    _require(
        claim.is_observer == is_observer and not (is_observer and claim.token),
        f"claim {number} has a watermark or token that does not match its mode",
    )
    _require(claim.watermark <= header.last_token, f"claim {number} observes a token that was never issued")
    if claim.hopeless or claim.picked:
        is_valid = (
            claim.hopeless + claim.picked + is_observer == 1
            and claim.picked == bool(claim.token)
            and (claim.wants_permit or not claim.hopeless)
        )
        _require(is_valid, f"claim {number} has a flag that does not match its phase")
    if claim.windows_ms or claim.queues:
        is_valid = (
            len(claim.windows_ms) == len(claim.resources) > 1
            and 0 < claim.mark_ms == min(claim.windows_ms)
            and 0 < claim.queues < 1 << len(claim.resources)
            and all(item.mode == Mode.COUNT and 0 < item.count <= item.limit for item in claim.resources)
        )
        _require(is_valid and not claim.token, f"claim {number} cannot become several permits")
    elif claim.mark_ms:
        first, *others = claim.resources
        is_valid = (
            not claim.token and 0 < first.count <= first.limit if claim.wants_permit else first.mode == Mode.WRITE
        )
        _require(is_valid and not others, f"claim {number} cannot become a mark")
    if claim.token:
        needs_deadline = bool(claim.ttl_ms or claim.hold_until_ms or not claim.session)
        _require(bool(claim.ends_at_ms) == needs_deadline, f"claim {number} has a missing or unexpected deadline")
        _require(
            not claim.hold_until_ms or claim.ends_at_ms <= claim.hold_until_ms,
            f"claim {number} exceeds its maximum hold time",
        )


def check_conflicts(
    header: StateHeader,
    claims: list[ClaimRecord],
    tombstones: list[TombstoneRecord],
    semaphores: list[SemaphoreRecord],
    marks: Marks,
    pools: Pools,
) -> Steps[None]:
    """Rebuild the queues to verify that no two grants conflict (P3).

    A waiter that nothing blocks is accepted. It endangers nobody, and every replica has it, so none could start.

    The marks are passed as a loaded table, because there can be too many to index them twice.
    """
    _require(not any(index.has_duplicates() for index in marks.by_namespace.values()), "a name is marked twice")
    queues: defaultdict[str, Queues] = defaultdict(Queues)
    semaphore_limits = {}
    for semaphore in semaphores:
        semaphore_limits[semaphore.namespace, semaphore.path] = semaphore.limit
        queues[semaphore.namespace].limits[semaphore.path] = ALL_UNITS
        yield 1
    sweeps = Sweeps(pools.names_of)
    sweeps.update({target_of(sweep): sweep for sweep in header.sweeps})
    holders: list[ClaimRecord | TombstoneRecord] = [record for record in tombstones if record.closed_until_ms]
    for claim in claims:
        yield len(claim.resources)
        if claim.wants_permit:
            continue
        if claim.token:
            _require(not marks.find_blocker(claim.namespace, claim.resources), "a marked name is held")
            holders.append(claim)
        for resource in claim.resources:
            if resource.mode == Mode.COUNT and not sweeps.find_deletion(claim):
                limit = semaphore_limits.get((claim.namespace, resource.path), 0) or resource.limit
                # Grants are exempt, because a semaphore can be resized to fewer units than are held.
                _require(bool(claim.token) or resource.count <= limit, f"claim {claim.claim} requests too many units")
    for tombstone in tombstones:  # only the namespace-wide tombstones created by a restore lack a token
        _require(
            bool(tombstone.token) or tombstone.cause == RESTORED,
            f"the tombstone of claim {tombstone.claim} has no token",
        )
        yield 1
    yield from _check_holders(holders, queues)


def _check_holders(holders: list[ClaimRecord | TombstoneRecord], queues: defaultdict[str, Queues]) -> Steps[None]:
    # The pause after a restore has no token. It comes last, because the markers of jobs are held in spite of it.
    for record in sorted(holders, key=lambda record: record.token or inf):
        queue = queues[record.namespace]
        # After a restore, the tombstones of old leases overlap the one that blocks their entire namespace.
        is_valid = getattr(record, "cause", "") == RESTORED or queue.is_ready(record.claim, record.resources)
        _require(is_valid, f"claim {record.claim} conflicts with another grant")
        if record.token:
            queue.hold(record.claim, record.resources, waited=False)
        else:
            queue.close(record.claim)
        yield len(record.resources)


def _must_have_fired(header: StateHeader, deadline_ms: int) -> bool:
    return deadline_ms <= header.clock_ms and header.version < versions.BOUNDED_WORK


def _all_unique(values: list[Any]) -> bool:
    return len(dict.fromkeys(values)) == len(values)


def _require(condition: bool, message: str) -> None:  # noqa: FBT001 - used like `assert`
    if not condition:
        raise Malformed(f"inconsistent records: {message}")
