"""`RenewMany` is indistinguishable from one `Renew` per lease that it does not skip, in the state and its events."""

import random
from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.gateway.rate_limit import RateLimiter
from lessor.core.state import snapshots
from lessor.core.state.machine import StateMachine
from lessor.core.state.snapshots import make_snapshot
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.codec import dumps, encode
from lessor.core.wire.commands import (
    FOREVER,
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    AttachSession,
    Break,
    Pin,
    Ping,
    ReadEvents,
    Renew,
    RenewMany,
)
from lessor.core.wire.events import RenewalRun, expand_runs
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Renewed, RenewedMany

from ....support.leases import StateDriver, check_consistent, claim

TTL_MS = 1000


def hold(count: int, timeout_ms: int = 600_000) -> tuple[StateDriver, int, tuple[int, ...]]:
    leases = StateDriver(version=versions.LATEST)
    session = leases.session(timeout_ms)
    tokens = tuple(leases.claim(session, f"n{number}", ttl_ms=TTL_MS).token for number in range(count))
    leases.advance(100)
    return leases, session, tokens


def renew(leases: StateDriver, session: int, *tokens: int, holder: int = 0, number: int = 0):
    return leases.execute(session, RenewMany(tokens, TTL_MS, holder or session, 0), number)


def deadlines(leases: StateDriver) -> dict[int, int]:
    return {record.token: record.ends_at_ms for record in leases.state.claims.records() if record.token}


def test_state_and_events_equal_those_of_single_renewals():
    drivers = []
    for together in (True, False):
        leases, session, tokens = hold(3)
        paths = (Resource(("a", "b")), Resource(("c",)))
        tokens += (leases.execute(session, replace(claim("", ttl_ms=TTL_MS, namespace="x"), resources=paths)).token,)
        leases.renew(session, tokens[1], 5 * TTL_MS)
        for _ in range(3):
            leases.advance(100)
            requested = (*tokens, tokens[0])
            operations = [RenewMany(requested, TTL_MS, session, 0)] if together else [Renew(t, 0) for t in requested]
            leases.batch(*[replace(leases.command(session, operation), key_name="ann") for operation in operations])
        check_consistent(leases.state)
        drivers.append(leases)
    together, singly = drivers
    assert together.events == singly.events
    assert together.state.claims.records() == singly.state.claims.records()
    assert together.state.header == singly.state.header
    assert together.state.context.stats.events == singly.state.context.stats.events


def test_lease_that_is_no_longer_listed_expires_at_its_own_deadline():
    leases, session, (dropped, kept) = hold(2)
    renew(leases, session, dropped, kept)
    leases.advance(TTL_MS - 1)
    renew(leases, session, kept)
    leases.ping(session)
    assert dropped in deadlines(leases)
    leases.advance(1)
    assert list(deadlines(leases)) == [kept]


def test_only_routine_renewals_are_reported_as_done():
    leases, session, (kept, released, broken, adopted, pinned) = hold(5)
    other = leases.session()
    leases.release(session, released)
    leases.execute(other, Break(broken, ""))
    leases.execute(other, Adopt(adopted))
    leases.execute(other, Pin("default", ("n4",), "e"))
    leases.renew(session, kept)
    leases.renew(other, adopted)
    capped = leases.execute(session, replace(claim("capped", ttl_ms=TTL_MS), max_hold_ms=TTL_MS + 1)).token
    shorter = leases.claim(session, "shorter", ttl_ms=TTL_MS - 1).token
    without_ttl = leases.claim(session, "without TTL").token
    blocker = leases.claim(other, "queued").token
    leases.execute(session, replace(claim("queued", ttl_ms=TTL_MS, wait_ms=FOREVER), confirm_above_ms=1))
    leases.release(other, blocker)
    unconfirmed = leases.holding_token("queued")
    leases.advance(TTL_MS - 50)
    before, skipped = deadlines(leases), (released, broken, adopted, pinned, capped, shorter, without_ttl, unconfirmed)
    ends_at_ms = leases.state.clock_ms + TTL_MS
    assert renew(leases, session, kept, *skipped) == RenewedMany(ends_at_ms, skipped)
    assert deadlines(leases) == before | {kept: ends_at_ms}
    check_consistent(leases.state)


def test_lease_with_many_segments_is_left_to_a_single_renewal():  # a run of them would be slow to read (P10)
    leases, session, _ = hold(0)

    def grant(name, count):
        resources = tuple(Resource((f"{name}{number}",)) for number in range(count))
        return leases.execute(session, replace(claim("", ttl_ms=TTL_MS), resources=resources)).token

    small, large = grant("a", limits.SHARED_RENEWAL_SEGMENTS_MAX), grant("b", limits.SHARED_RENEWAL_SEGMENTS_MAX + 1)
    assert renew(leases, session, small, large).skipped == (large,)


def test_leases_that_outlived_their_session_are_renewed_only_by_their_holder():
    leases, first, (kept, adopted) = hold(2, timeout_ms=200)
    leases.advance(200)
    second, adopter = leases.session(), leases.session(200)
    leases.execute(adopter, Adopt(adopted))
    leases.advance(200)
    assert renew(leases, second, kept, adopted).skipped == (kept, adopted)
    assert renew(leases, second, kept, adopted, holder=first).skipped == (adopted,)


def test_earlier_attachment_is_not_the_holder():
    leases, session, tokens = hold(2)
    key = leases.state.open_sessions[session].record.key
    leases.execute(0, AttachSession(session, key, 1, 10_000, ""))
    assert renew(leases, session, *tokens, number=REQUEST_NUMBERS_PER_ATTACH + 1).skipped == tokens
    assert renew(leases, leases.session(), *tokens, holder=session).skipped == tokens


def test_duplicate_renews_nothing_and_repeats_the_original_deadline():
    leases, session, tokens = hold(2)
    result = renew(leases, session, *tokens, number=900)
    before = deadlines(leases), leases.state.revision
    leases.lead()
    leases.advance(300)
    assert renew(leases, session, *tokens, number=900) == result
    assert (deadlines(leases), leases.state.revision) == before


@pytest.mark.parametrize("right", list(Right))
@pytest.mark.parametrize("scope", [("", ()), ("", ("a",)), ("default", ()), ("default", ("a",)), ("other", ())])
def test_rights_are_those_of_single_renewals(right, scope):
    leases, session, _ = hold(0)
    leases.execute(session, Allow("ann", b"k" * 32, (Grant(right, *scope),)))
    claims = [[("a", "1")], [("a.started",)], [("b",)], [("a", "2"), ("c",)]]
    operations = [replace(claim("", ttl_ms=TTL_MS), resources=tuple(map(Resource, paths))) for paths in claims]
    tokens = tuple(leases.execute(session, operation).token for operation in operations)

    def execute(operation):
        return leases.batch(replace(leases.command(session, operation), key_name="ann", restricted=True))[0]

    refused = tuple(token for token in tokens if not isinstance(execute(Renew(token, 0)), Renewed))
    assert execute(RenewMany(tokens, TTL_MS, session, 0)).skipped == refused


def test_request_quota_is_charged_by_the_number_of_leases():
    limiter, client = RateLimiter(), ClientConnection(b"", "ann", restricted=True, requests_max=2)
    operation = RenewMany(tuple(range(1, 1 + 10 * limits.RENEWALS_PER_REQUEST)), TTL_MS, 1, 0)
    assert limiter.take(client, operation, 0)  # 11 requests, of which the bucket and its overdraft cover 4
    assert not limiter.take(client, operation, 3_999)
    assert limiter.take(client, Ping(()), 4_000)


def test_paths_of_an_ended_lease_are_not_kept_for_the_rest_of_its_group():  # no quota covers them (P10)
    leases, session, (kept,) = hold(1)
    ended = leases.claim(session, "long" * 50, ttl_ms=TTL_MS).token
    leases.advance(1)
    renew(leases, session, kept, ended)
    leases.release(session, ended)
    (record,) = leases.state.claims.renewals.records()
    assert b"long" not in record.leases


def test_snapshot_keeps_the_newest_runs_that_fit_and_encodes_them_in_slices(monkeypatch):
    leases, session, tokens = hold(10)
    for _ in range(6):
        leases.advance(10)
        renew(leases, session, *tokens)
    newest = leases.state.history.after(0)[-3:]
    monkeypatch.setattr(snapshots, "EVENTS_PER_SLICE", len(tokens))
    monkeypatch.setattr(snapshots, "EVENTS_BYTES_MAX", sum(len(encode(run)) for run in newest))
    *slices, snapshot = make_snapshot(leases.state)
    assert StateMachine.restore(b"".join(snapshot.chunks)).history.after(0) == newest
    assert len(slices) >= len(newest)


def test_history_is_retained_and_resumed_event_by_event(monkeypatch):
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 17)
    leases, session, tokens = hold(7)
    for number in range(4):
        leases.advance(10)
        renew(leases, session, *tokens)
        leases.claim(session, f"more{number}")
    restored = StateDriver(StateMachine.restore(b"".join(list(make_snapshot(leases.state))[-1].chunks)))
    latest = leases.state.revision
    for driver in (leases, restored):
        assert len(driver.state.history) == 17
        for after in range(latest + 2):
            page = driver.execute(0, ReadEvents("", (), below=True, after=after, limit=3))
            start = max(after, latest - 17)
            assert list(page.events) == leases.events[start : start + 3]
            assert (page.cursor, page.missed_upto) == (min(start + 3, latest), start if start > after else 0)


def test_snapshot_includes_renewals_made_while_it_is_built(monkeypatch):
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_RECORDS", 2)
    leases, session, tokens = hold(9)
    rng, states = random.Random(1), {}
    for snapshot in make_snapshot(leases.state):
        if snapshot is None:
            states[leases.state.applied_upto] = leases.state.snapshot()
            leases.elapsed_ms += 1
            renew(leases, session, *rng.sample(tokens, 2))
            states[leases.state.applied_upto] = leases.state.snapshot()
    assert StateMachine.restore(b"".join(snapshot.chunks)).snapshot() == states[snapshot.slot]


@pytest.mark.parametrize("rows", [b"", dumps(7), dumps({}), dumps([]), dumps([[1]]), dumps([[1, 1, 2, "", ["a"]]])])
def test_snapshot_with_an_unreadable_run_has_no_history(rows):
    leases, session, tokens = hold(1)
    renew(leases, session, *tokens)
    run = leases.state.history.after(0)[-1]
    assert isinstance(run, RenewalRun)

    def restore(run):
        history = StateMachine.restore(leases.state.snapshot() + b"\x81" + encode(run)).history
        return list(expand_runs(history.after(0)))

    assert restore(run) == leases.events[-1:]
    assert restore(replace(run, leases=rows)) == []
