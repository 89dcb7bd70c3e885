"""A holder whose lease was taken over stops holding it by its deadline, even without a notice (P3, P8)."""

from collections.abc import Callable
from typing import Any

import pytest

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import Loss
from lessor.core.wire.commands import Release, Renew, Transact
from lessor.core.wire.results import NotHeld, Released, Renewed, Transacted

from ...support.fake_service import FakeClient, World, delivered
from ..fake_clients import disconnect, finished, resume

TTL_MS = 15_000


def dispatch(client: FakeClient, operation: Any) -> Any:
    return finished(client.world, client.begin(lambda done: client.protocol.dispatch(operation, on_done=done))).value


def superseded(**terms: Any) -> tuple[World, FakeClient, LeaseRecord, LeaseRecord]:
    """Return an owner that missed the notice of a takeover, its lease, and the successor's lease."""
    world = World()
    owner, successor = world.client(auto_ping=False, session_timeout_ms=60_000), world.client()
    lease = finished(world, owner.acquire("x", TTL_MS, **terms)).lease
    owner.lose_notices()
    return world, owner, lease, resume(successor, lease)


def test_every_lease_that_outlived_its_session_is_lost_after_a_takeover() -> None:
    world = World()
    owner, successor = world.client(session_timeout_ms=1_000), world.client()
    leases = [finished(world, owner.acquire(f"shard-{index}", TTL_MS)).lease for index in range(60)]
    disconnect(world, owner)
    world.run(2_000)
    taken = [resume(successor, leases[0]), resume(successor, leases[-1])]
    world.run(TTL_MS // 2)
    assert [leases[0].loss, leases[-1].loss] == [Loss.TAKEN_OVER] * 2
    assert (owner.held_leases(), successor.held_leases()) == (leases[1:-1], taken)


def test_a_takeover_during_a_disconnection_is_noticed_on_reconnecting() -> None:
    world = World()
    owner, successor = world.client(session_timeout_ms=1_000), world.client()
    lease = finished(world, owner.acquire("x", 600_000)).lease
    world.delivery = lambda hop: () if hop.client == owner.number else delivered(hop)
    world.run(2_000)
    resume(successor, lease)
    world.heal()
    world.run(2_000)
    assert lease.loss is Loss.TAKEN_OVER


@pytest.mark.slow
@pytest.mark.parametrize("with_session", [False, True])
def test_the_successor_remains_the_holder_after_its_own_session_ends(*, with_session: bool) -> None:
    world = World()
    owner, successor = world.client(session_timeout_ms=1_000), world.client(session_timeout_ms=1_000)
    lease = finished(world, owner.acquire("x", TTL_MS)).lease
    world.delivery = lambda hop: () if hop.client == owner.number else delivered(hop)
    if with_session:
        assert owner.protocol.session is not None
        successor.protocol._session._ticket = owner.protocol.session.ticket
        (taken,) = finished(world, successor.begin(lambda done: successor.protocol.recover(on_done=done))).value
    else:
        taken = resume(successor, lease)
    disconnect(world, owner, successor)
    assert not world.service.state.sessions
    world.run(3 * TTL_MS)
    assert (lease.loss, successor.held_leases()) == (Loss.TAKEN_OVER, [taken])


def test_a_superseded_holder_cannot_renew() -> None:
    world, owner, lease, taken = superseded(auto_renew=False)
    world.finish(owner.renew(lease, 10 * TTL_MS))
    assert lease.loss is Loss.TAKEN_OVER
    assert [claim.ends_at_ms for claim in world.claims()] == [taken.expires_at_ms]


def test_a_superseded_holder_cannot_release() -> None:
    world, owner, lease, taken = superseded()
    assert finished(world, owner.release(lease)).value == NotHeld()
    assert [claim.token for claim in world.claims()] == [taken.token]


@pytest.mark.parametrize(
    ("wrap", "result"), [(lambda step: step, Renewed), (lambda step: Transact((), (step,)), Transacted)]
)
def test_renewal_by_token_succeeds_without_extending_a_superseded_holder(
    wrap: Callable[[Renew], Any], result: type
) -> None:
    world, owner, lease, _ = superseded(auto_renew=False)
    assert isinstance(dispatch(owner, wrap(Renew(lease.token, 10 * TTL_MS))), result)
    assert world.claims()[0].ends_at_ms >= 10 * TTL_MS
    assert lease.loss is Loss.TAKEN_OVER


def test_release_by_token_ends_the_successors_lease() -> None:
    world, owner, lease, _ = superseded()
    world.broken.add(lease.token)
    assert dispatch(owner, Release(lease.token)) == Released()
    assert not world.claims()
