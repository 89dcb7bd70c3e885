"""Request routing, retries and batching: redirects, unresponsive nodes, Busy and broken connections."""

import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from lessor.client.errors import BadRequest, Unavailable
from lessor.client.sansio.calls import Call
from lessor.client.sansio.endpoint_selector import CONNECT_TIMEOUT_MS
from lessor.client.sansio.records import LeaseRecord
from lessor.client.sansio.requests import (
    BACKOFF_MS_MAX,
    RESPONSE_TIMEOUT_MS,
    SUSPECT_TIMEOUT_MS,
    RequestHooks,
    RequestTable,
)
from lessor.client.sansio.send_window import BURST_START
from lessor.client.sansio.timers import Timers
from lessor.core import limits
from lessor.core.wire.commands import Claim, Describe
from lessor.core.wire.requests import Busy, Redirect, Rejected, Request, Response
from lessor.transport.packets import encode_packet

from ...support.fake_service import LATENCY_MS, FakeClient, Hop, Outcome, World
from ..fake_clients import contacted

pytestmark = pytest.mark.deep

READ = Describe("default", ("x",))


def warm(world: World, **options: Any) -> FakeClient:
    """Return a client with a session and a connection to the leader."""
    client = world.client(**options)
    world.finish(client.acquire("warm"))
    return client


# --- redirects -------------------------------------------------------------------------------------------------------


def test_a_redirect_is_followed_at_once_and_the_leader_is_remembered() -> None:
    world = World(leader=3)
    client = world.client()
    taken = client.acquire()
    world.finish(taken, within_ms=12)
    world.finish(client.release(taken.lease))
    assert contacted(world) == [1, 3, 3, 3]


def test_requests_to_a_dead_leader_are_soon_retried_elsewhere() -> None:
    """P5: a node that has not missed the leader yet sends clients back to it."""
    dead, late, new = endpoints = ["tcp://dead:1", "tcp://late:1", "tcp://new:1"]
    ignored: Any = lambda *_: None  # noqa: E731
    calls = RequestTable(
        endpoints, Timers(), random=lambda: 0.5, hooks=RequestHooks(ignored, ignored, lambda: None, ignored, ignored)
    )
    for _ in range(3):
        calls.begin(Call(READ, on_done=ignored))
    assert [packet.endpoint for packet in calls.take_output()] == [dead]
    calls.handle_disconnect(dead)
    calls.timers.now_ms += BACKOFF_MS_MAX
    calls.retry_due()
    (packet,) = calls.take_output()
    assert (packet.endpoint, packet.numbers) == (late, (1,))
    calls.receive(late, encode_packet([Redirect(number, 1, dead, indefinite=False) for number in packet.numbers]))
    calls.timers.now_ms += 2 * BACKOFF_MS_MAX
    calls.retry_due()
    assert [(packet.endpoint, packet.numbers) for packet in calls.take_output()] == [(new, (1,))]


def test_after_the_death_of_the_leader_addresses_that_only_the_nodes_name_come_last() -> None:
    """Clients outside of a network of containers cannot reach them, and would lose a quarter of a second."""
    endpoints = ["tcp://published:1", "tcp://published:2", "tcp://published:3"]
    ignored: Any = lambda *_: None  # noqa: E731
    calls = RequestTable(
        [*endpoints], Timers(), random=lambda: 0.5, hooks=RequestHooks(ignored, ignored, lambda: None, ignored, ignored)
    )
    calls.begin(Call(READ, on_done=ignored))
    calls.take_output()
    members = ("tcp://node1:1", "tcp://node2:1", "tcp://node3:1")
    calls.receive(endpoints[0], encode_packet([Redirect(1, 3, members[2], indefinite=False, epoch=1, members=members)]))
    while calls.selector.target != endpoints[2]:
        (packet,) = calls.take_output()
        calls.receive(
            packet.endpoint, encode_packet([Redirect(1, 3, members[2], indefinite=False, epoch=1, members=members)])
        )
    assert calls.selector.endpoints == [*endpoints, *members]
    calls.handle_disconnect(endpoints[2])
    calls.timers.now_ms += BACKOFF_MS_MAX
    calls.retry_due()
    contacted = [packet.endpoint for packet in calls.take_output()]
    assert contacted == [endpoints[0]]
    while calls.timers.now_ms < 10_000:  # the client's own nodes know no leader any more, as after they were removed
        calls.receive(contacted[-1], encode_packet([Redirect(1, 0, "", indefinite=False)]))
        calls.timers.now_ms += BACKOFF_MS_MAX
        calls.retry_due()
        contacted += [packet.endpoint for packet in calls.take_output()]
    assert set(contacted) >= set(members)


def test_a_redirect_leads_to_a_leader_outside_the_configured_endpoints() -> None:
    world = World(leader=3)
    client = world.client()
    del client.protocol.endpoints[1:]
    world.finish(client.acquire(), within_ms=12)
    assert client.protocol.target == world.service.endpoints[3]


def test_without_a_leader_the_client_tries_all_nodes_at_a_moderate_rate() -> None:
    world = World(leader=0)
    taken = world.client().acquire()
    world.run(1_000)
    nodes = contacted(world)
    assert {1, 2, 3} == set(nodes)
    assert 1_000 / BACKOFF_MS_MAX / 1.3 <= len(nodes) <= 40
    world.elect(2)
    world.finish(taken, within_ms=2 * BACKOFF_MS_MAX)


@pytest.mark.parametrize("callers", [1, 2, 3, 4, 6])
def test_a_node_that_knows_no_leader_does_not_keep_the_client_from_the_others(callers: int) -> None:
    world = World(leader=2)
    world.set_known_leader(1, 0)
    client = world.client()
    client.protocol._requests._random = lambda: 0.5  # they all retry in step
    reads = [client.call(READ) for _ in range(callers)]
    world.finish(*reads, within_ms=300)


def test_two_nodes_redirecting_to_each_other_cause_no_busy_loop() -> None:
    world = World(2, leader=0)
    world.service.ballot = world.service.ballot._replace(counter=1)
    world.set_known_leader(1, 2)
    world.set_known_leader(2, 1)
    taken = world.client().acquire(timeout_ms=3_000)
    world.run(2_000)
    assert len(contacted(world)) < 2_000 / BACKOFF_MS_MAX * 2
    world.elect(1)
    world.finish(taken, within_ms=200)
    assert isinstance(taken.value, LeaseRecord)


def test_a_redirect_to_a_dead_leader_is_not_followed_in_a_loop() -> None:
    world = World()
    client = warm(world)
    world.kill(1)  # the others have not noticed yet
    taken = client.acquire()
    world.run(400)
    since = world.now
    assert not taken.done
    assert len(contacted(world)) < 30
    world.elect(3, notify=False)  # node 2 has still not noticed
    world.finish(taken, within_ms=3 * BACKOFF_MS_MAX)
    assert set(contacted(world, since)) <= {2, 3}


def test_a_redirect_to_an_unresponsive_leader_costs_little_time() -> None:
    world = World()
    client = warm(world)
    world.delivery = lambda hop: () if hop.node == 1 else (LATENCY_MS,)  # node 1 hangs, unnoticed by the others
    taken = client.acquire()
    world.run(RESPONSE_TIMEOUT_MS + 20)
    assert set(contacted(world)) == {1, 2}
    world.elect(2, notify=True)
    world.finish(taken, within_ms=SUSPECT_TIMEOUT_MS + BACKOFF_MS_MAX)


def test_a_late_redirect_from_a_former_node_is_ignored() -> None:
    world = World(leader=2)
    client = world.client()
    world.delivery = lambda hop: (1_500.0,) if hop.node == 1 and not hop.up else (1.0,)
    world.set_known_leader(1, 3)
    taken = client.acquire()
    world.finish(taken)
    assert client.protocol.target == world.service.endpoints[2]
    world.run(3_000)
    assert client.protocol.target == world.service.endpoints[2]


@pytest.mark.parametrize("lost", [1, 2], ids=["one", "two"])
def test_an_unreachable_node_is_soon_skipped(lost: int) -> None:
    """No error arrives: the connection attempt or the DNS lookup gets no response."""
    world = World(leader=3)
    world.unresponsive.update(range(1, lost + 1))
    taken = world.client().acquire()
    world.finish(taken, within_ms=lost * (CONNECT_TIMEOUT_MS + 2 * BACKOFF_MS_MAX))


def test_a_deposed_leader_that_does_not_know_it_is_left_after_a_timeout() -> None:
    world = World()
    client = warm(world)
    world.elect(2, notify=False)
    taken = client.acquire()
    world.finish(taken, within_ms=2 * RESPONSE_TIMEOUT_MS + 50)
    assert contacted(world)[-1] == 2
    assert len(world.service.executed[taken.tag]) == 1


# --- timeouts and broken connections ---------------------------------------------------------------------------------


def test_a_timeout_makes_the_client_try_one_node_after_the_other() -> None:
    world = World()
    client = warm(world)
    since = world.now
    world.delivery = lambda hop: ()
    client.call(READ)
    world.run(5 * RESPONSE_TIMEOUT_MS)
    changes = [
        node
        for node, before in zip(contacted(world, since), [0, *contacted(world, since)], strict=False)
        if node != before
    ]
    assert changes[:5] == [1, 2, 3, 1, 2]


def test_an_idle_client_stays_with_its_node() -> None:
    world = World()
    client = warm(world, session_timeout_ms=20 * RESPONSE_TIMEOUT_MS)
    world.run(6 * RESPONSE_TIMEOUT_MS)
    assert client.protocol.target == world.service.endpoints[1]


def test_a_single_lost_response_is_requested_again_from_the_same_node() -> None:
    world = World()
    client = warm(world)
    lost: list[Hop] = []

    def delivery(hop: Hop) -> Sequence[float]:
        if hop.up or lost:
            return (1.0,)
        lost.append(hop)
        return ()

    world.delivery = delivery
    taken = client.acquire()
    for _ in range(2 * RESPONSE_TIMEOUT_MS // 50):
        world.run(50)
        client.call(READ)
    assert taken.done
    assert set(contacted(world)) == {1}


def test_a_broken_connection_is_noticed_at_once() -> None:
    world = World()
    client = warm(world)
    world.elect(2)
    world.kill(1)
    world.finish(client.call(READ), within_ms=2 * BACKOFF_MS_MAX)


def test_a_request_is_sent_as_soon_as_the_connection_is_up() -> None:
    world = World(1)
    world.finish(world.client().call(READ), within_ms=3)


def test_a_restarted_single_node_is_found_as_soon_as_it_is_reachable() -> None:
    world = World(1)
    client = warm(world)
    world.kill(1)
    taken = client.acquire()
    world.run(3_000)
    world.restart(1)
    world.elect(1)
    world.finish(taken, within_ms=150)


# --- Busy and Rejected -----------------------------------------------------------------------------------------------


def test_a_busy_service_is_retried_with_backoff_and_the_same_request_number() -> None:  # P10
    world = World()
    client = warm(world)
    since = world.now
    world.service.reply = lambda node, request: Busy(request.number)
    taken = client.acquire()
    world.run(1_000)
    times = [hop.at for hop in world.hops if hop.up and hop.at >= since]
    gaps = [late - early for early, late in itertools.pairwise(times)]
    assert gaps[0] <= 20
    assert min(gaps[4:]) >= BACKOFF_MS_MAX * 0.75
    assert len({message.number for hop in world.hops if hop.up and hop.at >= since for message in hop.messages}) == 1
    assert set(contacted(world)) == {1}, "busy is no reason to try another"
    world.heal()
    world.finish(taken, within_ms=2 * BACKOFF_MS_MAX)
    assert len(world.service.executed[taken.tag]) == 1


def test_a_rejected_request_raises_bad_request_with_the_services_reason() -> None:
    world = World()
    client = warm(world)
    world.service.reply = lambda node, request: Rejected(request.number, "no such thing")
    taken, read = client.acquire(), client.call(READ)
    world.finish(taken, read)
    for outcome in (taken, read):
        assert isinstance(outcome.value, BadRequest)
        assert str(outcome.value) == "no such thing"


def test_a_rejected_session_fails_the_calls_waiting_for_it() -> None:
    world = World()
    world.service.reply = lambda node, request: Rejected(request.number, "no sessions today")
    client = world.client()
    outcomes = [client.acquire(), client.acquire("y", timeout_ms=0)]
    world.finish(*outcomes)
    assert [str(outcome.value) for outcome in outcomes] == ["no sessions today"] * 2
    world.heal()
    world.finish(client.acquire())


@pytest.mark.parametrize("sent_before", [False, True])
def test_a_service_of_an_unknown_version_ends_the_client(*, sent_before: bool) -> None:  # P9
    world = World()
    client = warm(world)
    if sent_before:
        world.delivery = lambda hop: ()
    taken = client.acquire()
    world.run(RESPONSE_TIMEOUT_MS + 1 if sent_before else 0.5)
    client.protocol.receive(
        world.service.endpoints[1], encode_packet([Rejected(0, "version 9 is spoken here")]), client.now_ms
    )
    assert isinstance(taken.value, Unavailable)
    assert "version 9" in str(taken.value)
    assert taken.value.indefinite is sent_before
    assert client.protocol.closed
    world.gone.clear()  # sent packets may still arrive: the client is gone, and its session ends by itself
    client.die()


@pytest.mark.parametrize("seed", range(4))
def test_invalid_packets_and_unexpected_responses_are_ignored(seed: int) -> None:  # P11
    rng = random.Random(seed)
    world = World()
    client = warm(world)
    waiting = client.acquire("warm")
    world.run(10)
    endpoint = world.service.endpoints[1]
    for _ in range(200):
        frame = rng.choice(
            [
                rng.randbytes(rng.randrange(40)),
                encode_packet([Response(rng.randrange(5, 99), rng.randrange(10**12), _released())]),
                encode_packet([Redirect(rng.randrange(5, 99), 2, "tcp://elsewhere:1", indefinite=False)]),
                encode_packet([Busy(rng.randrange(5, 99)), Rejected(rng.randrange(5, 99), "no"), READ]),
                encode_packet([Request(0, 0, 0, READ)]),
            ]
        )
        client.protocol.receive(endpoint, frame, client.now_ms)
        client.turn()
    world.run(5_000)
    assert not waiting.done
    assert len(client.held_leases()) == 1
    assert client.protocol.endpoints == list(world.service.endpoints.values())


def _released() -> Any:
    world = World(1)
    client = warm(world)
    released = client.release(client.held_leases()[0])
    world.finish(released)
    return released.value


# --- packets ---------------------------------------------------------------------------------------------------------


def call_together(client: FakeClient, start_calls: Callable[[], Sequence[Outcome]]) -> Sequence[Outcome]:
    """Let several callers send requests before the client's next turn."""
    client.turn, turn = lambda *, force=False: None, client.turn  # type: ignore[method-assign]
    outcomes = start_calls()
    client.turn = turn  # type: ignore[method-assign]
    client.turn()
    return outcomes


def test_requests_of_many_callers_travel_in_one_packet() -> None:
    world = World()
    client = warm(world)
    before = client.packets
    taken = call_together(client, lambda: [client.acquire(f"name {number}") for number in range(BURST_START)])
    world.finish(*taken)
    assert client.packets - before == 1
    assert sorted(outcome.lease.token for outcome in taken) == list(range(2, 2 + BURST_START))


def test_no_packet_exceeds_the_services_size_limit() -> None:
    world = World()
    client = warm(world)
    taken = call_together(
        client, lambda: [client.acquire(f"{number:01024}", size=limits.DATA_BYTES_MAX) for number in range(100)]
    )
    world.finish(*taken, within_ms=100)
    assert all(isinstance(outcome.value, LeaseRecord) for outcome in taken)
    assert max(len(hop.frame) for hop in world.hops if hop.up) <= limits.PACKET_BYTES_MAX
    assert max(len(hop.messages) for hop in world.hops) <= limits.PACKET_MESSAGES_MAX


def test_pings_rotate_through_more_claims_than_one_ping_holds() -> None:
    world = World()
    holder, client = warm(world), world.client(session_timeout_ms=3_000)
    waiting = call_together(client, lambda: [client.acquire("warm") for _ in range(2 * limits.CLAIMS_PER_PING_MAX + 7)])
    world.run(100)
    world.delivery = lambda hop: (1.0,) if hop.up or hop.client == 1 else ()
    holder.release(holder.held_leases()[0])
    world.run(20)
    world.heal()
    world.finish(waiting[0], within_ms=3_500)
    for outcome in waiting[:5]:
        world.finish(outcome)
        client.release(outcome.lease)
    world.run(6_000)
    pings = [message.operation.claims for hop in world.hops if hop.up for message in hop.messages if _is_ping(message)]
    assert set().union(*pings) >= {claim.claim for claim in world.claims()}
    assert max(len(claims) for claims in pings) == limits.CLAIMS_PER_PING_MAX


def _is_ping(message: Any) -> bool:
    return hasattr(message.operation, "claims")


# --- when to wake ----------------------------------------------------------------------------------------------------


def random_run(seed: int, every_ms: float) -> tuple[list[Any], list[Any]]:
    """Run clients on a faulty network chosen by the seed; they wake on request, or else every `every_ms`."""
    rng = random.Random(seed)
    world = World()
    link_rngs = [random.Random(f"{seed} {number}") for number in range(2 * 4)]
    clients = [world.client(session_timeout_ms=rng.choice([600, 3_000])) for _ in range(3)]
    for client in clients:
        client.tick_every_ms = every_ms
        client.turn()

    def delivery(hop: Hop) -> Sequence[float]:
        link_rng = link_rngs[2 * hop.client + hop.up]
        draw = link_rng.random()
        return () if draw < 0.1 else (float(link_rng.randrange(1, 900)),) if draw < 0.2 else (1.0,)

    world.delivery = delivery
    outcomes: list[Outcome] = []
    for _ in range(40):
        world.run(rng.choice([1, 7, 60, 400]))
        client = rng.choice(clients)
        match rng.randrange(8):
            case 0 | 1 | 2:
                outcomes.append(client.acquire(rng.choice("xy"), rng.choice([0, 150, 2_000]), rng.choice([0, 90, 900])))
            case 3:
                outcomes.append(client.acquire(rng.choice("xy"), 2_000, auto_renew=False))
            case 4 if client.held_leases():
                outcomes.append(client.release(client.held_leases()[0], within_ms=700))
            case 5 if client.held_leases():
                outcomes.append(client.renew(client.held_leases()[0], within_ms=700))
            case 6:
                world.elect(rng.randrange(1, 4), notify=rng.random() < 0.7)
            case _:
                client.lose_connection(rng.randrange(1, 4))
    world.heal()
    world.run(5_000)
    failures = [(outcome.tag, outcome.at, str(outcome.value)) for outcome in outcomes if not _is_lease(outcome)]
    leases = [(outcome.at, outcome.lease.token, outcome.lease.state) for outcome in outcomes if _is_lease(outcome)]
    lost = [(at, lease.token, lease.reason) for client in clients for at, lease in client.changes]
    return [failures, leases, lost], [(hop.at, hop.client, hop.node, hop.frame) for hop in world.hops]


def _is_lease(outcome: Outcome) -> bool:
    return isinstance(outcome.value, LeaseRecord)


@pytest.mark.parametrize("seed", range(3))
def test_waking_on_request_gives_the_same_run_as_waking_every_millisecond(seed: int) -> None:
    outcomes, packets = random_run(seed, 0)
    outcomes_every_ms, packets_every_ms = random_run(seed, 1)
    assert outcomes == outcomes_every_ms
    assert packets == packets_every_ms


@pytest.mark.parametrize("after_ms", range(RESPONSE_TIMEOUT_MS - 60, RESPONSE_TIMEOUT_MS + 20, 10))
def test_a_client_does_not_spin_when_a_connection_breaks_around_the_response_timeout(after_ms: int) -> None:
    world = World()  # it fails when a client takes turn after turn in one moment
    client = warm(world)
    client.call(READ)
    world.run(3)
    world.delivery = lambda hop: ()
    client.call(READ)
    world.run(after_ms)
    client.lose_connection(1)
    world.run(2 * RESPONSE_TIMEOUT_MS)


def test_an_idle_client_is_not_woken() -> None:
    world = World()
    client = world.client()
    assert client.protocol.wake_at_ms() is None
    world.finish(client.call(READ))
    world.run(20_000)
    assert client.protocol.wake_at_ms() is None
    held = client.acquire(ttl_ms=0)
    world.finish(held)
    world.run(100)
    turns = 0
    while world.now < 60_000:
        world.run(1)
        turns += client._turns[0] == world.now
    assert turns <= 60, "pings and their responses"


def test_a_claim_is_sent_with_the_callers_values() -> None:
    world = World()
    client = warm(world)
    client.acquire("a name", 1_234, 5_678, detached=True)
    world.run(0)
    claim = world.hops[-1].messages[-1].operation
    assert isinstance(claim, Claim)
    assert (claim.resources[0].path, claim.ttl_ms, claim.wait_ms, claim.detached) == (("a name",), 1_234, 5_678, True)
