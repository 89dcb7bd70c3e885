"""Nodes whose advertised addresses are unreachable from clients, such as behind published ports or a tunnel."""

from random import Random

import pytest

from lessor.client.errors import Unavailable
from lessor.client.sansio.cluster import LeaderLocator
from lessor.client.sansio.endpoint_selector import CONNECT_TIMEOUT_MS, FAILURE_COOLDOWN_MS
from lessor.client.sansio.requests import BACKOFF_MS_MAX, RESPONSE_TIMEOUT_MS
from lessor.core.gateway import Gateway
from lessor.core.members.peer_policy import NodeSettings

from ...support.fake_service import LATENCY_MS, FakeClient, World
from ...support.tiers import mostly_deep, mostly_slow
from ..fake_clients import contacted

INSIDE = {node: f"tcp://inside{node}:7411" for node in (1, 2, 3)}
A, B, C = "tcp://a:1", "tcp://b:1", "tcp://c:1"


def world_behind_ports(leader: int) -> World:
    """Return a world whose nodes name addresses that no client can reach."""
    world = World(leader=leader)
    for node in world.service.gateways:
        summary = world.service.gateways[node].summary
        world.service.gateways[node] = Gateway(NodeSettings(node, "fake", "0", INSIDE))
        world.service.gateways[node].summary = summary
        world.set_known_leader(node, leader)
    return world


def nodes_contacted(world: World, client: FakeClient) -> list[int]:
    """Acquire something and return the nodes that were contacted."""
    since = world.now
    world.finish(client.acquire(f"at {since}"), within_ms=20)
    return contacted(world, since)


@pytest.mark.parametrize("leader", [1, 2, 3])
def test_a_leader_with_an_unreachable_address_is_found_among_the_clients_endpoints(leader: int) -> None:
    world = world_behind_ports(leader)
    client = world.client()
    assert nodes_contacted(world, client)[:leader] == list(range(1, leader + 1))
    assert nodes_contacted(world, client) == [leader]


def test_the_endpoint_of_each_node_is_remembered_across_leader_changes() -> None:
    world = world_behind_ports(1)
    client = world.client()
    for leader in (1, 2, 3):  # a client with a session finds the new leader by itself
        world.elect(leader)
        nodes_contacted(world, client)
    for before, leader in ((3, 1), (1, 3), (3, 2)):
        since = world.now
        world.elect(leader)
        world.finish(client.acquire(f"at {since}"), within_ms=20)
        assert list(dict.fromkeys(contacted(world, since))) == [before, leader]


def test_an_error_names_a_leader_that_is_at_none_of_the_endpoints() -> None:
    world = world_behind_ports(3)
    client = world.client()
    del client.protocol.endpoints[2:]
    client.protocol._requests.selector.locator = LeaderLocator(client.protocol.endpoints)
    taken = client.acquire(timeout_ms=0)
    world.finish(taken)
    assert isinstance(taken.value, Unavailable)
    assert "node 3, is not responding at tcp://inside3:7411" in str(taken.value)


@pytest.mark.parametrize("connects", [True, False], ids=["accepts connections", "accepts nothing"])
def test_an_unresponsive_endpoint_does_not_hide_a_reachable_leader(connects: bool) -> None:  # noqa: FBT001
    """The client might take the unresponsive node for the leader and return to it again and again."""
    world = World(leader=3)
    client = world.client()
    del client.protocol.endpoints[2:]
    client.protocol._requests.selector.locator = LeaderLocator(client.protocol.endpoints)
    if connects:
        world.delivery = lambda hop: () if hop.node == 2 else (LATENCY_MS,)
    else:
        world.unresponsive.add(2)
    world.finish(client.acquire(), within_ms=RESPONSE_TIMEOUT_MS + 2 * BACKOFF_MS_MAX)
    assert client.protocol.target == world.service.endpoints[3]


@pytest.mark.parametrize(
    "dead_for_ms", [0, FAILURE_COOLDOWN_MS // 2, FAILURE_COOLDOWN_MS, 3 * FAILURE_COOLDOWN_MS, 30 * FAILURE_COOLDOWN_MS]
)
def test_an_endpoint_that_died_does_not_hide_a_leader_that_only_the_nodes_name(dead_for_ms: int) -> None:
    """The client was given nodes 1 and 2. It alternated between them forever, since node 1 had died too long ago."""
    world = World(leader=2)
    client = world.client()
    del client.protocol.endpoints[2:]
    client.protocol._requests.selector.locator = LeaderLocator(client.protocol.endpoints)
    nodes_contacted(world, client)
    world.kill(1)
    world.run(dead_for_ms)
    world.elect(3)
    world.finish(client.acquire(), within_ms=2 * CONNECT_TIMEOUT_MS)


@pytest.mark.parametrize("connects", [True, False], ids=["accepts connections", "accepts nothing"])
def test_an_error_names_a_leader_that_only_the_client_cannot_reach(connects: bool) -> None:  # noqa: FBT001
    world = World(leader=3)
    if connects:
        world.delivery = lambda hop: () if hop.node == 3 else (LATENCY_MS,)
    else:
        world.unresponsive.add(3)
    taken = world.client().acquire(timeout_ms=0)
    world.finish(taken)
    assert isinstance(taken.value, Unavailable)
    assert f"node 3, is not responding at {world.service.endpoints[3]}" in str(taken.value)


def test_the_client_does_not_wait_for_a_killed_leader_at_its_unreachable_address() -> None:
    """The other nodes have not noticed yet and still name its address."""
    world = world_behind_ports(1)
    client = world.client()
    nodes_contacted(world, client)
    world.kill(1)
    taken = client.acquire()
    world.run(CONNECT_TIMEOUT_MS - 2 * BACKOFF_MS_MAX)
    assert {2, 3} <= set(contacted(world, world.now - BACKOFF_MS_MAX * 1.25))
    world.elect(3)
    world.finish(taken, within_ms=2 * BACKOFF_MS_MAX)


def test_a_leader_whose_connection_keeps_failing_is_still_tried() -> None:
    """Its host may have another address, which is found only while the client tries to send."""
    world = World(leader=2)
    client = world.client()
    world.unresponsive.add(2)
    client.acquire()
    leader = world.service.endpoints[2]
    targets = []
    for _ in range(200):
        client.protocol.handle_disconnect(leader, client.now_ms)
        world.run(20)
        targets.append(client.protocol.target)
    assert leader in targets[100:]


@pytest.mark.parametrize("seed", mostly_deep(mostly_slow(range(40)), keep=13))
def test_the_successor_of_a_leader_that_stands_still_is_found_soon(seed: int) -> None:
    """The other nodes name the old leader until the election. Then no guess may lead back to an unresponsive node."""
    random = Random(seed)
    leader = random.choice((1, 2, 3))
    world = world_behind_ports(leader)
    client = world.client()
    nodes_contacted(world, client)
    for _ in range(4):
        hung, leader = leader, random.choice([node for node in (1, 2, 3) if node != leader])
        world.delivery = lambda hop, hung=hung: () if hop.node == hung else (LATENCY_MS,)
        taken = client.acquire(f"at {world.now}")
        world.run(random.randrange(RESPONSE_TIMEOUT_MS, 2 * RESPONSE_TIMEOUT_MS))
        world.elect(leader)
        world.finish(taken, within_ms=2 * CONNECT_TIMEOUT_MS)
        world.delivery = lambda _: (LATENCY_MS,)
        world.run(random.randrange(RESPONSE_TIMEOUT_MS))


# --- LeaderLocator ---------------------------------------------------------------------------------------------------


def none_broken(_: str) -> bool:
    return False


def test_an_address_among_the_endpoints_is_used_directly() -> None:
    assert LeaderLocator([A, B, C]).locate(3, C, A, is_broken=none_broken) == C


def test_a_leader_that_has_moved_is_found_at_its_new_address() -> None:
    locator = LeaderLocator([A])
    assert locator.locate(3, B, A, is_broken=none_broken) == B
    locator.confirm(B)
    assert locator.locate(3, C, A, is_broken=lambda endpoint: endpoint == B) == C


def test_broken_endpoints_are_skipped() -> None:
    assert LeaderLocator([A, B, C]).locate(3, INSIDE[3], A, is_broken=lambda endpoint: endpoint == B) == C
    assert LeaderLocator([A, B]).locate(3, INSIDE[3], A, is_broken=lambda endpoint: endpoint == B) == INSIDE[3]


def test_a_wrongly_learned_endpoint_is_forgotten_when_its_node_denies_it() -> None:
    targets = LeaderLocator([A, B, C])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B
    targets.confirm(B)  # it has just become the leader itself
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B
    assert targets.locate(3, INSIDE[3], B, is_broken=none_broken) == C
    targets.confirm(C)
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == C


def test_a_leader_outside_the_endpoints_is_remembered() -> None:
    targets = LeaderLocator([A, B])
    assert [targets.locate(3, INSIDE[3], each, is_broken=none_broken) for each in (A, B)] == [B, INSIDE[3]]
    targets.confirm(INSIDE[3])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == INSIDE[3]


def test_the_search_for_a_missing_leader_starts_over() -> None:
    targets = LeaderLocator([A, B])
    located = [targets.locate(3, INSIDE[3], each, is_broken=none_broken) for each in (A, B, A, B)]
    assert located == [B, INSIDE[3], B, INSIDE[3]]


def test_an_unresponsive_endpoint_is_skipped_for_one_round() -> None:
    targets = LeaderLocator([A, B, C])
    targets.exclude(B)  # no leader is being searched for
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B
    targets.exclude(B)
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == C
    assert targets.locate(3, INSIDE[3], C, is_broken=none_broken) == INSIDE[3]
    targets.exclude(INSIDE[3])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B


def test_a_newly_elected_node_is_not_mistaken_for_the_leader_being_located() -> None:
    targets = LeaderLocator([A, B, C])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B
    targets.confirm(C)  # the client went there by itself, and that node leads now
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == B


def test_unresponsive_endpoints_come_last() -> None:
    def unresponsive(endpoint: str) -> bool:
        return endpoint == B

    targets = LeaderLocator([A, B, C])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken, is_unresponsive=unresponsive) == C
    assert targets.locate(3, INSIDE[3], C, is_broken=none_broken, is_unresponsive=unresponsive) == B
    targets.confirm(B)
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken, is_unresponsive=unresponsive) == C


def test_the_node_that_has_moved_to_the_address_of_the_leader_is_followed() -> None:
    targets = LeaderLocator([A])
    assert targets.locate(3, INSIDE[3], A, is_broken=none_broken) == INSIDE[3]
    assert targets.locate(3, INSIDE[2], INSIDE[3], is_broken=none_broken) == INSIDE[2]
