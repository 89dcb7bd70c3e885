"""The nodes' side of `lessor init`: a cluster is founded once, from reachable, empty, identically configured nodes."""

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.members.bootstrap import Bootstrapper, initial_state
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import ReplaceState

ENDPOINTS = {1: "tcp://a:1", 2: "tcp://b:1", 3: "tcp://c:1"}
LONG = limits.BOOTSTRAP_LISTEN_MS
WALL_MS = 1_800_000_000_000


def nodes(*, cut=(), **third):
    """Return three nodes after two rounds of greetings. `third` overrides the options of node 3."""
    found = {}
    for node in ENDPOINTS:
        settings = {"cluster": "test", "endpoints": ENDPOINTS, "joined": True} | (third if node == 3 else {})
        found[node] = Bootstrapper(PeerPolicy(NodeSettings(node, version="0", incarnation=11 * node, **settings)))
    for _ in range(2):
        for sender, founding in found.items():
            for receiver in set(found) - {sender}:
                if (sender, receiver) not in cut:
                    found[receiver].receive(sender, founding.hello(receiver, 0), 0)
    return found


def test_the_initial_state_lists_every_data_directory_and_is_written_once():
    found = nodes()[1].bootstrap(2**60, 0, LONG, WALL_MS)
    assert found.members.voters == tuple(Voter(node, at, 11 * node, 1) for node, at in ENDPOINTS.items())
    assert StateMachine.restore(initial_state(found).snapshot()).header.last_token == 2**60
    learner = Learner(1, (1, 2, 3), StateMachine(), 11, joined=True)
    assert not learner.membership.is_voter
    assert learner.step(found).writes == [ReplaceState()]
    assert learner.membership.is_voter
    assert learner.step(nodes()[1].bootstrap(0, 0, LONG, WALL_MS)).writes == []
    assert learner.state.header.last_token == 2**60


@pytest.mark.parametrize("tokens_above", [0, 500])
def test_a_new_cluster_serves_at_once_and_with_higher_tokens_than_any_predecessor(tokens_above):  # P5
    header = initial_state(nodes()[1].bootstrap(tokens_above, 0, LONG, WALL_MS)).header
    assert (header.version, header.last_token) == (versions.BASELINE, WALL_MS * limits.RESTORE_COUNTER_PER_MS)


@pytest.mark.parametrize("link", [(a, b) for a in ENDPOINTS for b in ENDPOINTS if a != b])
def test_no_cluster_is_founded_while_any_node_cannot_reach_another(link):
    blocker = nodes(cut=[link])[1].bootstrap(0, 0, LONG, WALL_MS)
    assert f"node {link[1]} has not heard from node {link[0]}" in blocker
    assert f"node {link[0]} is running at {ENDPOINTS[link[0]]} and can reach node {link[1]}" in blocker


def test_no_cluster_is_founded_on_stale_greetings_or_right_after_startup():
    assert "has not heard" in nodes()[1].bootstrap(0, limits.HELLO_VALID_MS, LONG, WALL_MS)
    assert "is listening for an existing cluster" in nodes()[1].bootstrap(0, 0, LONG - 1, WALL_MS)


@pytest.mark.parametrize(
    ("third", "reason"),
    [
        ({"joined": False}, "node 3 is not waiting to be initialized"),
        ({"cluster": "other"}, "--cluster-name other"),
        ({"strict": True}, "--strict-namespaces"),
        ({"endpoints": ENDPOINTS | {2: "tcp://x:1"}}, "2=tcp://x:1"),
    ],
)
def test_members_with_different_configurations_are_refused(third, reason):
    with pytest.raises(BadRequest, match=reason):
        nodes(**third)[1].bootstrap(0, 0, LONG, WALL_MS)


def test_only_the_lowest_node_founds_and_only_within_the_limit():
    with pytest.raises(BadRequest, match="only node 1"):
        nodes()[2].bootstrap(0, 0, LONG, WALL_MS)
    with pytest.raises(BadRequest, match="--tokens-above must be at most"):
        nodes()[1].bootstrap(limits.TOKENS_ABOVE_MAX + 1, 0, LONG, WALL_MS)


def test_a_node_contacted_by_an_existing_cluster_does_not_found_another():
    policy = PeerPolicy(NodeSettings(1, "test", "0", {1: "tcp://a:1"}, incarnation=11, joined=True))
    policy.bind(5)
    with pytest.raises(BadRequest, match="lessor member replace 1"):
        Bootstrapper(policy).bootstrap(0, 0, LONG, WALL_MS)


def test_a_node_that_a_cluster_contacts_during_the_bootstrap_does_not_found_another(monkeypatch):
    """The roles share the policy, and another one may receive a packet after the first check."""
    policy = PeerPolicy(NodeSettings(1, "test", "0", {1: "tcp://a:1"}, incarnation=11, joined=True))
    bind = PeerPolicy.bind
    monkeypatch.setattr(PeerPolicy, "bind", lambda self, cluster: bind(self, 5) and bind(self, cluster))
    with pytest.raises(BadRequest, match="lessor member replace 1"):
        Bootstrapper(policy).bootstrap(0, 0, LONG, WALL_MS)
    assert policy.bound_cluster == 5


def test_a_waiting_node_that_has_lost_its_cluster_option_does_not_found_a_cluster_of_one():
    policy = PeerPolicy(NodeSettings(1, "test", "0", {1: ""}, incarnation=11, joined=True))
    with pytest.raises(BadRequest, match="Restart it with --join, and with the full --cluster"):
        Bootstrapper(policy).bootstrap(0, 0, LONG, WALL_MS)
    assert "--cluster MEMBERS --join" in policy.describe_missing_options()


@pytest.mark.parametrize(("asked", "expected"), [(0, 1_800_000_000_000_000), (2**60, 2**60)])
def test_the_tokens_of_a_single_server_start_from_the_time_of_its_init(asked, expected):  # P5
    policy = PeerPolicy(NodeSettings(1, "test", "0", {1: ""}, incarnation=11, joined=True, awaits_init=True))
    assert not policy.describe_missing_options()
    request = Bootstrapper(policy).bootstrap(asked, 0, LONG, wall_ms=1_800_000_000_000)
    assert initial_state(request).header.last_token == expected


def test_a_single_server_that_a_cluster_has_contacted_does_not_found_another():
    policy = PeerPolicy(NodeSettings(1, "test", "0", {1: ""}, incarnation=11, joined=True, awaits_init=True))
    policy.bind(5)
    with pytest.raises(BadRequest, match="lessor member replace 1"):
        Bootstrapper(policy).bootstrap(0, 0, LONG, WALL_MS)
