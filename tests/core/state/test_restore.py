"""A cluster restored from a backup never contradicts what the old cluster did after that backup (P3, P5)."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.errors import Malformed
from lessor.core.members.bootstrap import continued_state
from lessor.core.state import restore
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.state.restore import build_initial_state, find_longest_lease, max_lease_lifetime_ms
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    Describe,
    NamespaceConfig,
    PathIsFree,
    Pin,
    PutRegister,
    Transact,
)
from lessor.core.wire.entries import INITIAL_MEMBERS, Batch, Members, Voter
from lessor.core.wire.events import Event
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase, Declined, Denied

from ...support.leases import StateDriver
from ...support.model.history_generator import HistoryGenerator

WALL_MS = 1_798_000_000_000
SEEDS = (*range(12), 16)  # in the last seed, only a lease recorded in the backup keeps a name closed


def overlap(one: Resource, other: Resource) -> bool:
    """Return whether claims on the two resources conflict, ignoring unit counts."""
    size = min(len(one.path), len(other.path))
    return one.path[:size] == other.path[:size] and Mode.WRITE in (one.mode, other.mode)


def check_restore(seed: int, after_ms: int) -> int:
    """Keep running after a backup, then restore it and run the new cluster. Return the new cluster's grant count."""
    old = HistoryGenerator(seed, versions.LATEST)
    old.generate(60)
    backup = old.state.snapshot()
    for _ in range(old.rng.randrange(40)):
        old.append(old.entry())
    clock_ms = old.state.clock_ms
    held = {claim.token: claim for claim in old.state.claims.records() if claim.token}
    left_ms = {token: old.state.claims.expires_at_ms(claim) - clock_ms for token, claim in held.items()}
    unknown = [left_ms[token] for token in held if token > StateMachine.restore(backup).header.last_token]
    new = HistoryGenerator(seed + 1, versions.FIRST)
    restored = StateMachine.restore(backup)
    started_ms = restored.clock_ms
    new.state = build_initial_state(restored, 5, WALL_MS, max(unknown, default=0) + after_ms)
    first = new.state.header.last_token
    assert first > max(old.state.header.last_token, old.state.revision)
    again = StateMachine.restore(new.state.snapshot())
    events: list[Event] = []
    for _ in range(60):
        entry = new.lead() if new.term == Ballot(0, 1) else new.entry()
        events += new.state.apply(new.state.applied_upto + 1, entry).events
        again.apply(again.applied_upto + 1, entry)
        again = StateMachine.restore(again.snapshot())  # as after a restart, or on a node that caught up
        assert again.snapshot() == new.state.snapshot()
    grants = [event for event in events if event.kind == "granted"]
    claims = {claim.claim: claim for claim in new.state.claims.records()}
    for event in grants:
        assert event.token > first
        ours = claims[event.claim].resources if event.claim in claims else [Resource(event.path, Mode.READ)]
        for token, claim in held.items():
            still_ms = left_ms[token] - (event.clock_ms - started_ms)
            if claim.namespace == event.namespace and any(overlap(a, b) for a in ours for b in claim.resources):
                assert still_ms <= 0, f"seed {seed}: {event} while the old cluster's {claim} lasts {still_ms} ms more"
    return len(grants)


@pytest.mark.deep
def test_no_name_is_granted_before_the_leases_of_the_old_cluster_have_ended() -> None:
    assert sum(check_restore(seed, after_ms) for seed in SEEDS for after_ms in (0, 1)) > 20


@pytest.mark.deep
@pytest.mark.parametrize(
    ("module", "name", "wrong"),
    [
        pytest.param(restore, "safe_counter_start", lambda number, _: number, id="tokens repeat"),
        pytest.param(restore, "_max_lifetime_ms", lambda *_: 0, id="known leases are forgotten"),
        pytest.param(restore, "ALL_NAMESPACES", "elsewhere", id="unknown leases are forgotten"),
    ],
)
def test_this_search_finds_known_bugs(module: Any, name: str, wrong: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, name, wrong)
    with pytest.raises(AssertionError):
        [check_restore(seed, 0) for seed in SEEDS]


def test_a_second_restore_of_the_same_backup_repeats_no_token_of_the_first() -> None:
    leases = StateDriver()
    leases.claim(leases.session(), "x")
    backup = leases.state.snapshot()
    first = StateDriver(build_initial_state(StateMachine.restore(backup), 5, WALL_MS, 0))
    first.lead()
    session = first.session()
    tokens = [first.claim(session, f"name {number}").token for number in range(100)]
    second = build_initial_state(StateMachine.restore(backup), 6, WALL_MS + 1, 0)
    assert second.header.last_token > max(tokens)
    wrong_clock = build_initial_state(StateMachine.restore(first.state.snapshot()), 7, 0, 0)
    assert wrong_clock.header.last_token > max(tokens) + limits.RESTORE_COUNTER_GAP // 2


@pytest.mark.parametrize(
    ("in_snapshot", "issued", "wall_ms", "is_cured"),
    [
        pytest.param(5, 10**12, 0, True, id="small tokens, whatever the clock"),
        pytest.param(WALL_MS * 1000, WALL_MS * 1000 + 999, WALL_MS + 1, True, id="tokens from the clock"),
        pytest.param(WALL_MS * 1000, WALL_MS * 1000 + 10**12, WALL_MS - 1, True, id="tokens ahead of the clock"),
        pytest.param(WALL_MS * 1000, WALL_MS * 1000 + 10**7, WALL_MS + 1000, False, id="a reverted clock"),
        pytest.param(5, WALL_MS * 1000 + 999, WALL_MS + 1, True, id="a forgotten restore"),
        pytest.param(5, WALL_MS * 1000 + 999, WALL_MS - 1, False, id="a forgotten restore, and a reverted clock"),
        pytest.param(10**16, 10**16 + 10**13 + 1, WALL_MS, False, id="a forgotten restore, ahead of the clock"),
    ],
)
def test_when_a_restore_outruns_the_tokens_that_a_revert_has_forgotten(in_snapshot, issued, wall_ms, is_cured) -> None:
    assert (restore.safe_counter_start(in_snapshot, wall_ms) >= issued) == is_cured


@pytest.mark.parametrize("days", [0, 1, 200])
def test_tokens_that_started_from_the_clock_rise_through_any_series_of_restores_and_lost_disks(days, rng) -> None:
    wall_ms, last_token, backups = WALL_MS, 0, []
    for _ in range(20):
        wall_ms += 1 + rng.randint(0, days * 86_400_000)
        if backups and rng.random() < 0.7:
            state = build_initial_state(StateMachine.restore(rng.choice(backups)), 5, wall_ms, 0)
        else:
            state = continued_state(restore.safe_counter_start(0, wall_ms))
        server = StateDriver(state)
        server.lead()
        backups.append(server.state.snapshot())
        token = server.claim(server.session(), "x").token
        assert token > last_token
        last_token = token


def restored(closed_ms: int, leases: StateDriver | None = None) -> StateDriver:
    """Return a cluster restored from a backup of `leases`, under its first leader."""
    state = (leases or StateDriver()).state
    new = StateDriver(build_initial_state(StateMachine.restore(state.snapshot()), 5, WALL_MS, closed_ms))
    new.lead()
    return new


def test_all_names_start_closed_and_claims_are_then_granted_in_order() -> None:
    leases = restored(5_000)
    session = leases.session(600_000)
    denied = leases.claim(session, "x")
    assert isinstance(denied, Denied)
    assert format_reason(denied) == (
        "the whole namespace 'default' stays closed for a while: the cluster was restored from a backup, and leases of "
        "the old one may still be held"
    )
    first, second = [leases.claim(session, "x", wait_ms=FOREVER) for _ in range(2)]
    assert (first.phase, second.phase) == (ClaimPhase.WAITING, ClaimPhase.WAITING)
    leases.advance(4_999)
    assert leases.state.held == 0
    leases.advance(1)
    assert [claim.claim for claim in leases.state.claims.records() if claim.token] == [first.claim]
    leases.advance(limits.TOMBSTONE_RETENTION_MS)
    assert len(leases.state.tombstones) == 0


def test_a_namespace_unused_since_the_restore_counts_as_closed() -> None:
    leases = restored(5_000)
    session = leases.session()
    declined = leases.execute(session, Transact((PathIsFree("never used", ("x",)),), ()))
    assert isinstance(declined, Declined)
    (about,) = leases.execute(0, Describe("never used", ())).path_info
    assert about.tombstones[0].closed_until_ms == 5_000
    leases.advance(5_000)
    assert not isinstance(leases.execute(session, Transact((PathIsFree("never used", ("x",)),), ())), Declined)


def test_a_lease_known_to_last_longer_keeps_its_own_name_closed_for_longer() -> None:
    old = StateDriver()
    session = old.session(30_000)
    old.claim(session, "long", ttl_ms=60_000)
    old.claim(session, "of the session")
    assert max_lease_lifetime_ms(old.state) == 60_000
    leases = restored(1_000, old)
    session = leases.session(120_000)
    for name in ("long", "of the session", "free"):
        leases.claim(session, name, wait_ms=FOREVER)
    at_ms: dict[str, int] = {}
    start_ms = leases.state.clock_ms
    for _ in range(61):
        leases.advance(1_000)
        for event in leases.events:
            if event.kind == "granted":
                at_ms.setdefault(event.path[0], event.clock_ms - start_ms)
    assert at_ms == {"free": 1_000, "of the session": 30_000, "long": 60_000}


def start_job(leases: StateDriver, name: str = "job.started", data: bytes = b"started_ms=1") -> Any:
    return leases.execute(leases.session(), Claim("default", (Resource((name,)),), "cron", data, 60_000, 0, True))


@pytest.mark.parametrize("closed_ms", [0, 5_000])
def test_a_marker_keeps_only_its_remaining_time(closed_ms: int) -> None:
    old = StateDriver(version=versions.LATEST)
    token = start_job(old).token
    old.advance(40_000)
    assert find_longest_lease(old.state) is None
    leases = restored(closed_ms, old)
    assert isinstance(start_job(leases), Denied)
    assert StateMachine.restore(leases.state.snapshot()).snapshot() == leases.state.snapshot()
    leases.advance(19_999)
    assert leases.holding_token("job.started") == token
    leases.advance(1)
    assert start_job(leases).token > token


@pytest.mark.parametrize(("name", "data"), [("job.started", b""), ("job", b"started_ms=1")])
def test_a_lease_that_only_resembles_a_marker_is_not_restored(name: str, data: bytes) -> None:  # P3
    old = StateDriver(version=versions.LATEST)
    start_job(old, name, data)
    old.advance(40_000)
    leases = restored(0, old)
    leases.advance(59_999)
    assert (leases.state.held, type(start_job(leases, name))) == (0, Denied)


def test_a_marker_is_dated_by_the_wall_clock_of_the_old_cluster() -> None:
    old = StateDriver(version=versions.LATEST)
    old.apply(Batch(old.term, 0, (), WALL_MS - 7_000))
    start_job(old)
    new = StateDriver(build_initial_state(old.state, 5, WALL_MS, 0))
    new.lead()
    new.apply(Batch(new.term, 0, (), WALL_MS))
    [marker] = new.state.claims.records()
    assert new.state.intervals.start_ms(marker, is_hold=True) == WALL_MS - 7_000


def test_records_that_outlive_sessions_are_restored() -> None:
    leases = StateDriver(version=versions.LATEST)
    session, path = leases.session(), ("x",)
    token = leases.claim(session, "x").token
    for operation in (
        CreateSemaphore("default", ("s",), 4, b"data"),
        Pin("default", path, "ann"),
        PutRegister("default", path, token, ANY_VERSION, b"data"),
        CreateNamespace("made", NamespaceConfig(lock_delay_ms=50)),
    ):
        leases.execute(session, operation)
    old, new = leases.state, restored(0, leases).state
    for kind in ("semaphores", "pins", "registers", "namespaces"):
        assert len(old.tables[kind].records()) == 1
        assert new.tables[kind].records() == old.tables[kind].records()
    assert (new.sessions, new.held, new.waiting) == (0, 0, 0)
    assert (new.header.cluster, new.header.version, new.clock_ms) == (5, versions.LATEST, old.clock_ms)


def test_the_new_cluster_has_the_members_it_was_started_with() -> None:
    changed = StateMachine(StateHeader(version=versions.LATEST, members=Members(3, (Voter(7, "tcp://a:1", 5, 2),))))
    assert build_initial_state(changed, 1, WALL_MS, 0).header.members == INITIAL_MEMBERS


def test_counters_without_headroom_are_refused() -> None:
    with pytest.raises(Malformed, match="leave no room"):
        build_initial_state(StateMachine(StateHeader(last_token=INT_MAX - 1)), 5, WALL_MS, 0)
