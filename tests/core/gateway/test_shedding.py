"""A leader refuses the right requests, and keeps each client's order whatever its reason."""

from dataclasses import replace
from itertools import count
from random import Random

import pytest

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.gateway.refused_claims import RefusedClaims
from lessor.core.paxos.learner import Learner
from lessor.core.wire import versions
from lessor.core.wire.commands import CreateNamespace, Describe, NamespaceConfig, Ping, Withdraw
from lessor.core.wire.messages import Leadership
from lessor.core.wire.requests import Busy, Rejected
from lessor.core.wire.resources import Mode, Resource, overlaps

from ...support.fake_service import World
from ...support.tiers import mostly_deep, mostly_slow
from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, claim, request, status

SLOW_DOWN_MS = limits.SHED_RETRY_MS


def make_leader():
    leader = GatewayHarness()
    leader.step(Leadership("leader", OWN_BALLOT, 2))
    report(leader, version=versions.LATEST)
    return leader


def report(leader, slots=0, **changes):
    summary = leader.gateway.summary
    leader.step(replace(summary, applied_upto=summary.applied_upto + slots, **changes))


def ask(leader, number, name="job", connection=ALICE, **changes):
    sent = leader.send_requests(request(number, operation=replace(claim(name), **changes)), connection=connection)
    return [message for _, message in sent]


def drain(leader):
    leader.apply([(command.tag, status(1)) for _, command in leader.submitted])


def flood(leader, busy_ms=1_000):
    """Let a thousand claims wait for a second, during which the leader works for `busy_ms`."""
    assert not leader.send_requests(*[request(number, operation=claim("other")) for number in range(2, 1_002)])
    leader.now_ms += 1_000
    leader.busy_ms += busy_ms
    leader.step()
    return leader


# --- what is load ----------------------------------------------------------------------------------------------------


def test_only_the_new_work_of_the_busy_client_is_shed():
    leader = flood(make_leader())
    assert ask(leader, 2_000) == [Busy(2_000, SLOW_DOWN_MS)]
    assert leader.gateway.busiest_clients == (f"session {request(1).session} (1000)",)
    assert not ask(leader, 1, connection=BOB)
    assert not leader.send_requests(request(2_001), request(2_002, session=0, operation=Ping(())))


def test_waiting_is_not_load_until_the_slots_are_full():
    leader = flood(make_leader(), busy_ms=50)
    numbers = range(2_000, 2_001 + limits.SHED_WINDOW_IDLE - 1_000)
    sent = leader.send_requests(*[request(number, operation=claim()) for number in numbers])
    assert sent == [(ALICE, Busy(numbers[-1], SLOW_DOWN_MS))]


def test_the_window_is_restored_once_the_overload_is_over():
    leader = flood(make_leader())
    assert ask(leader, 2_000)
    drain(leader)
    leader.now_ms += limits.SHED_MEMORY_MS
    leader.step()
    assert not leader.gateway.busiest_clients
    assert not ask(leader, 2_001)
    drain(leader)
    assert not leader.send_requests(*[request(number, operation=claim()) for number in range(3_000, 4_000)])


def test_a_leader_that_mostly_waits_is_not_overloaded():
    assert not ask(flood(make_leader(), busy_ms=300), 2_000)


def test_a_backlog_holds_back_only_claims_and_is_timed():
    leader, per_slot = make_leader(), limits.ENTRY_WORK_MAX // limits.WORK_PER_CLAIM

    def submitted():
        return [command.number for _, command in leader.submitted]

    report(leader, has_backlog=True)
    assert [number for number in range(1, 4 * per_slot + 2) if ask(leader, number)] == [4 * per_slot + 1]
    assert not ask(leader, 800, connection=BOB), "it has less than its share"
    assert not leader.send_requests(request(900), request(901, operation=Describe("default", ("job",))), connection=BOB)
    assert submitted() == [900, 901]
    leader.now_ms += 2_000
    report(leader, slots=2, has_backlog=True)
    assert submitted()[2:] == [*range(1, 2 * per_slot + 1)]
    assert leader.gateway.backlog_ms >= 2_000
    report(leader, slots=1, has_backlog=False)
    assert submitted()[2:] == [*range(1, 4 * per_slot + 1), 800]
    assert not leader.gateway.backlog_ms
    assert not ask(leader, 4 * per_slot + 1)


def test_a_request_that_overtook_held_claims_does_not_widen_the_window():
    leader = flood(make_leader())
    assert ask(leader, 2_000)
    drain(leader)
    window = leader.gateway.requests_per_turn
    report(leader, has_backlog=True)
    assert not any(ask(leader, number, f"name {number}", BOB) for number in range(1, 100))
    leader.send_requests(request(100), connection=BOB)
    leader.now_ms += limits.SHED_WAIT_MS
    leader.busy_ms += limits.SHED_WAIT_MS
    drain(leader)
    report(leader, slots=1, has_backlog=True)
    leader.step()
    assert leader.gateway.requests_per_turn == window


def test_a_backlog_is_timed_from_its_start():
    leader = make_leader()
    leader.now_ms += 5_000  # an idle gateway gets no ticks
    report(leader, has_backlog=True)
    assert not leader.gateway.backlog_ms


def test_a_client_whose_claim_waits_for_a_backlog_keeps_its_session():
    world = World()
    client, gateway = world.client(session_timeout_ms=3_000), world.service.gateways[1]
    world.finish(kept := client.acquire("kept", ttl_ms=0))
    gateway.step(replace(gateway.summary, has_backlog=True))
    waiting = client.acquire("other")
    world.run(8_000)
    assert client.holds(kept.lease)
    assert not waiting.done
    gateway.step(replace(gateway.summary, has_backlog=False))
    world.finish(waiting)
    assert client.holds(waiting.lease)


@pytest.mark.slow
@pytest.mark.parametrize("lock_delay_ms", mostly_deep([0, 100]))
def test_p13_short_leases_are_not_granted_faster_than_they_can_end(monkeypatch, lock_delay_ms):
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 8)
    world = World()
    client, service = world.client(), world.service
    world.finish(client.call(CreateNamespace("events", NamespaceConfig(lock_delay_ms=lock_delay_ms))))
    gateway, learner, names = service.gateways[1], Learner(1, (1,), service.state), count()
    owed = []
    for _ in range(200):
        service.commits_stalled = True
        for _ in range(16):
            event = replace(claim(f"event {next(names)}"), namespace="events", ttl_ms=100, detached=True)
            client.call(event, within_ms=100)
        world.run(50)
        world.commit()
        service.commits_stalled = True
        gateway.step(learner.summary())
        owed.append(service.state.held + service.state.tombstones.blocking_count)
    assert max(owed) < 150
    assert service.state.header.last_token > 400, "claims are paced, not stopped"


# --- order (P7) ------------------------------------------------------------------------------------------------------


def refuse_for_overload(leader, monkeypatch):
    assert ask(flood(leader), 2_000)
    drain(leader)


def refuse_for_quota(leader, monkeypatch):
    limited = replace(ALICE, key_name="alice", requests_max=1)
    assert not ask(leader, 1_999, connection=limited)
    assert ask(leader, 2_000, connection=limited) == [Busy(2_000, SLOW_DOWN_MS, requests_max=1)]


def refuse_for_capacity(leader, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(limits, "GATEWAY_IN_FLIGHT_BYTES_MAX", 0)
        assert ask(leader, 2_000) == [Busy(2_000, SLOW_DOWN_MS)]


def refuse_for_version(leader, monkeypatch):
    report(leader, version=versions.BASELINE - 1)
    assert ask(leader, 2_000) == [Busy(2_000)]
    report(leader, version=versions.LATEST)


@pytest.mark.parametrize("end", mostly_slow(["retried", "withdrawn", "forgotten"]))
@pytest.mark.parametrize(
    "refuse", mostly_slow([refuse_for_overload, refuse_for_quota, refuse_for_capacity, refuse_for_version])
)
def test_a_later_claim_does_not_overtake_a_refused_one(monkeypatch, refuse, end):
    leader = make_leader()
    refuse(leader, monkeypatch)
    assert ask(leader, 2_001) == [Busy(2_001, SLOW_DOWN_MS)]
    assert not ask(leader, 2_002, "unrelated")
    assert not ask(leader, 2_002, connection=BOB)
    if end == "retried":
        assert not ask(leader, 2_000)
    elif end == "withdrawn":
        assert not leader.send_requests(request(2_003, operation=Withdraw((2_000,))))
    else:
        leader.now_ms += limits.SHED_MEMORY_MS
        leader.step()
    assert not ask(leader, 2_001)
    assert not leader.gateway._term.refused.claims


def test_a_claim_that_waits_for_its_turn_uses_up_no_quota():
    leader, limited = make_leader(), replace(ALICE, key_name="alice", requests_max=1)
    refuse_for_quota(leader, None)
    leader.now_ms += 1_000
    leader.step()
    assert ask(leader, 2_001, connection=limited)
    assert not ask(leader, 2_000, connection=limited)


def conflict(left, right):
    return left.namespace == right.namespace and any(
        overlaps(one.path, other.path)
        and Mode.OBSERVE not in (modes := {one.mode, other.mode})
        and modes != {Mode.READ}
        for one in left.resources
        for other in right.resources
    )


@pytest.mark.parametrize("seed", mostly_slow(range(5)))
def test_exactly_the_claims_that_conflict_wait_for_each_other(seed):
    rng, refused, model = Random(seed), RefusedClaims(), {}

    def draw_resource():
        return Resource(tuple(rng.choices("ab", k=rng.choice((0, 1, 2, 2, 3, 3, 3)))), rng.choice(list(Mode)))

    claims = [
        replace(claim(), namespace=rng.choice("xy"), resources=tuple(draw_resource() for _ in range(rng.randint(1, 2))))
        for _ in range(30)
    ]
    for _ in range(2_000):
        client, number, acked_below = rng.choice((b"1", b"2")), rng.randrange(30), rng.randrange(10)
        asked = request(number, operation=claims[number], acked_below=acked_below)
        earlier = [other for owner, other in model if owner == client and acked_below <= other < number]
        assert refused.would_overtake(client, asked) == any(conflict(claims[n], claims[number]) for n in earlier)
        if rng.random() < 0.3:
            refused.add(ClientConnection(client), asked, 0)
            model[client, number] = None
        else:
            refused.remove(client, number)
            model.pop((client, number), None)
    refused.expire(limits.SHED_MEMORY_MS)
    assert vars(refused) == vars(RefusedClaims())


def test_one_key_cannot_use_up_the_memory_for_refused_claims(monkeypatch):  # P10
    monkeypatch.setattr(limits, "REFUSED_CLAIMS_BYTES_MAX", 50_000)
    refused = RefusedClaims()
    for number in range(100):
        refused.add(ClientConnection(b"%d" % number, "greedy"), request(1, operation=claim("x" * 1_000)), 0)
    assert 0 < len(refused.claims) < 25
    refused.add(ALICE, request(1, operation=claim()), 0)
    assert refused.would_overtake(ALICE.identity, request(2, operation=claim()))


def test_a_claim_that_is_too_large_to_compare_keeps_its_order_with_all_others():
    large = replace(claim(), resources=tuple(Resource((str(number),) * 32) for number in range(64)))
    for first, second in ((large, claim()), (claim(), large)):
        refused = RefusedClaims()
        refused.add(ALICE, request(1, operation=first), 0)
        assert refused.would_overtake(ALICE.identity, request(2, operation=second))
        assert len(refused._numbers) <= 3


def test_unrelated_claims_cannot_get_so_far_ahead_that_the_reply_cache_fills():
    refused = RefusedClaims()
    refused.add(ALICE, request(1, operation=claim()), 0)
    assert not refused.would_overtake(ALICE.identity, request(1_000, operation=claim("other")))
    assert refused.would_overtake(ALICE.identity, request(2_000, operation=claim("other")))


def test_an_invalid_request_uses_quota_and_gives_up_its_place():
    leader, limited = make_leader(), replace(ALICE, key_name="alice", requests_max=1)
    assert [type(message) for number in (1, 2) for message in ask(leader, number, "", limited)] == [Rejected, Busy]
    assert [type(message) for message in ask(leader, 2, "")] == [Rejected]
    assert not leader.gateway._term.refused.claims
