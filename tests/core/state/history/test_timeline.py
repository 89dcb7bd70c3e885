"""Timelines and activity, checked against known histories."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state import snapshots
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.access import Right
from lessor.core.wire.codec import dumps, encode
from lessor.core.wire.commands import Break, ReadEvents
from lessor.core.wire.events import encode_events
from lessor.core.wire.inspection import Bucket, LeaderChange, ReadActivity, ReadTimeline, Scope
from lessor.core.wire.resources import Mode, Resource

from ...support.access import is_refused
from ...support.snapshots import build_snapshot
from ...support.timelines import EPOCH_MS, HOUR_MS, Service


def bars(timeline: Any) -> list[tuple[str, str, int, int, str]]:
    return [
        ("/".join(lane.path), bar.holder, bar.start_ms - EPOCH_MS, bar.end_ms - EPOCH_MS, bar.outcome)
        for lane in timeline.lanes
        for bar in lane.intervals
    ]


def service_with_events() -> Service:
    service = Service()
    service.acquire("anna", "x", ttl_ms=3_000)
    service.advance(1_000)
    service.acquire("ben", "x", Resource(("pool",), Mode.COUNT, 2, 5))
    service.acquire("carl", "x", wait_ms=1_000)
    service.acquire("observer", Resource(("x",), Mode.OBSERVE))
    for _ in range(3):
        service.advance(1_000)
        service.ping(service.admin)  # they share a session, which must answer the expiry
    service.execute(service.admin, Break(2, "stuck"))
    service.acquire("dora", "x")
    service.advance(1_000)
    return service


def test_holds_and_waits_appear_on_each_of_their_paths() -> None:
    timeline = service_with_events().timeline()
    assert bars(timeline) == [
        ("pool", "ben", 1_000, 3_000, "granted"),
        ("pool", "ben", 3_000, 4_000, "broken"),
        ("x", "anna", 0, 3_000, "expired"),
        ("x", "ben", 1_000, 3_000, "granted"),
        ("x", "carl", 1_000, 2_000, "timed_out"),
        ("x", "ben", 3_000, 4_000, "broken"),
        ("x", "dora", 4_000, 5_000, ""),
    ]
    assert [(bar.is_hold, bar.mode, bar.count) for bar in timeline.lanes[0].intervals] == [
        (False, Mode.COUNT, 2),
        (True, Mode.COUNT, 2),
    ]
    assert [(loss.token, loss.reason) for loss in timeline.losses] == [(2, "stuck"), (2, "stuck"), (1, "")]
    assert timeline.range.history_start_ms == EPOCH_MS


def test_a_fixed_range_has_only_the_intervals_that_touch_it() -> None:
    timeline = service_with_events().query(ReadTimeline(Scope("n", ("x",), 400, EPOCH_MS + 2_900), 5))
    assert [(holder, outcome) for _, holder, _, _, outcome in bars(timeline)] == [
        ("anna", "expired"),
        ("ben", "granted"),
    ]
    assert not timeline.losses


def test_activity_counts_a_claim_on_several_paths_once() -> None:
    activity = service_with_events().query(ReadActivity(Scope("", (), 5_000), 2))
    assert activity.buckets == (Bucket(1, 0, 0, 0), Bucket(2, 2_000, 2_000, 2))


def test_activity_does_not_claim_to_cover_more_grants_than_it_examined(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 2)
    service = Service()
    for name in "abcd":
        service.advance(1_000)
        service.acquire("anna", name)
    activity = service.query(ReadActivity(Scope("", (), HOUR_MS), 1))
    assert (activity.range.history_start_ms, activity.buckets[0].grants) == (EPOCH_MS + 2_001, 2)


def test_current_claims_are_limited_by_their_paths(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    for name in ("LIST_SEARCH_MAX", "TIMELINE_CLAIMS_MAX"):
        monkeypatch.setattr(limits, name, 20)
    service = Service()
    for claim in range(8):
        service.advance(1_000)
        service.acquire("anna", *[f"{claim}/{index}" for index in range(10)])
    assert service.query(ReadActivity(Scope("", (), HOUR_MS), 1)).buckets[0].grants == 2
    timeline = service.timeline(lanes=100)
    assert (timeline.scanned, timeline.more_lanes) == (20, True)


def test_a_busy_lock_does_not_evict_long_intervals_or_losses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INTERVALS_RETAINED", 5)
    service = Service()
    service.execute(service.admin, Break(service.acquire("anna", "report").token, "stuck"))
    token = service.acquire("ben", "report").token
    service.acquire("carl", "report")
    service.advance(limits.LONG_INTERVAL_MS)
    service.release(service.admin, token)
    for _ in range(20):
        service.release(service.admin, service.acquire("dora", "busy").token)
    timeline = service.timeline("report")
    assert [(holder, outcome) for _, holder, _, _, outcome in bars(timeline)] == [
        ("anna", "broken"),
        ("ben", "released"),
        ("carl", "granted"),
        ("carl", ""),
    ]
    assert (timeline.range.notable_start_ms, timeline.range.history_start_ms) == (EPOCH_MS, service.wall_ms + 1)


def test_renewals_do_not_evict_anything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 10)
    monkeypatch.setattr(limits, "INTERVALS_RETAINED", 10)
    service = service_with_events()
    token, before = service.acquire("emil", "y", ttl_ms=5_000).token, service.timeline("x").losses
    for _ in range(30):
        service.advance(1_000)
        service.renew(service.admin, token)
    assert service.execute(0, ReadEvents("", (), below=True, after=0, limit=99)).missed_upto > 0
    assert len(before) == 2
    assert service.timeline("x").losses == before


def test_a_hold_that_is_older_than_the_history_keeps_its_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INTERVALS_RETAINED", 3)
    service = Service()
    token = service.acquire("anna", "x").token
    for _ in range(10):
        service.advance(1_000)
        service.release(service.admin, service.acquire("ben", "y").token)
    assert service.timeline().range.history_start_ms == EPOCH_MS + 8_001
    assert bars(service.timeline("x")) == [("x", "anna", 0, 10_000, "")]
    service.release(service.admin, token)
    assert bars(service.timeline("x")) == [("x", "anna", 0, 10_000, "released")]


def test_time_without_a_leader_does_not_shift_earlier_intervals() -> None:
    """The lease clock stops during the outage, so it has the same value for the claims on either side of it."""
    service = Service()
    service.advance(1_000)
    token = service.acquire("anna", "x").token
    service.acquire("ben", "x")
    service.lead()
    service.wall_ms += HOUR_MS
    service.release(service.admin, token)
    timeline, resumed = service.timeline(), HOUR_MS + 1_000
    assert bars(timeline) == [
        ("x", "anna", 1_000, resumed, "released"),
        ("x", "ben", 1_000, resumed, "granted"),
        ("x", "ben", resumed, resumed, ""),
    ]
    assert timeline.leader_changes == (LeaderChange(EPOCH_MS + resumed, service.term.node),)


def test_a_wall_clock_that_is_set_back_yields_no_negative_interval() -> None:
    service = Service()
    token = service.acquire("anna", "x").token
    service.wall_ms = 5
    service.release(service.admin, token)
    timeline = service.timeline()
    assert bars(timeline) == [("x", "anna", 5 - EPOCH_MS, 5 - EPOCH_MS, "released")]
    assert not timeline.leader_changes


def test_a_crowd_of_siblings_leaves_lanes_for_other_names() -> None:
    service = Service()
    once = [("report",), ("shop", "stock"), ("users", "7")]
    crowds = [path for n in map(str, range(30)) for path in (("shop", "orders", n), ("invoices", n, "pdf"))]
    for path in once + 2 * crowds:
        service.release(service.admin, service.acquire("anna", Resource(path)).token)
    paths = [lane.path for lane in service.timeline(lanes=9).lanes]
    assert set(once) < set(paths)
    assert len(paths) == 9
    assert {("shop", "orders", "29"), ("invoices", "29", "pdf")} < set(paths)


def test_a_full_timeline_keeps_the_troubled_names_and_says_what_it_omits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TIMELINE_INTERVALS_MAX", 4)
    service = service_with_events()
    for _ in range(20):
        service.release(service.admin, service.acquire("emil", "busy").token)
    timeline = service.timeline(lanes=2)
    assert timeline.more_lanes
    assert [(lane.path, lane.omitted) for lane in timeline.lanes] == [(("pool",), 0), (("x",), 3)]
    assert [bar.holder for bar in timeline.lanes[1].intervals] == ["ben", "dora"]
    assert timeline.lanes[1].omitted_until_ms == EPOCH_MS + 3_000
    assert len(timeline.losses) == 3


def test_a_timeline_with_the_longest_names_fits_in_a_packet() -> None:  # P10
    service = Service()
    for index in range(400):
        path = "/".join([f"{index % 100:x>1024}"] * 4)
        service.execute(service.admin, Break(service.acquire("h" * 255, path).token, "r" * 1024), acked_below=index)
    assert len(encode(service.timeline(lanes=100))) < limits.PACKET_BYTES_MAX * 0.8


def test_a_key_sees_only_its_own_paths() -> None:
    service = service_with_events()
    service.acquire("anna", "a/b/c", "secret")
    service.acquire("ben", "a")
    assert bars(service.timeline(key_name="ann")) == [("a/b/c", "anna", 5_000, 5_000, "")]
    assert is_refused(service.timeline("secret", key_name="ann"))
    assert is_refused(service.timeline(key_name="eve"))
    assert service.timeline(key_name="ann").losses == ()
    assert service.query(ReadActivity(Scope("", (), HOUR_MS), 1), "ann").buckets == (Bucket(1, 0, 0, 0),)
    service.allow("eve", Right.SEE, "")
    assert service.timeline(key_name="eve") == service.timeline()


def test_a_snapshot_includes_the_timeline_only_from_state_version_4() -> None:
    service = service_with_events()
    service.lead()
    expected, original = service.timeline(), service.state
    service.state = StateMachine.restore(build_snapshot(original))
    assert service.timeline() == expected
    damaged = StateMachine.restore(build_snapshot(original)[:-1])
    assert (damaged.snapshot(), list(damaged.intervals.rows)) == (original.snapshot(), [])
    original.header.version = versions.INSPECTION - 1
    assert not list(StateMachine.restore(build_snapshot(original)).intervals.rows)


@pytest.mark.parametrize(("index", "damage"), [(0, 7), (1, -1), (1, "7"), (2, [7]), (2, [[7]])])
def test_a_snapshot_with_a_malformed_timeline_restores_everything_else(index: int, damage: Any) -> None:  # P11
    original = service_with_events().state
    events = original.history.after(0)
    parts = [original.intervals.samples_to_primitives(), 0, [], 0, []]  # the samples, and each ring's count and blocks

    def restore() -> StateMachine:
        return StateMachine.restore(original.snapshot() + encode_events(events) + b"".join(map(dumps, parts)))

    assert restore().intervals.samples
    parts[index] = damage
    restored = restore()
    assert not restored.intervals.samples
    assert (restored.snapshot(), restored.history.after(0)) == (original.snapshot(), events)


def test_a_snapshot_has_only_the_latest_intervals_if_they_are_too_large(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(snapshots, "EVENTS_PER_SLICE", 1)
    monkeypatch.setattr(snapshots, "EVENTS_BYTES_MAX", 150)
    state = service_with_events().state
    restored = StateMachine.restore(build_snapshot(state)).intervals
    assert list(restored.notable.rows) == list(state.intervals.notable.rows)[-2:]
    assert restored.history_start_ms == restored.complete_from_ms(restored.notable) == EPOCH_MS + 4_001
