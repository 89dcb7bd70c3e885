"""Listings, snapshots and saved records of the state machine, including invalid ones (P1 to P11)."""

import gc
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.errors import ForeignDatabase, Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import to_primitives
from lessor.core.state.records import StateHeader
from lessor.core.wire import versions
from lessor.core.wire.codec import dumps, encode, loads, to_list
from lessor.core.wire.commands import (
    FOREVER,
    Break,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    ListClaims,
    NamespaceConfig,
    Pin,
    PutRegister,
    ResizeSemaphore,
)
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPage, ClaimPhase, ClaimStatus, NotHeld, PathInfo, Register

from ....support.leases import (
    StateDriver,
    check_consistent,
    check_records_and_indexes,
    claim,
    replay_log,
    sample_history,
)
from ....support.tiers import mostly_slow

HELD, WAITING = ClaimPhase.HELD, ClaimPhase.WAITING


# --- listings --------------------------------------------------------------------------------------------------------


def test_describe_shows_the_holder_first_and_then_the_waiters_in_their_order() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    for session in (anna, ben, anna):
        leases.claim(session, "x", ttl_ms=1000, wait_ms=FOREVER)
    page = leases.describe("x")
    assert [(info.claim, info.phase, info.session) for info in page.claims] == [
        (1, HELD, anna),
        (2, WAITING, ben),
        (3, WAITING, anna),
    ]
    assert (page.waiting, page.cursor) == (2, 0)


def test_describe_of_a_free_name_is_empty() -> None:
    leases = StateDriver()
    leases.claim(leases.session(), "x")
    for page in (leases.describe("y"), leases.describe("x", "other")):
        nothing = PathInfo(0, ephemeral=False, units=0, data=b"", version=0, pins=(), tombstones=())
        assert page == ClaimPage((), 0, 0, leases.state.revision, (nothing,))


def test_describe_of_a_long_queue_counts_all_waiters_and_reports_truncation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 3)
    leases = StateDriver()
    anna = leases.session()
    for _ in range(5):
        leases.claim(anna, "x", wait_ms=FOREVER)
    page = leases.describe("x")
    assert (len(page.claims), page.waiting, page.cursor) == (3, 4, 3)


@pytest.mark.parametrize("limit", [1, 2, 3, 10, 11])
@pytest.mark.parametrize("namespace", ["", "even", "odd", "none"])
def test_a_paginated_listing_shows_every_claim_once(limit: int, namespace: str) -> None:
    leases = StateDriver()
    anna = leases.session()
    for number in range(1, 11):
        leases.claim(anna, f"x{number // 3}", wait_ms=FOREVER, namespace="odd" if number % 2 else "even")
    leases.cancel(anna, 4)
    seen: list[int] = []
    page = None
    while page is None or page.cursor:
        page = leases.list_claims(namespace, after=seen[-1] if seen else 0, limit=limit)
        assert len(page.claims) <= limit
        assert page.claims or not page.cursor
        seen += [info.claim for info in page.claims]
    wanted = {"": range(1, 11), "odd": range(1, 11, 2), "even": range(2, 11, 2), "none": range(0)}[namespace]
    assert seen == [number for number in wanted if number != 4]


# --- snapshots -------------------------------------------------------------------------------------------------------


def test_a_restored_state_has_the_same_bytes_and_behaviour_at_every_slot() -> None:  # P1
    log: list[Entry] = sample_history().log
    original = StateMachine()
    for slot, entry in enumerate(log, start=1):
        original.apply(slot, entry)
        restored = StateMachine.restore(original.snapshot())
        assert restored.snapshot() == original.snapshot()
        check_consistent(restored)
        rest = list(enumerate(log[slot:], start=slot + 1))
        replayed = replay_log(log[:slot])
        for later, following in rest:
            assert restored.apply(later, following) == replayed.apply(later, following)
        assert restored.snapshot() == replayed.snapshot()


def test_a_retry_finds_its_response_after_a_restore() -> None:  # P6
    leases = StateDriver()
    anna = leases.session()
    command = leases.command(anna, claim("x"))
    response = leases.batch(command)
    restored = StateDriver(StateMachine.restore(leases.state.snapshot()))
    assert restored.batch(command) == response
    assert restored.state.held == 1


def test_a_change_is_marked_for_saving_and_a_restored_state_has_none() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x")
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.state.open_sessions.changed.clear()
    leases.state.claims.changed.clear()
    leases.close(anna)
    assert list(leases.state.open_sessions.changed) == [anna]
    assert sorted(leases.state.claims.changed) == [1, 2]
    assert leases.state.open_sessions.record(anna) is None
    assert leases.state.claims.record(1) is None
    restored = StateMachine.restore(leases.state.snapshot())
    assert not restored.open_sessions.changed
    assert not restored.claims.changed


def test_the_saved_changes_add_up_to_the_state() -> None:  # this is how the lease tables are written
    sessions: dict[int, bytes] = {}
    claims: dict[int, bytes] = {}
    state = StateMachine()
    for slot, entry in enumerate(sample_history().log, start=1):
        state.apply(slot, entry)
        for number in state.open_sessions.changed:
            session = state.open_sessions.record(number)
            sessions[number] = encode(session) if session else b""
        for number in state.claims.changed:
            record = state.claims.record(number)
            claims[number] = encode(record) if record else b""
        state.open_sessions.changed.clear()
        state.claims.changed.clear()
        assert [row for _, row in sorted(sessions.items()) if row] == [
            encode(row) for row in state.open_sessions.records()
        ]
        assert [row for _, row in sorted(claims.items()) if row] == [encode(row) for row in state.claims.records()]


# --- restoring invalid records ---------------------------------------------------------------------------------------


def populated_state() -> StateMachine:
    """Return a state with every kind of record: cached replies, and held, waiting, closed, observing, pinned and
    overdue claims.
    """
    leases = StateDriver()
    gone, anna, ben = leases.session(timeout_ms=500), leases.session(), leases.session(timeout_ms=90_000)
    leases.claim(gone, "left", ttl_ms=60_000)
    leases.claim(anna, "x", ttl_ms=30_000)
    leases.claim(ben, "x", wait_ms=70_000)
    leases.claim(anna, "x", ttl_ms=5000, wait_ms=FOREVER)
    leases.claim(ben, "detached", ttl_ms=40_000, detached=True)
    leases.claim(ben, "y")
    leases.claim(anna, "y")
    leases.execute(anna, CreateNamespace("n", NamespaceConfig(lock_delay_ms=20_000)))
    leases.execute(anna, CreateSemaphore("n", ("s",), 3, b"s"))
    several = (Resource(("s",), Mode.COUNT, 2), Resource(("e",), Mode.COUNT, 1, 4), Resource(("r",), Mode.READ))
    held = leases.execute(ben, Claim("n", several, "h", b"d", 0, 0, False, 50_000, 1))
    assert isinstance(held, ClaimStatus)
    leases.execute(
        ben, Claim("n", (Resource(("s",), Mode.COUNT, 2), Resource(("r", "w"))), "w", b"", 0, FOREVER, False)
    )
    leases.execute(ben, Claim("n", (Resource(("s",), Mode.OBSERVE),), "o", b"", 0, FOREVER, False))
    leases.claim(anna, "broken", namespace="n")
    leases.execute(ben, Break(leases.state.header.last_token, "it hung"))
    leases.claim(anna, "short", ttl_ms=200)
    leases.execute(anna, Pin("default", ("short",), "e"))
    written = leases.execute(anna, PutRegister("default", ("x",), 2, 0, b"r"))
    assert isinstance(written, Register)
    leases.describe("x")
    leases.advance(600)
    assert (leases.state.sessions, leases.state.held, leases.state.waiting) == (2, 6, 4)
    assert all(to_primitives(leases.state)[:-3]), "a record of each kind but marks, pools and keys"
    return leases.state


Records = list[Any]
"""The header, followed by one list of records per kind."""

SESSIONS, CLAIMS, TOMBSTONES, SEMAPHORES, PINS, REGISTERS, NAMESPACES = range(1, 8)


def pack(records: Records) -> bytes:
    header, *rows = records
    return dumps([to_list(header), *([to_list(row) for row in part] for part in rows)])


def claim_without_resources(records: Records) -> None:
    records[2][0].resources = ()


def duplicate_token(records: Records) -> None:
    records[2][0].token = records[2][1].token


def two_holders_of_one_name(records: Records) -> None:
    records[2][2].token = records[0].last_token = 99


def unissued_token(records: Records) -> None:
    records[0].last_token = 3


def unissued_claim_number(records: Records) -> None:
    records[0].last_claim = 5


def unissued_session_number(records: Records) -> None:
    records[0].last_session = 2


def duplicate_session_key(records: Records) -> None:
    records[1][0].key = records[1][1].key


def wrong_key_size(records: Records) -> None:
    records[1][0].key = b""


def duplicate_session(records: Records) -> None:
    records[1].append(records[1][0])


def session_without_number(records: Records) -> None:
    records[1][0].session = 0


def duplicate_claim(records: Records) -> None:
    records[2].append(records[2][0])


def claim_of_unknown_session(records: Records) -> None:
    records[2][1].session = 9


def orphaned_lease_without_deadline(records: Records) -> None:
    records[2][0].ends_at_ms = 0


def waiter_without_session(records: Records) -> None:
    records[2][2].session = 0


def ttl_without_deadline(records: Records) -> None:
    records[2][1].ends_at_ms = 0


def detached_lease_without_ttl(records: Records) -> None:
    records[2][5].detached = True


def term_starts_in_the_future(records: Records) -> None:
    records[0].base_ms = records[0].clock_ms + 1


def duplicate_path(records: Records) -> None:
    claim = records[CLAIMS][6]
    claim.resources = (*claim.resources, Resource(("s",), Mode.READ))


def units_over_the_limit(records: Records) -> None:
    records[SEMAPHORES][0].limit = 1


def observer_with_token(records: Records) -> None:
    records[CLAIMS][8].token = records[0].last_token = 99


def observer_without_watermark(records: Records) -> None:
    records[CLAIMS][8].watermark = 0


def overdue_lease_without_pin(records: Records) -> None:
    """Later versions may leave a deadline for the next entry."""
    records[0].version, records[0].tokens_may_lag = versions.BOUNDED_WORK - 1, False
    del records[NAMESPACES + 1 :]
    assert StateMachine.restore(pack(records))
    records[PINS][0].path = ("other",)


def lease_past_max_hold(records: Records) -> None:
    records[CLAIMS][6].ends_at_ms += 1


def tombstoned_name_still_held(records: Records) -> None:
    records[TOMBSTONES][0].namespace, records[TOMBSTONES][0].resources = "default", (Resource(("y",)),)


def tombstone_of_live_claim(records: Records) -> None:
    records[TOMBSTONES][0].claim = records[CLAIMS][0].claim


def unissued_record_number(records: Records) -> None:
    records[0].last_item = 1


def duplicate_record_number(records: Records) -> None:
    records[PINS][0].number = records[REGISTERS][0].number


def duplicate_record_key(records: Records) -> None:
    records[PINS].append(replace(records[PINS][0], number=records[0].last_item + 1))
    records[0].last_item += 1


def duplicate_namespace(records: Records) -> None:
    records[NAMESPACES].append(replace(records[NAMESPACES][0], number=records[0].last_item + 1))
    records[0].last_item += 1


def pin_without_entities(records: Records) -> None:
    records[PINS][0].entities = ()


def register_without_version(records: Records) -> None:
    records[REGISTERS][0].version = 0


def unissued_register_version(records: Records) -> None:
    records[REGISTERS][0].version = records[0].revision + 1


TAMPERED = [
    claim_without_resources,
    duplicate_token,
    two_holders_of_one_name,
    unissued_token,
    unissued_claim_number,
    unissued_session_number,
    duplicate_session_key,
    wrong_key_size,
    duplicate_session,
    session_without_number,
    duplicate_claim,
    claim_of_unknown_session,
    orphaned_lease_without_deadline,
    waiter_without_session,
    ttl_without_deadline,
    detached_lease_without_ttl,
    term_starts_in_the_future,
    duplicate_path,
    units_over_the_limit,
    observer_with_token,
    observer_without_watermark,
    overdue_lease_without_pin,
    lease_past_max_hold,
    tombstoned_name_still_held,
    tombstone_of_live_claim,
    unissued_record_number,
    duplicate_record_number,
    duplicate_record_key,
    duplicate_namespace,
    pin_without_entities,
    register_without_version,
    unissued_register_version,
]


@pytest.mark.parametrize("tamper", mostly_slow(TAMPERED))
def test_inconsistent_records_are_refused(tamper: Callable[[Records], None]) -> None:  # P11
    state = populated_state()
    records = [state.header, *[table.records() for table in state.tables.values()]]
    assert StateMachine.restore(pack(records)).snapshot() == state.snapshot()
    tamper(records)
    with pytest.raises(Malformed):
        StateMachine.restore(pack(records))


@pytest.mark.parametrize(
    "parts",
    [
        [],
        [[]] * 7,
        [[]] * 9,
        [to_list(StateHeader()), *[[]] * 6],
        [1, *[[]] * 7],
        [[120, -1], *[[]] * 7],
        [to_list(StateHeader()), [1], *[[]] * 6],
        [to_list(StateHeader()), [], [to_list(NotHeld())], *[[]] * 5],
        [to_list(StateHeader()), [to_list(StateHeader())], *[[]] * 6],
        [to_list(NotHeld()), *[[]] * 7],
        {},
        "snapshot",
        None,
    ],
    ids=str,
)
def test_anything_but_a_snapshot_is_refused(parts: Any) -> None:  # P11
    with pytest.raises(Malformed):
        StateMachine.restore(dumps(parts))


@pytest.mark.deep
def test_a_damaged_snapshot_is_malformed_or_another_valid_state() -> None:  # P11
    data = populated_state().snapshot()
    for seed in range(8000):
        rng = Random(seed)
        damaged = bytearray(data)
        for _ in range(rng.choice((1, 1, 1, 2, 5))):
            at = rng.randrange(len(damaged))
            match rng.randrange(5):
                case 0:
                    damaged[at] ^= 1 << rng.randrange(8)
                case 1:
                    damaged[at] = rng.randrange(256)
                case 2:
                    del damaged[at:]
                    damaged += b"\0"
                case 3:
                    del damaged[at : at + rng.randrange(1, 9)]
                    damaged += b"\0"
                case _:
                    damaged[at:at] = rng.randbytes(rng.randrange(1, 9))
        try:
            StateMachine.restore(bytes(damaged))
        except Malformed:
            pass
        except BaseException as error:  # noqa: BLE001 - even a panic of the decoder is reported with its bytes
            pytest.fail(f"seed {seed}: StateMachine.restore(bytes.fromhex({damaged.hex()!r})) raised {error!r}")


def find_integers(part: Any) -> list[tuple[list[Any], int]]:
    """Return the location of every integer in the nested lists, except the leading type codes."""
    found = []
    for index, item in enumerate(part):
        if type(item) is list:
            found += find_integers(item)
        elif type(item) is int and index:
            found.append((part, index))
    return found


@pytest.mark.deep
def test_a_state_restored_from_tampered_records_is_consistent() -> None:  # P11
    data = populated_state().snapshot()
    restored = 0
    for seed in range(3000):
        rng = Random(seed)
        parts = loads(data)
        numbers = find_integers(parts)
        for _ in range(rng.choice((1, 1, 2, 3))):
            where, index = rng.choice(numbers)
            other, at = rng.choice(numbers)
            where[index] = rng.choice((other[at], where[index] + 1, max(where[index] - 1, 0), 0))
        if rng.random() < 0.2:
            rows = rng.choice([part for part in parts[1:] if part])
            del rows[rng.randrange(len(rows))]
        try:
            state = StateMachine.restore(dumps(parts))
        except Malformed, ForeignDatabase:  # the second is for a state version from the future
            continue
        restored += 1
        try:
            check_records_and_indexes(state)
            state.waiters.postponed.add_all()  # a forgotten waiter is no reason to refuse a state: an upgrade serves it
            run_to_completion(state)
            check_consistent(state)
        except Exception as error:  # noqa: BLE001 - any exception is reported with its seed
            pytest.fail(f"seed {seed}: StateMachine.restore(bytes.fromhex({dumps(parts).hex()!r})): {error!r}")
    assert restored > 200, "not all of it is refused"


def run_to_completion(state: StateMachine) -> None:
    """Let a new leader run until everything has ended."""
    term = Ballot(state.header.term.counter + 1, 1)
    leases = StateDriver(state)
    leases.apply(Lead(term))
    listing = leases.command(0, ListClaims("", 0, 100))
    for elapsed_ms in (0, 10_000, 50_000, 10**9):
        leases.apply(Batch(term, elapsed_ms, (encode(listing),)))


# --- memory ----------------------------------------------------------------------------------------------------------


def test_restoring_and_discarding_a_state_creates_no_cyclic_garbage() -> None:
    leases = StateDriver()
    anna = leases.session()
    for number in range(20):
        leases.claim(anna, f"job {number % 10}", wait_ms=FOREVER)
    data = leases.state.snapshot()

    def count_garbage() -> int:
        gc.collect()
        state = StateMachine.restore(data)
        count = gc.collect()
        state.discard()
        del state
        return count + gc.collect()

    gc_was_enabled = gc.isenabled()
    gc.disable()
    try:
        # A cycle in the state shows every time. What other tests' threads and finalizers leave behind does not.
        assert any(count_garbage() == 0 for _ in range(20))
    finally:
        if gc_was_enabled:
            gc.enable()


def test_a_semaphore_with_fewer_units_than_are_held_can_be_restored() -> None:
    """A node must be able to restart after a semaphore's limit was lowered."""
    leases, path = StateDriver(version=2), ("s",)
    session = leases.session()
    leases.execute(session, CreateSemaphore("default", path, 4, b""))
    for count in (3, 1):
        leases.execute(
            session, Claim("default", (Resource(path, Mode.COUNT, count),), "ann", b"", 0, 0, detached=False)
        )
    leases.execute(session, ResizeSemaphore("default", path, 2))
    waiting = Claim("default", (Resource(path, Mode.COUNT, 2),), "ben", b"", 0, FOREVER, detached=False)
    leases.execute(session, waiting)
    restored = StateMachine.restore(leases.state.snapshot())
    assert restored.snapshot() == leases.state.snapshot()
    assert (restored.held, restored.waiting) == (2, 1)
