"""A leader that withholds the stored addresses replaces all of them in any change, so it has to check them all."""

from dataclasses import replace

import pytest

from lessor.core.effects import Role
from lessor.core.gateway import StatusUpdate
from lessor.core.members.membership import resolve_membership
from lessor.core.members.peer_policy import Origin
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import PeerHello
from lessor.core.wire.requests import ChangeKind, ChangeMember

from ...support.tiers import mostly_deep, mostly_slow
from .test_reconfiguration import Network, at

CHANGES = [
    ChangeMember(1, ChangeKind.UPDATE, 2, at(2), 0, 1),
    ChangeMember(1, ChangeKind.REMOVE, 2, "", 0, 1),
    ChangeMember(1, ChangeKind.REPLACE, 2, at(2), 77, 1),
    ChangeMember(1, ChangeKind.ADD, 9, at(9), 77, 1),
]
every_change = pytest.mark.parametrize("change", mostly_slow(CHANGES), ids=lambda change: change.kind.name)


def former(node):
    return at(f"old{node}")


def start_moved(change, size=5, options=None):
    """Start the members at new addresses. `options` overrides the leader's --cluster, where None omits a member."""
    network = Network(size)
    network.recorded = Members(1, tuple(Voter(node, former(node), 11 * node) for node in network.endpoints))
    configured = network.leader.policy.settings.endpoints
    for node, address in (options or {}).items():
        configured[node] = address
        if address is None:
            del configured[node]
    for node in network.endpoints:
        gateway = network.hosts[at(node)]
        gateway.policy.load_members(resolve_membership(network.recorded, (), node, 11 * node, joined=False))
        network.copy(gateway)
    if change.incarnation:
        network.start(change.node, change.node)
    return network


@every_change
@pytest.mark.parametrize("down", mostly_slow([(), (5,)]))
def test_every_withheld_address_is_replaced_even_if_a_member_is_down(change, down):
    network = start_moved(change)
    for node in down:
        del network.hosts[at(node)]
    assert [voter for voter in network.outcome(change).voters if voter.endpoint != at(voter.node)] == []


@pytest.mark.parametrize(("options", "address"), [({}, at(5)), ({4: None, 5: None}, "tcp://unknown-5.invalid:7411")])
def test_a_cluster_with_two_dead_members_can_be_repaired(options, address):
    change = ChangeMember(1, ChangeKind.REMOVE, 4, "", 0, 1)
    network = start_moved(change, options=options)
    del network.hosts[at(4)], network.hosts[at(5)]
    assert [voter.endpoint for voter in network.outcome(change).voters] == [at(1), at(2), at(3), address]


@every_change
@pytest.mark.parametrize(
    ("node", "address"),
    mostly_deep(
        mostly_slow(
            [(1, at("dead")), (3, at("dead")), (3, at(4)), (3, None), (1, "tcp://0.0.0.0:1"), (3, "tcp://[::]:1")]
        ),
        keep=2,
    ),
)
def test_a_change_is_refused_if_the_leaders_options_cannot_replace_an_address(change, node, address):
    network = start_moved(change, options={node: address})
    network.leader.step(StatusUpdate((), recent_peers=(2, 3, 4, 5)))
    if address in ("tcp://0.0.0.0:1", "tcp://[::]:1"):  # these do work between nodes on one machine
        network.hosts[address] = network.hosts[at(node)]
    if node == 1:  # the others still reach the leader
        assert network.hosts[at(3)].policy.routes[1] == (at(1),)
    refusal = network.outcome(change)
    assert not network.to_proposer
    assert "--cluster" in refusal
    assert former(node) in refusal
    assert f"lessor member update {node} ENDPOINT" in refusal


@every_change
def test_every_member_must_reach_a_replaced_address(change):
    network = start_moved(change)
    network.closed.add((4, at(3), Role.LEARNER))
    assert f"node 4 cannot reach node 3 at {at(3)}" in network.outcome(change)
    network.closed.clear()
    assert isinstance(network.outcome(change), Members)


@pytest.mark.parametrize("address", [at(1), at("dead")])
def test_the_address_of_the_last_member_is_checked_by_the_one_that_leaves(address):
    change = ChangeMember(1, ChangeKind.REMOVE, 2, "", 0, 1)
    outcome = start_moved(change, 2, {1: address}).outcome(change)
    assert isinstance(outcome, Members) == (address == at(1))


def test_an_update_overrides_a_wrong_option_for_that_member():
    change = ChangeMember(1, ChangeKind.UPDATE, 1, at(1), 0, 1)
    assert start_moved(change, 3, {1: "tcp://0.0.0.0:1"}).outcome(change).voters[0].endpoint == at(1)


@pytest.mark.parametrize("change", [change for change in CHANGES if change.endpoint])
@pytest.mark.parametrize("owner", [2, 3])
def test_no_node_can_be_given_a_withheld_address(change, owner):
    refusal = start_moved(change).send(replace(change, endpoint=former(owner))).refusal
    assert f"already stored for node {owner}" in refusal


@pytest.mark.parametrize("change", [change for change in CHANGES if change.endpoint])
def test_a_former_address_is_not_dialed_until_a_node_has_announced_it(change):
    """The original of a copied cluster may still be there, and would adopt the copies' log."""
    change = replace(change, endpoint=former(2), epoch=2)
    network = start_moved(change)
    network.recorded = Members(2, tuple(replace(voter, endpoint=at(voter.node)) for voter in network.recorded.voters))
    for node in range(1, 6):
        gateway = network.hosts[at(node)]
        if not gateway.policy.settings.joined:
            gateway.policy.change_members(resolve_membership(network.recorded, (), node, 11 * node, joined=False))
    policy = network.leader.policy
    for announced in (at(2), former(3), former(2)):
        assert "was copied from" in network.send(change).progress
        network.run(1000)
        assert former(2) not in str(policy.routes)
        origin = Origin(change.node, change.incarnation or 22, 0, True, False, 0, (announced,))
        policy.receive_hello(origin, PeerHello(policy.settings.cluster, 1, 0, 0))
    assert "was copied from" not in network.send(change).progress
    network.run(1000)
    assert former(2) in policy.routes[change.node]
