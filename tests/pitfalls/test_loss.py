"""Bugs where a holder learns of a lost lock too late or never (P3, P8). Test names describe the other clients."""

import subprocess
import threading

import pytest

import lessor
from lessor import LeaseLost, LeaseState, Loss
from lessor.cli import exit_codes
from lessor.core.wire.commands import Release
from lessor.core.wire.results import NotHeld

from ..cli.commands import finish, lessor_process
from ..support.fake_service import World
from ..support.nodes import running_node
from ..support.waiting import until
from .worlds import TTL_MS, disconnect, first_reported_at, has_no_orphans, held, queued, states


def test_consul_reports_a_loss_minutes_too_late() -> None:
    """Consul's api.Lock logs two failed renewals, and closes its channel only minutes later."""
    world = World()
    holder, other = world.client(), world.client()
    lease = held(holder)
    waiting = queued(other)
    disconnect(holder)
    world.finish(waiting)
    assert lease.loss is Loss.UNREACHABLE
    assert states(holder) == [LeaseState.JEOPARDY, LeaseState.LOST]
    assert first_reported_at(holder, LeaseState.LOST) < waiting.at < 1.1 * TTL_MS


@pytest.mark.deep
def test_consul_kills_the_command_long_after_the_next_grant() -> None:
    """`consul lock` kills its child 90 s after another node has the lock, `lessor lock` before the deadline."""

    def is_killed(ttl: str) -> bool:
        with running_node() as node:
            argv = ("lock", "x", "--endpoints", node.endpoints, "--ttl", ttl, "--grace", "500ms", "--")
            process = lessor_process(*argv, "sh", "-c", "echo go; exec sleep 80", stdout=subprocess.PIPE)
            assert process.stdout is not None
            started = process.stdout.readline() == "go\n"
        done = finish(process, timeout=60)
        assert done.code == exit_codes.LEASE_LOST
        return started

    assert any(is_killed(ttl) for ttl in ("2", "20")), "it started before, unless the machine stalled"


def test_etcd_does_not_report_the_loss_of_a_mutex(client: lessor.Client) -> None:
    """etcd's Mutex reports nothing. Its users have to watch its session instead."""
    reported: list[LeaseState] = []
    lease = client.acquire("x")
    lease.on_change(lambda _, state: reported.append(state))
    lease.check()
    client.break_lease(lease.token, "by an operator")
    assert lease.lost.wait(60)
    until(lambda: reported == [LeaseState.LOST], "the callback was called")
    assert (lease.held, lease.remaining(), lease.lost_reason) == (False, 0.0, "by an operator")
    with pytest.raises(LeaseLost, check=lambda error: error.loss is Loss.BROKEN):
        lease.check()


@pytest.mark.parametrize(("up", "down"), [(True, True), (True, False), (False, True)])
def test_etcd_has_two_holders_after_a_network_fault(*, up: bool, down: bool) -> None:
    """With etcd's mutex, a disconnected client continues as holder, while another one is granted the lock."""
    world = World()
    holder, other = world.client(), world.client()
    held(holder)
    waiting = queued(other)
    disconnect(holder, up=up, down=down)
    while world.now < 3 * TTL_MS:
        world.run(10)
        assert len(holder.held_leases()) + len(other.held_leases()) <= 1
    assert other.holds(waiting.lease)


def test_etcd_grants_a_lock_on_an_expired_lease() -> None:
    """etcd's Lock returned success although the lease of the waiting client had expired (Jepsen, 2020)."""
    world = World()
    first, second = world.client(), world.client()
    lease = held(first)
    waiting = second.acquire(ttl_ms=300)
    world.run(50)
    world.delivery = lambda hop: (500.0,) if hop.client == 2 and not hop.up and world.now < 400 else (1.0,)
    first.release(lease)
    world.finish(waiting)
    assert second.holds(waiting.lease)
    grants = world.service.executed[waiting.tag]
    assert len(grants) == 2, "the expired grant was released, and the client queued again"


def test_curator_does_not_report_an_expired_session() -> None:
    """Curator, go-zookeeper and libkv delete the node when the session expires, and do not inform the holder."""
    world = World()
    holder, other = world.client(session_timeout_ms=3_000), world.client()
    lease = held(holder, ttl_ms=0)
    waiting = queued(other)
    disconnect(holder)
    world.finish(waiting)
    assert (lease.state, holder.held_leases()) == (LeaseState.LOST, [])
    assert first_reported_at(holder, LeaseState.LOST) < waiting.at


def test_curator_uses_the_node_of_its_old_session() -> None:
    """CURATOR-604: after a reconnect, the client relies on a node of its old session, which is deleted soon after."""
    world = World()
    client = world.client(session_timeout_ms=3_000)
    lease = held(client, ttl_ms=0)
    world.depose()  # the lease clock is paused, so the service still sees the old session as the holder
    world.run(5_000)
    assert lease.state is LeaseState.LOST
    assert world.claims()
    world.elect(2)
    again = held(client, ttl_ms=0)
    assert again.token > lease.token
    world.run(10_000)
    assert [claim.token for claim in world.claims()] == [again.token]
    assert client.holds(again)


def test_kazoo_has_no_listener_for_a_lock(client: lessor.Client) -> None:
    """kazoo only reports the state of the connection. Here each lease reports its own loss."""
    reported: list[str] = []
    done = threading.Event()

    def lost(lease: lessor.Lease) -> None:
        reported.append(lease.name)
        done.set()

    one = client.acquire("one", on_lost=lost)
    with client.lock("two", on_lost=lost) as two:
        client.break_lease(one.token, "for a test")
        assert done.wait(60)
        assert (reported, two.held) == (["one"], True)


def test_tooz_only_logs_failed_heartbeats() -> None:
    """tooz logs a warning for a failed heartbeat, and `acquired` stays True."""
    world = World()
    client = world.client()
    lease = held(client)
    disconnect(client)
    world.run(10 * TTL_MS)
    assert (lease.state, lease.loss, client.held_leases()) == (LeaseState.LOST, Loss.UNREACHABLE, [])
    assert states(client).count(LeaseState.LOST) == 1


def test_tooz_ignores_that_a_lease_has_ended() -> None:
    """tooz's etcd3gw lock ignores `refresh() == -1`, and returns True. Users of delfin were affected."""
    world = World()
    client, other = world.client(), world.client()
    lease = held(client)
    world.broken.add(lease.token)
    disconnect(client)
    world.finish(other.call(Release(lease.token)))
    world.heal()
    renewed = client.renew(lease)
    world.finish(renewed)
    assert renewed.value == NotHeld()
    assert (lease.state, lease.loss, client.held_leases()) == (LeaseState.LOST, Loss.ENDED, [])


def test_kazoo_is_acquired_stays_true_after_the_session_expired() -> None:
    """kazoo sets `is_acquired` when it acquires the lock, and never updates it."""
    world = World()
    client = world.client()
    lease = held(client, ttl_ms=0)
    world.broken.add(lease.token)
    state = world.service.state
    state.backlog.end_session(state.open_sessions[lease.session], "session_expired")
    world.run(20_000)
    assert (lease.state, lease.loss, client.held_leases()) == (LeaseState.LOST, Loss.SESSION_ENDED, [])


def test_etcd_counts_the_deadline_from_the_response() -> None:
    """etcd's Go client sets `ka.deadline = time.Now() + TTL` on the response, which is late by the network delay."""
    world = World()
    client = world.client()
    held(client, "warm")
    world.delivery = lambda hop: (1.0,) if hop.up else (2_000.0,)
    sent_ms = client.now_ms
    taken = client.acquire("x", TTL_MS, auto_renew=False)
    world.finish(taken)
    assert client.now_ms >= sent_ms + 2_000
    assert client.protocol.safe_until_ms(taken.lease) <= sent_ms + TTL_MS
    world.run(TTL_MS)
    assert first_reported_at(client, LeaseState.LOST) + client.offset_ms <= sent_ms + TTL_MS


def test_dynamodb_client_reports_an_outage_like_a_lost_lock() -> None:
    """amazon-dynamodb-lock-client has one error for both. Here an outage is JEOPARDY, and each loss has a reason."""
    world = World()
    disconnected, holder, other = world.client(), world.client(), world.client()
    unreachable, lost = held(disconnected, "a"), held(holder, "b")
    disconnect(disconnected)
    world.broken.add(lost.token)
    world.finish(other.call(Release(lost.token)))
    world.run(TTL_MS * 3 // 4)
    assert (unreachable.state, lost.state) == (LeaseState.JEOPARDY, LeaseState.LOST)
    world.run(TTL_MS)
    assert (unreachable.loss, lost.loss) == (Loss.UNREACHABLE, Loss.ENDED)
    assert has_no_orphans(world)
