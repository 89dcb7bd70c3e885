"""Expired sessions, closing and failing clients, in virtual time (P3, P6, P8, P9)."""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from lessor.client.errors import AcquireTimeout, ClientClosed, ServiceBusy, Unavailable
from lessor.client.runtime.retirement import SHUTDOWN_TIMEOUT_MS
from lessor.client.sansio.records import LeaseRecord
from lessor.client.shared.connection import CLOSE_TIMEOUT_MS
from lessor.client.states import LeaseState
from lessor.core import limits
from lessor.core.wire.commands import CreateSemaphore, Describe, OpenSession, PathIsFree, Release, Transact
from lessor.core.wire.requests import Busy, Response
from lessor.core.wire.results import ClaimStatus, Failed, Released, SessionClosed, Transacted

from ...support.fake_service import DeliveryPolicy, FakeClient, Hop, Outcome, World

SESSION_MS = 1_000


def acquired(client: FakeClient, name: str = "x", ttl_ms: int = 30_000, **options: Any) -> Outcome:
    outcome = client.acquire(name, ttl_ms, **options)
    client.world.finish(outcome)
    assert client.holds(outcome.lease)
    return outcome


def cut_off(world: World, client: FakeClient, *, up: bool = True, down: bool = True) -> DeliveryPolicy:
    """Return a delivery policy that loses one client's packets in the given directions."""
    return lambda hop: () if hop.client == client.number and (up if hop.up else down) else (1.0,)


def outlive_the_session(world: World, client: FakeClient) -> None:
    """Disconnect a client until its session has expired, then reconnect it."""
    world.delivery = cut_off(world, client)
    world.until(lambda: client.protocol.session.number not in _sessions(world))  # type: ignore[union-attr]
    world.run(50)
    world.heal()


def _sessions(world: World) -> list[int]:
    return [record.session for record in world.service.state.open_sessions.records()]


@pytest.fixture
def refused(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """Lets a test make the service refuse requests until the patch is undone."""
    with monkeypatch.context() as patched:
        yield patched


def test_a_release_refused_as_busy_is_retried_in_the_background(refused: pytest.MonkeyPatch) -> None:
    world = World()
    client = world.client()
    taken = acquired(client, ttl_ms=0)
    refused.setattr(limits, "REPLIES_PER_SESSION_MAX", 0)
    request = client.release(taken.lease)
    world.finish(request)
    assert isinstance(request.value, ServiceBusy)
    assert request.value.indefinite, "it is not given up"
    world.run(500)
    assert world.claims()
    refused.undo()
    world.until(lambda: not world.claims())


def test_a_lost_lease_is_released_even_after_a_busy_refusal(refused: pytest.MonkeyPatch) -> None:
    world = World()
    client = world.client()
    taken = acquired(client, ttl_ms=0, max_hold_ms=1_000)  # the service itself would keep it with the session
    refused.setattr(limits, "REPLIES_PER_SESSION_MAX", 0)
    world.until(lambda: taken.lease.state is LeaseState.LOST)
    world.run(100)
    assert world.claims()
    refused.undo()
    world.until(lambda: not world.claims(), within_ms=500)


# --- expired sessions ------------------------------------------------------------------------------------------------


def test_all_callers_of_a_client_share_one_session() -> None:
    world = World()
    client = world.client()
    outcomes = [client.acquire(name) for name in "abc"]
    world.finish(*outcomes)
    assert world.service.kinds.count("session_opened") == 1


def test_a_session_is_kept_alive_by_pings_at_a_third_of_its_timeout() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client)
    world.run(20_000)
    assert len(_sessions(world)) == 1
    assert 55 <= sum(hop.up for hop in world.hops) <= 75


def test_an_expired_session_is_replaced_with_a_new_key() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client)
    outlive_the_session(world, client)
    world.run(2_000)
    assert client.protocol.session is not None
    assert client.protocol.session.number == 2
    operations = [message.operation for hop in world.hops if hop.up for message in hop.messages]
    assert len({operation.key for operation in operations if isinstance(operation, OpenSession)}) == 2


def test_a_lease_without_a_ttl_is_lost_with_its_session_and_no_later() -> None:  # P8
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(client, ttl_ms=0).lease
    outlive_the_session(world, client)
    assert lease.state is LeaseState.LOST
    world.run(2_000)
    assert not world.claims()


def test_a_lease_with_a_ttl_survives_its_session() -> None:  # P4
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(client, ttl_ms=3_000).lease
    outlive_the_session(world, client)
    world.run(20_000)
    assert client.holds(lease)
    world.finish(released := client.release(lease))
    assert released.value == Released()
    assert not world.claims()


def test_a_waiting_acquire_queues_again_after_its_session_expired() -> None:
    world = World()
    first, second = world.client(), world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(first).lease
    waiting = second.acquire()
    world.run(50)
    outlive_the_session(world, second)
    world.until(lambda: world.claims(waiting.tag), within_ms=SESSION_MS)
    world.finish(first.release(lease))
    world.finish(waiting, within_ms=10)
    assert second.holds(waiting.lease)


@pytest.mark.parametrize("timeout_ms", [400, 4_000])
def test_an_acquire_whose_session_expired_still_times_out_on_time(timeout_ms: int) -> None:
    world = World()
    client = world.client(session_timeout_ms=500)
    acquired(world.client())
    waiting = client.acquire(ttl_ms=0, timeout_ms=timeout_ms)
    world.run(10)
    world.service.state.backlog.end_session(world.service.state.open_sessions[2], "session_expired")
    world.finish(waiting)
    assert waiting.at >= timeout_ms
    assert isinstance(waiting.value, AcquireTimeout)
    assert waiting.value.indefinite, "it may have been granted, and a pin have kept the grant alive (P9)"


def test_a_release_is_repeated_in_the_next_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(client).lease
    world.delivery = cut_off(world, client)
    released = client.release(lease)
    world.run(2 * SESSION_MS)
    world.heal()
    world.finish(released)
    assert released.value == Released()
    assert not world.claims()


@pytest.mark.parametrize("ttl_ms", [0, 30_000])
def test_a_late_grant_of_an_expired_session_is_not_held(ttl_ms: int) -> None:  # P3
    world = World()
    client, other = world.client(session_timeout_ms=SESSION_MS), world.client()
    acquired(client, "warm")

    def delivery(hop: Hop) -> Sequence[float]:
        if hop.client != client.number or hop.at > 2_600:
            return (1.0,)
        results = [message.result for message in hop.messages if isinstance(message, Response)]
        if any(isinstance(result, ClaimStatus) for result in results):
            return (4_000.0,)  # over a stalled connection
        return (1.0,) if hop.at < 10 else ()

    world.delivery = delivery
    outcome = client.acquire(ttl_ms=ttl_ms)
    world.run(2_600)
    tried = other.acquire(timeout_ms=0)
    world.run(10_000)
    assert tried.done
    if ttl_ms:
        assert isinstance(outcome.value, LeaseRecord) or not outcome.done
    else:
        assert isinstance(tried.value, LeaseRecord)
        assert not outcome.done, "another holds it"


def test_a_late_expiry_response_for_the_old_session_does_not_end_the_new_one() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, ttl_ms=0)
    world.delivery = cut_off(world, client)
    calls = [client.call(Release(90 + number), within_ms=30_000) for number in range(3)]
    world.run(2 * SESSION_MS)
    packets: list[Hop] = []

    def delivery(hop: Hop) -> Sequence[float]:
        results = [message.result for message in hop.messages if isinstance(message, Response)]
        if any(isinstance(result, Failed) for result in results):
            packets.append(hop)
            return (1.0, 30.0, 200.0, 500.0)
        return (1.0,)

    world.delivery = delivery
    world.finish(*calls)
    lease = acquired(client, "y", ttl_ms=0).lease
    world.run(5_000)
    assert packets
    assert client.holds(lease)
    assert world.service.kinds.count("session_opened") == 2


def test_the_second_expiry_response_for_a_dead_session_does_not_end_the_new_one() -> None:
    world = World()
    client = world.client(session_timeout_ms=60_000)
    acquired(client, "warm")
    world.service.state.backlog.end_session(world.service.state.open_sessions[1], "session_expired")
    delays = iter([(300.0,), (1.0,)])
    world.delivery = lambda hop: (1.0,) if hop.up else next(delays, (1.0,))
    calls = [client.call(Release(91))]
    world.run(1)
    calls.append(client.call(Release(92)))
    world.run(50)
    lease = acquired(client, ttl_ms=0).lease
    world.run(1_000)
    assert all(call.done for call in calls)
    assert client.holds(lease)
    assert _sessions(world) == [2]


def test_ending_a_session_loses_its_leases_without_a_ttl() -> None:  # P8
    world = World()
    client = world.client(session_timeout_ms=60_000)
    kept, lost = acquired(client, "kept").lease, acquired(client, "lost", ttl_ms=0).lease
    world.broken.add(lost.token)
    world.service.state.backlog.end_session(world.service.state.open_sessions[1], "session_expired")
    world.finish(client.renew(kept))
    assert (lost.state, lost.reason) == (LeaseState.LOST, "the session ended")
    assert client.holds(kept)


def test_a_lease_without_a_ttl_lost_while_leaderless_is_released() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(client, ttl_ms=0).lease
    world.depose()  # the lease clock is paused: for the service, the session and the lease live on
    world.run(3 * SESSION_MS)
    assert lease.state is LeaseState.LOST
    world.elect(2)
    world.run(500)
    assert _sessions(world) == [1]
    assert not world.claims()


def test_a_release_without_a_response_is_retried_in_the_background() -> None:
    world = World()
    client = world.client()
    lease = acquired(client, ttl_ms=0).lease
    world.delivery = cut_off(world, client)
    released = client.release(lease, within_ms=400)
    world.finish(released)
    assert isinstance(released.value, Unavailable)
    assert released.value.indefinite
    world.run(2_000)
    world.heal()
    world.run(1_500)
    assert _sessions(world) == [1]
    assert not world.claims()


def test_requests_wait_for_the_new_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, ttl_ms=0)
    outlive_the_session(world, client)
    since = len(world.hops)
    world.delivery = lambda hop: (40.0,)
    calls = [client.call(Release(90 + number), within_ms=30_000) for number in range(3)]
    for node in (1, 2, 3, 1):
        world.run(15)
        client.lose_connection(node)
    world.finish(*calls)
    requests = [message for hop in world.hops[since:] if hop.up for message in hop.messages]
    assert all(request.session for request in requests if not isinstance(request.operation, OpenSession))


# --- outcomes across an expired session (P9) -------------------------------------------------------------------------


@pytest.mark.slow
def test_a_timeout_is_indefinite_when_its_grant_was_lost_with_the_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, "warm")
    world.delivery = cut_off(world, client, up=False)
    outcome = client.acquire(ttl_ms=60_000, timeout_ms=9_000)
    world.run(2)
    world.delivery = cut_off(world, client)
    world.run(3 * SESSION_MS)
    world.heal()
    world.finish(outcome)
    assert isinstance(outcome.value, AcquireTimeout | Unavailable)
    assert outcome.value.indefinite, "the grant lasts until its ttl runs out"
    world.run(60_000)
    assert not world.claims(outcome.tag)


@pytest.mark.parametrize("ttl_ms", [0, 60_000])
def test_an_acquire_in_an_expired_session_is_indefinite_with_and_without_a_ttl(ttl_ms: int) -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, "warm", ttl_ms=0)
    world.delivery = cut_off(world, client, up=False)
    outcome = client.acquire(ttl_ms=ttl_ms, timeout_ms=9_000)
    world.run(2)
    world.delivery = cut_off(world, client)
    world.run(3 * SESSION_MS)
    world.heal()
    world.service.reply = lambda node, request: (
        Busy(request.number) if isinstance(request.operation, OpenSession) else None
    )
    world.finish(outcome)
    assert isinstance(outcome.value, Unavailable)
    assert outcome.value.indefinite
    assert bool(world.claims(outcome.tag)) == bool(ttl_ms)


@pytest.mark.parametrize("ttl_ms", [0, 60_000])
def test_a_try_blocked_by_its_own_lost_grant_is_indefinite_not_denied(ttl_ms: int) -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, "warm")
    world.delivery = cut_off(world, client, up=False)
    outcome = client.acquire(ttl_ms=ttl_ms, timeout_ms=0)
    world.run(2)
    world.delivery = cut_off(world, client)
    world.run(3 * SESSION_MS)
    world.heal()
    world.finish(outcome)
    if ttl_ms:
        assert isinstance(outcome.value, Unavailable)
        assert outcome.value.indefinite
    else:
        assert client.holds(outcome.lease), "a grant without a ttl has ended with its session"


def test_a_transaction_without_steps_is_repeated_in_the_next_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, "warm")
    world.delivery = cut_off(world, client)
    outcome = client.call(Transact((PathIsFree("default", ("x",)),), ()))
    world.run(3 * SESSION_MS)
    world.heal()
    world.finish(outcome)
    assert isinstance(outcome.value, Transacted)


def test_a_timeout_is_indefinite_when_a_push_was_lost_with_the_session() -> None:
    world = World()
    first, second = world.client(), world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(first).lease
    waiting = second.acquire(ttl_ms=30_000, timeout_ms=9_000)
    world.run(50)
    world.delivery = cut_off(world, second)
    first.release(lease)
    world.run(3 * SESSION_MS)
    world.heal()
    world.finish(waiting)
    assert isinstance(waiting.value, AcquireTimeout)
    assert waiting.value.indefinite


def test_a_try_is_indefinite_when_its_late_grant_outlives_the_session() -> None:  # P9
    world = World()
    client = world.client(session_timeout_ms=1_000)
    acquired(client, "warm")
    world.pause_clock(8_500)
    attempt = client.acquire(ttl_ms=3_000, timeout_ms=0)

    def delivery(hop: Hop) -> tuple[float, ...]:
        if hop.at >= 10_000:
            return (1.0,) if not hop.up or "Cancel" in str(hop) else ()
        return (4_000.0,) if not hop.up and "token=2" in str(hop) else ()

    world.delivery = delivery
    world.finish(attempt)
    assert world.claims(attempt.tag)
    assert attempt.value.indefinite


# --- closing ---------------------------------------------------------------------------------------------------------


def test_close_releases_all_leases_and_withdraws_all_waits() -> None:
    world = World()
    first, second = world.client(), world.client()
    held = [acquired(first, "a"), acquired(first, "b", ttl_ms=0)]
    taken = acquired(second, "c")
    waiting = first.acquire("c")
    world.run(20)
    world.finish(first.close(), within_ms=5)
    assert [claim.data for claim in world.claims()] == [taken.tag]
    assert _sessions(world) == [2]
    assert [outcome.lease.state for outcome in held] == [LeaseState.RELEASED] * 2
    assert isinstance(waiting.value, ClientClosed)


def test_close_without_a_response_ends_at_its_deadline() -> None:
    """The deadline is two seconds for `close`, and one at interpreter exit."""
    assert (CLOSE_TIMEOUT_MS, SHUTDOWN_TIMEOUT_MS) == (2_000, 1_000)
    world = World()
    client = world.client()
    acquired(client, "a", ttl_ms=60_000)
    world.unresponsive = set(world.up)
    closed = client.close(within_ms=2_000)
    world.run(1_990)
    assert not closed.done
    world.finish(closed, within_ms=20)


def test_a_detached_lease_survives_close() -> None:
    world = World()
    client = world.client()
    outcome = acquired(client, detached=True)
    world.finish(client.close())
    assert [claim.data for claim in world.claims()] == [outcome.tag]
    assert client.holds(outcome.lease)
    world.run(31_000)
    assert not world.claims()
    assert [lease.state for _, lease in client.changes] == [LeaseState.LOST]


def test_close_releases_a_lease_that_outlived_its_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    lease = acquired(client).lease
    outlive_the_session(world, client)
    world.run(15_000)
    assert client.holds(lease)
    world.finish(client.close())
    assert not world.claims()


@pytest.mark.parametrize("after_ms", range(8))
@pytest.mark.parametrize("detached", [False, True])
def test_closing_at_any_moment_of_an_acquire_leaves_nothing_behind(after_ms: int, *, detached: bool) -> None:
    world = World()
    client = world.client()
    outcome = client.acquire(detached=detached)
    world.run(after_ms)
    world.finish(client.close())
    world.run(1_000)
    assert not _sessions(world)
    if detached and isinstance(outcome.value, LeaseRecord):
        assert [claim.token for claim in world.claims()] == [outcome.lease.token], "it is the caller's to keep"
    else:
        assert isinstance(outcome.value, ClientClosed | LeaseRecord)
        assert not world.claims()


@pytest.mark.parametrize("after_ms", range(4))
def test_closing_around_the_grant_of_a_detached_claim_leaves_nothing_behind(after_ms: int) -> None:
    world = World()
    first, second = world.client(), world.client()
    lease = acquired(first).lease
    waiting = second.acquire(detached=True)
    world.run(50)
    first.release(lease)
    world.run(after_ms)
    world.finish(second.close())
    world.run(1_000)
    assert len(world.claims()) == isinstance(waiting.value, LeaseRecord)


@pytest.mark.parametrize(("after_ms", "indefinite"), [(0.0, False), (3.5, True), (50.0, True)])
def test_close_reports_whether_a_waiting_acquire_may_have_taken_effect(after_ms: float, *, indefinite: bool) -> None:
    world = World()
    acquired(world.client(), "y")
    client = world.client()
    waiting = client.acquire("y")
    world.run(after_ms)
    world.finish(client.close())
    assert isinstance(waiting.value, ClientClosed)
    assert waiting.value.indefinite is indefinite


@pytest.mark.parametrize("leader", [0, 1])
def test_close_fails_all_pending_calls(leader: int) -> None:
    world = World(leader=leader)
    client = world.client()
    world.run(100)
    calls = [client.call(Describe("default", ("x",))), client.call(Release(1)), client.acquire()]
    world.finish(client.close(), within_ms=2_000)
    assert all(call.done for call in calls)
    if not leader:
        assert all(isinstance(call.value, ClientClosed) for call in calls)


def test_closing_an_unused_client_sends_nothing() -> None:
    world = World()
    closed = world.client().close()
    assert closed.done
    world.run(100)
    assert not world.hops


def test_closing_without_a_service_ends_in_time() -> None:
    world = World()
    client = world.client()
    acquired(client)
    world.delivery = lambda hop: ()
    world.finish(closed := client.close(within_ms=2_000), within_ms=2_000)
    assert isinstance(closed.value, Unavailable)
    assert closed.value.indefinite


def test_closing_a_client_with_an_expired_session_is_no_error() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    acquired(client, ttl_ms=0)
    outlive_the_session(world, client)
    world.finish(closed := client.close())
    assert closed.value == SessionClosed(released=0)
    assert not _sessions(world)


def test_a_closed_client_refuses_all_calls_and_sends_nothing() -> None:
    world = World()
    client = world.client()
    lease = acquired(client, detached=True).lease
    world.finish(client.close())
    sent = len(world.hops)
    outcomes = [
        client.acquire(),
        client.acquire(timeout_ms=0),
        client.call(Describe("default", ("x",))),
        client.renew(lease),
        client.release(lease),
    ]
    assert all(isinstance(outcome.value, ClientClosed) for outcome in outcomes)
    assert client.close().done
    world.run(10_000)
    assert len(world.hops) == sent


# --- failures --------------------------------------------------------------------------------------------------------


def test_a_failing_client_fails_all_calls_and_loses_all_leases() -> None:
    world = World()
    client, other = world.client(), world.client()
    held = [acquired(client, "a"), acquired(client, "b", ttl_ms=0), acquired(client, "c", detached=True)]
    acquired(other, "d")
    request = [client.acquire("d"), client.acquire("e", timeout_ms=0), client.call(Release(9))]
    world.run(0.5)
    error = Unavailable("the thread failed", indefinite=True)
    client.protocol.fail_all(error)
    assert [outcome.value for outcome in request] == [error] * 3
    assert [(outcome.lease.state, outcome.lease.reason) for outcome in held] == [
        (LeaseState.LOST, "the thread failed")
    ] * 3
    assert len(client.changes) == 3
    assert isinstance(client.acquire().value, ClientClosed)
    client.protocol.fail_all(error)


def test_a_request_of_an_expired_session_is_indefinite_because_of_its_copies() -> None:  # P6, P9
    world = World()
    client = world.client(session_timeout_ms=500)
    acquired(client)
    world.delivery = lambda hop: (1.0, 600.0) if hop.up else ()
    request = client.call(CreateSemaphore("default", ("s",), 3, b""))
    world.run(2)
    world.delivery = lambda hop: () if hop.up and world.now < 598 else (1.0,)
    world.finish(request)
    assert isinstance(request.value, Unavailable)
    assert request.value.indefinite
    assert world.service.kinds.count("semaphore_created") == 1
