"""Lease states, renewal and its limits, suspends and stalls, in virtual time (P4, P8)."""

from collections.abc import Sequence
from typing import Any

import pytest

from lessor.client.sansio.records import LeaseRecord
from lessor.client.sansio.stalls import STALL_MS
from lessor.client.states import LeaseState, Loss
from lessor.core.wire.commands import Release, Renew
from lessor.core.wire.requests import Request, Response
from lessor.core.wire.results import TOO_MANY, ClaimPhase, ClaimStatus, Failed
from lessor.core.wire.versions import LATEST

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import FakeClient, Hop, World

TTL_MS = 9_000


def held(client: FakeClient, ttl_ms: int = TTL_MS, *, auto_renew: bool = True, **terms: Any) -> LeaseRecord:
    outcome = client.acquire("x", ttl_ms, auto_renew=auto_renew, **terms)
    client.world.finish(outcome)
    return outcome.lease


def drop_packets(hop: Hop) -> Sequence[float]:
    return ()


def sent(world: World, kind: type) -> int:
    """Return the number of requests of this type that were sent."""
    requests = [m for hop in world.hops if hop.up for m in hop.messages if isinstance(m, Request)]
    return sum(isinstance(request.operation, kind) for request in requests)


def states(client: FakeClient) -> list[LeaseState]:
    return [state for _, _, state in client.states]


# --- jeopardy --------------------------------------------------------------------------------------------------------


def test_an_unrenewed_lease_is_in_jeopardy_for_the_last_third_of_its_ttl() -> None:  # P8
    world = World()
    client = world.client()
    lease = held(client)
    deadline = client.protocol.safe_until_ms(lease)
    world.delivery = drop_packets
    world.run(TTL_MS + 10)
    assert client.states == [
        (deadline - TTL_MS // 3, lease.token, LeaseState.JEOPARDY),
        (deadline, lease.token, LeaseState.LOST),
    ]
    assert (lease.loss, lease.reason) == (Loss.UNREACHABLE, "it expired before it could be renewed")


def test_a_successful_renewal_ends_the_jeopardy() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    world.delivery = drop_packets
    world.run(TTL_MS * 2 // 3 + 100)
    assert lease.state is LeaseState.JEOPARDY
    assert client.holds(lease)
    world.heal()
    world.run(2_000)
    assert states(client) == [LeaseState.JEOPARDY, LeaseState.HELD]


def test_a_lease_without_a_ttl_is_in_jeopardy_with_its_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=TTL_MS)
    lease = held(client, 0)
    world.run(TTL_MS * 3)
    assert states(client) == []
    world.delivery = drop_packets
    world.run(TTL_MS + 10)
    assert states(client) == [LeaseState.JEOPARDY, LeaseState.LOST]
    assert lease.loss is Loss.UNREACHABLE


def test_a_lease_without_auto_renew_is_never_in_jeopardy() -> None:
    world = World()
    client = world.client()
    lease = held(client, auto_renew=False)
    world.run(TTL_MS + 10)
    assert states(client) == [LeaseState.LOST]
    assert (lease.loss, lease.reason) == (Loss.EXPIRED, "it expired")


def test_a_lease_renewed_in_time_never_changes_state() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    world.run(TTL_MS * 5)
    assert states(client) == []
    assert lease.lateness_ms <= 1


def test_a_release_by_others_and_a_session_end_are_different_losses() -> None:
    world = World()
    client, other = world.client(), world.client()
    lease = held(client)
    world.broken.add(lease.token)
    world.finish(other.call(Release(lease.token)))
    world.run(10)
    assert lease.loss is Loss.ENDED
    unowned = held(client, 0)
    world.broken.add(unowned.token)
    world.service.state.backlog.end_session(world.service.state.open_sessions[unowned.session], "session_expired")
    world.run(20_000)
    assert unowned.loss is Loss.SESSION_ENDED


def test_a_release_is_reported_without_a_loss() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    world.finish(client.release(lease))
    assert states(client) == [LeaseState.RELEASED]
    assert lease.loss is None


# --- renewal and its limits ------------------------------------------------------------------------------------------


def test_late_renewals_are_measured() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    due = lease.renew_at_ms
    stall(client, due - client.now_ms + 800)
    assert lease.lateness_ms == 800
    world.run(TTL_MS)
    assert lease.lateness_ms <= 1


def test_a_lease_is_released_after_max_hold() -> None:  # P3
    world = World()
    client = world.client()
    lease = held(client, max_hold_ms=2 * TTL_MS)
    until = lease.hold_until_ms
    world.run(2 * TTL_MS + 50)
    assert client.states == [(until, lease.token, LeaseState.LOST)]
    assert (lease.loss, "max_hold" in lease.reason) == (Loss.MAX_HOLD, True)
    assert not world.claims(), "it was released"


def test_max_hold_also_ends_a_detached_lease() -> None:
    world = World()
    client = world.client()
    outcome = client.acquire("x", TTL_MS, detached=True, max_hold_ms=4_000)
    world.finish(outcome)
    world.run(3_999)
    assert client.protocol.safe_until_ms(outcome.lease) == outcome.lease.hold_until_ms
    world.run(50)
    assert outcome.lease.loss is Loss.MAX_HOLD
    assert not world.claims()


def test_a_lease_is_not_renewed_without_progress() -> None:
    world = World()
    client = world.client()
    lease = held(client, progress_ms=5_000)
    for _ in range(10):
        world.run(3_000)
        client.protocol.now_ms = client.now_ms
        client.protocol.record_progress(lease)
        client.turn()
    assert client.holds(lease)
    world.run(5_000 + TTL_MS)
    assert states(client) == [LeaseState.JEOPARDY, LeaseState.LOST]
    assert lease.loss is Loss.NO_PROGRESS


def test_progress_in_jeopardy_renews_at_once() -> None:
    world = World()
    client = world.client()
    lease = held(client, progress_ms=1_000)
    world.run(TTL_MS * 2 // 3 + 500)
    assert lease.state is LeaseState.JEOPARDY
    client.protocol.now_ms = client.now_ms
    client.protocol.record_progress(lease)
    client.turn()
    world.run(10)
    assert states(client) == [LeaseState.JEOPARDY, LeaseState.HELD]


# --- suspends and stalls ---------------------------------------------------------------------------------------------


def stall(client: FakeClient, ms: float) -> None:
    """Stall the client's process; packets that arrive meanwhile wait unread."""
    world = client.world

    def later(hop: Hop) -> Sequence[float]:
        return (1.0,) if hop.client != client.number else (max(1.0, until - world.now),)

    until = world.now + ms
    world.delivery = later
    client.dead = True
    world.run(ms)
    client.dead = False
    world.heal()
    client.turn()


@pytest.mark.parametrize("pushed", [True, False], ids=["service reports the end", "no message"])
def test_after_a_stall_past_the_deadline_the_loss_names_the_stall(*, pushed: bool) -> None:  # P8
    world = World()
    client = world.client()
    lease = held(client)
    stall(client, TTL_MS + 1_000)
    if pushed:
        world.run(5)
    assert client.states[0][0] == client.now_ms - (5 if pushed else 0)
    assert states(client) == [LeaseState.LOST]
    assert (lease.loss, lease.reason) == (Loss.EXPIRED, "it expired while this process was paused")


def test_a_short_stall_is_not_given_as_the_reason() -> None:
    world = World()
    client = world.client()
    lease = held(client, auto_renew=False)
    world.run(client.protocol.safe_until_ms(lease) - client.now_ms - 1)
    stall(client, 3 * STALL_MS)
    assert lease.reason == "it expired"


def test_a_lease_lost_during_a_suspend_has_that_reason() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    client.offset_ms += TTL_MS + 5  # the clock that counts sleep has advanced
    client.protocol.handle_suspend(client.now_ms)
    client.turn()
    assert (lease.state, lease.loss) == (LeaseState.LOST, Loss.SUSPENDED)
    assert "suspended" in lease.reason


def test_a_lease_that_survives_a_suspend_is_renewed_at_once() -> None:
    world = World()
    client = world.client()
    lease = held(client)
    client.offset_ms += 2_000
    client.protocol.handle_suspend(client.now_ms)
    client.turn()
    world.run(5)
    assert sent(world, Renew) == 1
    assert client.holds(lease)


def test_a_release_after_the_deadline_counts_as_a_loss() -> None:  # P8
    world = World()
    client = world.client()
    lease = held(client)
    client.offset_ms += TTL_MS + 5
    world.finish(client.release(lease))
    assert (lease.state, lease.loss) == (LeaseState.LOST, Loss.EXPIRED)


def test_after_the_deadline_the_loss_stays_expired_whatever_the_service_reports() -> None:
    world = World()
    client = world.client()
    lease = held(client, auto_renew=False)
    client.offset_ms += TTL_MS + 5
    client.protocol.now_ms = client.now_ms
    client.protocol._leases.on_gone(ClaimStatus(lease.claim, ClaimPhase.GONE, lease.token, 0, 0))
    assert lease.loss is Loss.EXPIRED


def test_a_refused_renewal_is_retried_soon() -> None:  # P4
    world = World()
    client = world.client()
    lease = held(client)
    refused = 2

    def busy(_: int, request: Request) -> object:
        nonlocal refused
        if isinstance(request.operation, Renew) and refused:
            refused -= 1
            clock_ms = world.service.clock_ms(world.now)
            return Response(request.number, clock_ms, Failed(TOO_MANY, "full"), IDENTITY, LATEST)
        return None

    world.service.reply = busy
    world.run(TTL_MS // 3 + 2 * TTL_MS // 20 + 100)
    assert refused == 0
    assert sent(world, Renew) == 3
    assert client.protocol.safe_until_ms(lease) > client.now_ms + TTL_MS - 600
