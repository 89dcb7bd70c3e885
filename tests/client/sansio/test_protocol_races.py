"""Rare orders of events that the simulator has found, scripted so that they do not depend on a seed."""

from lessor.client.errors import AcquireTimeout, ClientClosed, Unavailable
from lessor.core import limits
from lessor.core.wire.commands import Break, Cancel, CloseSession, Describe, Release
from lessor.core.wire.requests import Busy, Notice, Redirect
from lessor.core.wire.results import ClaimPage, ClaimPhase, ClaimStatus, SessionClosed
from lessor.transport.packets import encode_packet

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import World, delivered
from ..fake_clients import disconnect, finished

DESCRIBE = Describe("default", ("x",))


def test_a_timeout_is_indefinite_while_the_release_of_a_late_grant_is_pending():  # P9
    world = World()
    client, other = world.client(), world.client()
    finished(world, client.acquire("warm"))
    world.delivery = lambda hop: delivered(hop) if hop.up else (500.0,)
    late = client.acquire(ttl_ms=100, timeout_ms=2_000)
    world.run(200)
    world.delivery = delivered
    world.service.reply = lambda _, request: Busy(request.number) if isinstance(request.operation, Release) else None
    world.finish(other.acquire(), client.call(DESCRIBE))  # the client learns the time before it learns of its grant
    world.finish(late)
    assert isinstance(late.value, AcquireTimeout)
    assert late.value.indefinite


def test_a_timeout_is_definite_if_the_claim_is_reported_gone_before_the_timer_fires():  # P9
    world = World()
    finished(world, world.client().acquire())
    client = world.client()
    waiting = client.acquire(timeout_ms=1_000)
    world.run(100)
    (claim,) = world.claims(waiting.tag)
    gone = Notice(claim.session, 1_000, ClaimStatus(claim.claim, ClaimPhase.GONE, 0, 0, 0), IDENTITY)
    client.protocol.receive(world.service.endpoints[1], encode_packet([gone]), waiting.acquire.deadline_ms)
    assert isinstance(waiting.value, AcquireTimeout)
    assert not waiting.value.indefinite


def test_a_withdrawal_refused_as_busy_is_retried(monkeypatch):
    world = World()
    finished(world, world.client().acquire())
    client = world.client()
    waiting = client.acquire()
    world.run(100)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "REPLIES_PER_SESSION_MAX", 0)
        client.abandon(waiting)
        world.run(100)
        assert world.claims(waiting.tag)
    world.run(500)
    assert not world.claims(waiting.tag)


def test_a_withdrawal_is_retried_if_it_is_refused_after_a_copy_with_an_unknown_outcome(monkeypatch):
    """That refusal is indefinite. Without a retry, the claim would be granted to nobody."""
    world = World()
    finished(world, world.client().acquire())
    client = world.client()
    waiting = client.acquire()
    world.run(100)
    world.service.reply = lambda _, request: Redirect(request.number, 0, "", indefinite=True)
    client.abandon(waiting)
    world.run(10)
    world.service.reply = lambda *_: None
    with monkeypatch.context() as patch:
        patch.setattr(limits, "REPLIES_PER_SESSION_MAX", 0)
        world.run(500)
        assert world.claims(waiting.tag)
    world.run(500)
    assert not world.claims(waiting.tag)


def test_a_late_send_failure_does_not_turn_the_client_away_from_the_new_leader():
    world = World()
    client = world.client()
    finished(world, client.acquire())
    outcomes = []
    client.protocol.call(DESCRIBE, on_done=outcomes.append)
    (unsent,) = client.protocol.take_output()
    world.elect(2)
    finished(world, client.call(DESCRIBE))
    for _ in range(10):
        client.protocol.handle_send_failure(unsent)
        assert client.protocol.target == world.service.endpoints[2]
    client.turn()
    world.until(lambda: outcomes)
    assert isinstance(outcomes[0], ClaimPage)


def test_a_duplicate_redirect_does_not_hide_that_a_request_is_unanswered():
    world = World()
    client = world.client()
    finished(world, client.acquire())
    world.elect(2)
    world.delivery = lambda hop: () if hop.node == 2 else delivered(hop) if hop.up else (1.0, 200.0)
    outcome = client.call(DESCRIBE)
    world.run(150)
    world.heal()
    assert isinstance(finished(world, outcome).value, ClaimPage)


def test_a_call_ends_once_if_closing_reveals_that_the_session_has_expired():  # P6
    world = World()
    client = world.client(session_timeout_ms=1_000, auto_ping=False)
    lease = finished(world, client.acquire()).lease
    disconnect(world, client)
    world.delivery = lambda hop: () if "Break(" in str(hop) else delivered(hop)
    pending = client.call(Break(lease.token, "stuck"))
    assert finished(world, client.close()).value == SessionClosed(0)
    assert isinstance(pending.value, Unavailable | ClientClosed)
    assert pending.value.indefinite


def test_a_deferred_close_ends_once_if_a_withdrawal_reveals_that_the_session_has_ended():  # P6
    world = World()
    client = world.client(session_timeout_ms=1_000, auto_ping=False)
    finished(world, world.client().acquire("taken"))
    client.acquire("taken", detached=True)
    world.run(100)
    world.service.reply = lambda _, request: None if type(request.operation) is Cancel else Busy(request.number)
    client.acquire("plain")
    closing = client.close(within_ms=10_000)
    world.run(2_000)
    world.service.reply = lambda _, request: Busy(request.number) if request.operation == CloseSession() else None
    assert finished(world, closing).value == SessionClosed(0)


def test_a_session_that_expires_while_the_cluster_gets_its_identity_costs_no_lease():  # P9
    world = World()
    world.service.state.header.cluster = 0
    client = world.client(session_timeout_ms=1_000)
    lease = finished(world, client.acquire()).lease
    disconnect(world, client)
    world.service.state.header.cluster = IDENTITY
    world.run(5_000)
    assert client.held_leases() == [lease]
