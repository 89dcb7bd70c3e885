"""Lease timing: how long the holder may work, and when observers see it expire (P8, docs/guides/locks.md)."""

import datetime as dt
import time
from typing import Any

import pytest

from lessor.client import clock
from lessor.client.clock import to_datetime, wall_ms
from lessor.client.errors import LeaseLost
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import LeaseRecord
from lessor.client.shared.connection import BaseConnection
from lessor.client.shared.lease import BaseLease
from lessor.client.states import LeaseState, Loss
from lessor.client.views import LeaseView, build_lease_view
from lessor.core.errors import BadRequest
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimInfo, ClaimPhase

NOW_MS = 5_000_000
WALL_MS = 1_700_000_000_000
CLOCK_MS = 40_000
GAP = dt.timedelta(seconds=5)


@pytest.fixture
def frozen(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """Stop the monotonic and the wall clock; a test moves them by hand."""
    at = {"local": NOW_MS, "wall": WALL_MS}
    monkeypatch.setattr(clock, "now_ms", lambda: at["local"])
    monkeypatch.setattr(time, "time_ns", lambda: at["wall"] * 1_000_000)
    return at


def lease(ttl_ms: int = 30_000) -> BaseLease:
    """Return a lease whose grant arrived without delay."""
    connection = BaseConnection(
        make_protocol=lambda: Protocol(
            ["tcp://node:7411"],
            generate_key=lambda: bytes(16),
            session_timeout_ms=10_000,
            description="",
            random=lambda: 0.5,
        ),
        request_timeout_ms=10_000,
    )
    connection.protocol.anchor.update(NOW_MS, NOW_MS, CLOCK_MS)
    record = LeaseRecord(
        namespace="default",
        path=("nightly", "report"),
        holder="me",
        data=b"data",
        claim=3,
        token=7,
        ttl_ms=ttl_ms,
        expires_at_ms=CLOCK_MS + ttl_ms,
        auto_renew=True,
        detached=False,
        session=1,
    )
    return BaseLease(connection, record)


def described(**changes: object) -> ClaimInfo:
    fields: dict[str, object] = {
        "claim": 3,
        "namespace": "default",
        "path": ("x",),
        "phase": int(ClaimPhase.HELD),
        "holder": "somebody",
        "session": 4,
        "token": 7,
        "ttl_ms": 30_000,
        "since_ms": CLOCK_MS - 2_500,
        "expires_at_ms": CLOCK_MS + 27_500,
        "detached": False,
        "data": b"data",
    }
    return ClaimInfo(**fields | changes)  # type: ignore[arg-type]


# --- as its holder sees it -------------------------------------------------------------------------------------------


def test_a_lease_shows_what_was_granted(frozen: dict[str, int]) -> None:
    mine = lease()
    assert (mine.name, mine.namespace, mine.holder, mine.token, mine.data) == (
        "nightly/report",
        "default",
        "me",
        7,
        b"data",
    )
    assert repr(mine) == "<BaseLease ('nightly', 'report') token=7 held>"


def test_a_lease_is_held_exactly_until_its_deadline(frozen: dict[str, int]) -> None:  # P8
    mine = lease()
    deadline = mine._protocol.safe_until_ms(mine._record)
    said = {}
    for after_ms in (-1, 0, 10**9):
        frozen["local"] = deadline + after_ms
        said[after_ms] = (mine.held, mine.remaining(), mine.lost_reason)
    over = (False, 0.0, "it expired")
    assert said == {-1: (True, 0.001, ""), 0: over, 10**9: over}


@pytest.mark.parametrize(
    ("changes", "kind", "reason"),
    [
        ({"renewing": True}, Loss.UNREACHABLE, "it expired before it could be renewed"),
        ({"auto_renew": False}, Loss.EXPIRED, "it expired"),
        ({"progress_ms": 1}, Loss.NO_PROGRESS, "made no progress"),
        ({"hold_until_ms": NOW_MS + 1}, Loss.MAX_HOLD, "reached its maximum hold time"),
    ],
)
def test_the_loss_reason_is_the_same_before_and_after_the_client_notices(
    frozen: dict[str, int], changes: dict[str, Any], kind: Loss, reason: str
) -> None:  # P8
    mine = lease()
    for name, value in changes.items():
        setattr(mine._record, name, value)
    frozen["local"] = mine._protocol.safe_until_ms(mine._record)
    assert (mine.loss, mine.state) == (kind, LeaseState.LOST)
    assert reason in mine.lost_reason
    with pytest.raises(LeaseLost, match=reason) as caught:
        mine.check()
    assert caught.value.loss is kind
    mine._protocol._leases.held[mine.token] = mine._record
    mine._protocol._leases._active[mine._record] = None
    mine._protocol.tick(frozen["local"])
    assert mine._record.state is LeaseState.LOST
    assert mine.loss is kind
    assert reason in mine.lost_reason


def test_remaining_counts_from_sending_less_the_margin(frozen: dict[str, int]) -> None:  # P3
    assert 29.96 <= lease().remaining() < 30.0


@pytest.mark.parametrize(("state", "reason"), [(LeaseState.LOST, "why"), (LeaseState.RELEASED, "")])
def test_an_ended_lease_has_no_time_remaining(frozen: dict[str, int], state: LeaseState, reason: str) -> None:
    mine = lease()
    mine._record.state, mine._record.reason = state, "why"
    assert not mine.held
    assert mine.remaining() == 0.0
    assert mine.lost_reason == reason
    assert repr(mine).endswith(f"{state.value}>")


def test_expire_time_unsafe_is_in_milliseconds_since_the_epoch(frozen: dict[str, int]) -> None:
    mine = lease()
    assert isinstance(mine.expire_time_unsafe(), int)
    assert mine.expire_time_unsafe() == WALL_MS + round(mine.remaining() * 1000)


def test_expire_time_unsafe_follows_the_wall_clock_and_remaining_does_not(frozen: dict[str, int]) -> None:
    mine = lease()
    before, remaining = mine.expire_time_unsafe(), mine.remaining()
    frozen["wall"] += 3_600_000
    assert mine.expire_time_unsafe() == before + 3_600_000
    assert mine.remaining() == remaining
    frozen["local"] += 1_000
    frozen["wall"] += 1_000
    assert mine.expire_time_unsafe() == before + 3_600_000, "time that passes does not move it"


def test_the_holders_expire_time_is_the_deadline_minus_the_safety_gap(frozen: dict[str, int]) -> None:
    mine = lease()
    safe = mine.expire_time_with_safety_gap(GAP)
    assert safe.tzinfo is not None
    assert safe == to_datetime(mine.expire_time_unsafe()) - GAP
    assert safe.utcoffset() == dt.timedelta(0)
    with pytest.raises(TypeError):
        _ = safe < mine.expire_time_unsafe()  # type: ignore[operator]


def test_expire_times_compare_with_datetimes_of_any_time_zone(frozen: dict[str, int]) -> None:
    tokyo = dt.timezone(dt.timedelta(hours=9))
    now = dt.datetime.fromtimestamp(WALL_MS / 1000, tokyo)
    assert lease().expire_time_with_safety_gap(GAP) > now
    assert lease(ttl_ms=4_000).expire_time_with_safety_gap(GAP) < now


def test_a_renewal_extends_remaining_and_the_expire_time(frozen: dict[str, int]) -> None:
    mine = lease()
    before, remaining = mine.expire_time_unsafe(), mine.remaining()
    mine._record.expires_at_ms += 10_000
    assert mine.remaining() == pytest.approx(remaining + 10, abs=0.02)
    assert mine.expire_time_unsafe() == pytest.approx(before + 10_000, abs=20)


# --- as others see it ------------------------------------------------------------------------------------------------


def view_of(info: ClaimInfo) -> LeaseView:
    return build_lease_view(info, CLOCK_MS, NOW_MS + 27_500)


def test_a_view_shows_what_the_service_returned(frozen: dict[str, int]) -> None:
    theirs = view_of(described())
    assert (theirs.name, theirs.namespace, theirs.holder, theirs.token) == ("x", "default", "somebody", 7)
    assert (theirs.claim, theirs.session, theirs.detached, theirs.data) == (3, 4, False, b"data")
    assert (theirs.ttl, theirs.held_for, theirs.expires_in) == (30.0, 2.5, 27.5)
    assert not theirs.waiting


def test_a_view_shows_the_mode_by_name(frozen: dict[str, int]) -> None:
    """On the wire it is a number."""
    theirs = view_of(described(resources=(Resource(("x",), 1),)))
    assert [each.mode for each in theirs.resources] == [Mode.READ]
    assert "Mode.READ" in repr(theirs)


def test_a_waiting_claim_has_no_expire_time(frozen: dict[str, int]) -> None:
    theirs = view_of(described(phase=int(ClaimPhase.WAITING), token=0, expires_at_ms=0))
    assert theirs.waiting
    assert theirs.expires_in == 0.0
    assert theirs.expire_time_unsafe() == WALL_MS


def test_the_expire_time_for_others_is_the_deadline_plus_the_safety_gap(frozen: dict[str, int]) -> None:
    theirs = view_of(described())
    over = theirs.expire_time_with_safety_gap(GAP)
    assert theirs.expire_time_unsafe() == WALL_MS + 27_500
    assert over.tzinfo is not None
    assert over == to_datetime(WALL_MS + 27_500) + GAP


def test_the_holder_stops_before_others_consider_the_lease_over(frozen: dict[str, int]) -> None:  # P3
    mine = lease()
    anchor = mine._protocol.anchor
    info = described(since_ms=CLOCK_MS, expires_at_ms=CLOCK_MS + 30_000)
    theirs = build_lease_view(info, anchor.clock_ms, anchor.estimate_expiry_ms(info.expires_at_ms))
    nothing = dt.timedelta(0)
    assert mine.expire_time_with_safety_gap(nothing) < theirs.expire_time_with_safety_gap(nothing)
    assert mine.expire_time_with_safety_gap(GAP) + 2 * GAP < theirs.expire_time_with_safety_gap(GAP)


def test_wall_ms_converts_with_the_current_wall_clock(frozen: dict[str, int]) -> None:
    assert wall_ms(NOW_MS + 1_500) == WALL_MS + 1_500
    frozen["wall"] -= 10_000
    assert wall_ms(NOW_MS + 1_500) == WALL_MS - 8_500


@pytest.mark.parametrize("gap", [dt.timedelta(seconds=-1), -5, None, "5", True])
def test_an_invalid_safety_gap_is_refused(gap: Any, frozen: dict[str, int]) -> None:
    for one in (lease(), view_of(described())):
        with pytest.raises(BadRequest, match="the safety gap must be"):
            one.expire_time_with_safety_gap(gap)


def test_on_change_refuses_what_is_not_callable() -> None:
    with pytest.raises(BadRequest, match="must be a function, got 5"):
        lease()._on_change(5)  # type: ignore[arg-type]


@pytest.mark.parametrize("gap", [5, 5.0, "5s"])
def test_a_safety_gap_is_a_duration_like_any_other(gap: Any, frozen: dict[str, int]) -> None:
    for one in (lease(), view_of(described())):
        assert one.expire_time_with_safety_gap(gap) == one.expire_time_with_safety_gap(dt.timedelta(seconds=5))
