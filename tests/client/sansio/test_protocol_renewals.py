"""Leases share background renewals, but each keeps its own terms and deadline (P3, P4, P8)."""

from typing import Any

import pytest

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import Loss
from lessor.core import limits
from lessor.core.wire.commands import Break, Renew, RenewMany
from lessor.core.wire.requests import Request, Response
from lessor.core.wire.results import RenewedMany

from ...support.fake_service import FakeClient, Hop, World, delivered
from ..fake_clients import disconnect, finished, resume

TTL_MS = 6_000


def hold(client: FakeClient, *names: str, ttl_ms: int = TTL_MS, **terms: Any) -> list[LeaseRecord]:
    return [finished(client.world, client.acquire(name, ttl_ms, **terms)).lease for name in names]


def list_renewals(world: World, since: float = 0) -> list[Renew | RenewMany]:
    requests = [message for hop in world.hops if hop.up and hop.at >= since for message in hop.messages]
    return [r.operation for r in requests if isinstance(r, Request) and isinstance(r.operation, Renew | RenewMany)]


def held_tokens(world: World) -> list[int]:
    return [claim.token for claim in world.claims()]


def test_requests_do_not_grow_with_the_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEASES_PER_RENEWAL_MAX", 25)
    world = World()
    client, leases = world.client(), []
    for number in range(60):
        leases += hold(client, f"n{number}")
        world.run(37)
    world.run(TTL_MS)
    since, renewed = world.now, world.service.kinds.count("renewed")
    world.run(TTL_MS)
    renewals = list_renewals(world, since)
    assert len(renewals) <= 4 * 5
    assert max(len(getattr(renewal, "tokens", ())) for renewal in renewals) <= 25
    assert 3 * 60 <= world.service.kinds.count("renewed") - renewed <= 4 * 60
    assert client.held_leases() == leases


@pytest.mark.parametrize(
    ("terms", "loss"),
    [
        ({"auto_renew": False}, Loss.EXPIRED),
        ({"progress_ms": TTL_MS // 2}, Loss.NO_PROGRESS),
        ({"max_hold_ms": TTL_MS + 500}, Loss.MAX_HOLD),
    ],
)
def test_lease_that_is_no_longer_renewed_ends_while_the_others_last(terms: dict[str, Any], loss: Loss) -> None:
    world = World()
    client = world.client()
    kept, (stopped,) = hold(client, "a", "b"), hold(client, "c", detached=True, **terms)
    world.run(TTL_MS // 2)
    client.protocol._session.cancel_claim = lambda *_, **__: None
    world.run(TTL_MS + 1_000)
    assert (stopped.loss, held_tokens(world)) == (loss, [lease.token for lease in kept])
    assert RenewMany in map(type, list_renewals(world))


def test_grant_that_the_client_never_saw_is_not_renewed() -> None:
    world = World()
    client = world.client()
    kept, (forgotten,) = hold(client, "a", "b"), hold(client, "c")
    del client.protocol.leases[forgotten.token], client.protocol._leases._active[forgotten]
    world.acquires.pop()
    world.run(TTL_MS + 100)
    assert held_tokens(world) == [lease.token for lease in kept]


def test_each_ttl_is_renewed_by_its_own_length() -> None:
    world = World()
    client = world.client()
    leases = hold(client, "a", "b") + hold(client, "c", "d", ttl_ms=TTL_MS + 100)
    world.run(3 * TTL_MS)
    assert [lease.expires_at_ms for lease in leases] == [claim.ends_at_ms for claim in world.claims()]
    assert {(type(renewal), renewal.ttl_ms) for renewal in list_renewals(world)} == {
        (RenewMany, TTL_MS),
        (RenewMany, TTL_MS + 100),
    }


def test_lease_with_many_segments_is_renewed_on_its_own() -> None:
    world = World()
    client = world.client()
    *small, large = leases = hold(client, "a", "b", "c")
    large.resources *= limits.SHARED_RENEWAL_SEGMENTS_MAX + 1
    world.run(2 * TTL_MS)
    shared = {token for renewal in list_renewals(world) for token in getattr(renewal, "tokens", ())}
    assert (shared, client.held_leases()) == ({lease.token for lease in small}, leases)


@pytest.mark.parametrize("outlives_session", [False, True])
def test_skipped_leases_are_not_extended_even_without_notices(*, outlives_session: bool) -> None:
    world = World()
    owner, other = world.client(session_timeout_ms=1_000 if outlives_session else 60_000), world.client()
    *kept, taken, broken = hold(owner, "a", "b", "c", "d", ttl_ms=15_000)
    if outlives_session:
        disconnect(world, owner)
        world.run(1_000)
    owner.lose_notices()
    before, since = (taken.expires_at_ms, broken.expires_at_ms), world.now
    resume(other, taken)
    world.broken.add(broken.token)
    world.finish(other.call(Break(broken.token, "stuck")))
    world.run(5_100)
    assert (taken.expires_at_ms, broken.expires_at_ms) == before
    assert (taken.loss, broken.has_ended, owner.held_leases()) == (Loss.TAKEN_OVER, True, kept)
    assert any(broken.token in getattr(renewal, "tokens", ()) for renewal in list_renewals(world, since))


@pytest.mark.parametrize("fails_over", [False, True])
def test_late_response_extends_only_what_the_original_request_renewed(*, fails_over: bool) -> None:
    world = World()
    client = world.client()
    leases = hold(client, "a", "b")

    def lose_renewals(hop: Hop) -> Any:
        is_renewal = any(isinstance(m, Response) and isinstance(m.result, RenewedMany) for m in hop.messages)
        return () if is_renewal else delivered(hop)

    world.delivery = lose_renewals
    world.until(lambda: "renewed" in world.service.kinds)
    leases += hold(client, "granted later")
    world.run(1_000)
    if fails_over:
        world.elect(2)
    world.heal()
    world.until(lambda: not leases[0].renewing)
    assert [lease.expires_at_ms for lease in leases] == [claim.ends_at_ms for claim in world.claims()]


def test_lease_with_time_left_is_retried_when_another_in_its_request_expires() -> None:
    world = World()
    client = world.client(session_timeout_ms=60_000)
    (first,) = hold(client, "a")
    world.run(200)
    (second,) = hold(client, "b")
    world.delivery = lambda _: ()
    world.until(lambda: first.has_ended)
    world.heal()
    world.run(TTL_MS)
    assert client.held_leases() == [second]


def test_deadlines_closer_than_a_round_trip_do_not_cost_the_later_leases() -> None:
    world = World()
    client, leases = world.client(session_timeout_ms=60_000), []
    for number in range(12):
        leases += hold(client, f"n{number}")
        world.run(30)
    world.delivery = lambda _: ()
    world.until(lambda: leases[0].has_ended)
    world.heal()
    world.delivery = lambda _: (40,)
    world.run(TTL_MS)
    assert client.held_leases()[-5:] == leases[-5:]
