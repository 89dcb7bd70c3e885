"""A node whose --cluster differs for every member stays away from the stored addresses until it can trust them."""

from dataclasses import replace
from itertools import permutations

import pytest

from lessor.core.members.membership import resolve_membership
from lessor.core.members.peer_policy import NodeSettings, Origin, PeerPolicy
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import PeerHello

OLD, NEW = ({node: f"tcp://{host}{node}:1" for node in (1, 2, 3)} for host in ("old", "new"))
CLUSTER = 5


def membership(addresses, epoch=1):
    members = Members(epoch, tuple(Voter(node, address, 11 * node, 1) for node, address in addresses.items()))
    return resolve_membership(members, (1, 2, 3), 1, 11, joined=True)


def start(configured):
    policy = PeerPolicy(NodeSettings(1, "test", "0", configured, incarnation=11, joined=True))
    policy.cluster = CLUSTER
    policy.load_members(membership(OLD))
    return policy


def test_a_copy_neither_dials_nor_announces_a_stored_address():
    policy = start(NEW)
    assert (policy.routes, policy.addresses) == ({2: (NEW[2],), 3: (NEW[3],)}, (NEW[1],))
    assert start({1: NEW[1], 2: NEW[2]}).routes == {2: (NEW[2],), 3: ()}


def test_updating_one_address_does_not_expose_the_others():
    policy = start(NEW)
    policy.plan(Members(2, membership(OLD | {1: NEW[1]}).voters))
    assert policy.routes == {2: (NEW[2],), 3: (NEW[3],)}
    policy.change_members(membership(OLD | {1: NEW[1]}, 2))
    assert (policy.routes, policy.withheld.find(policy.membership)) == (
        {2: (NEW[2],), 3: (NEW[3],)},
        {2: OLD[2], 3: OLD[3]},
    )


@pytest.mark.parametrize("configured", [NEW | {1: OLD[1]}, NEW | {3: OLD[3]}, {1: ""}])
def test_other_nodes_dial_the_stored_addresses(configured):
    assert OLD[2] in start(configured).routes[2]


def test_only_its_own_probe_shows_that_a_node_has_not_moved():
    policy = start(NEW)
    probe = policy.withheld.make_own_probe(0.5)
    policy.withheld.receive_own_probe(start(NEW).withheld.make_own_probe(0.25))
    assert policy.routes[2] == (NEW[2],)
    assert policy.withheld.make_own_probe(0.75) == probe
    policy.withheld.receive_own_probe(probe)
    assert (policy.routes[2], policy.addresses, policy.withheld.find(policy.membership)) == (
        (OLD[2], NEW[2]),
        (NEW[1], OLD[1]),
        {},
    )


def test_a_member_that_announces_its_stored_address_is_dialed_there():
    policy, member = start(NEW), Origin(2, 22, CLUSTER, joined=True, epoch=1, addresses=(NEW[2], OLD[2]))
    for other in (replace(member, addresses=(NEW[2],)), replace(member, incarnation=23), replace(member, cluster=6)):
        policy.receive_hello(other, PeerHello("test", 1))
        assert policy.routes[2] == (NEW[2],)
    policy.receive_hello(member, PeerHello("test", 1))
    assert policy.routes == {2: (OLD[2], NEW[2]), 3: (NEW[3],)}


def test_a_node_that_joins_the_copies_withholds_the_addresses_in_their_log():
    policy = PeerPolicy(NodeSettings(1, "test", "0", NEW, incarnation=12, joined=True))
    policy.change_members(replace(membership(OLD), is_voter=False))
    assert policy.routes == {2: (NEW[2],), 3: (NEW[3],)}


def test_a_joining_node_with_other_names_for_the_members_dials_the_addresses_that_they_announce():
    """Otherwise it could not probe them, and would never be admitted."""
    policy = PeerPolicy(NodeSettings(1, "test", "0", NEW, incarnation=12, joined=True))
    policy.cluster = CLUSTER
    policy.change_members(replace(membership(OLD), is_voter=False))
    policy.receive_hello(Origin(2, 22, CLUSTER, joined=True, epoch=1, addresses=(OLD[2],)), PeerHello("test", 1))
    assert policy.routes == {2: (OLD[2], NEW[2]), 3: (NEW[3],)}


@pytest.mark.parametrize("node", [2, 3, 4])
def test_a_former_address_can_be_used_again_after_a_move(node):
    policy, reused = start(NEW), membership(NEW | {node: OLD[2]}, 3)
    policy.change_members(membership(NEW, 2))
    assert policy.routes == {2: (NEW[2],), 3: (NEW[3],)}
    policy.plan(Members(3, reused.voters))
    assert OLD[2] in policy.routes[node]
    policy.change_members(reused)
    assert (OLD[2] in policy.routes[node], policy.withheld.find(reused)) == (True, {})


def test_a_role_that_has_not_seen_the_move_still_withholds_the_former_addresses():
    policy = start(NEW)
    policy.change_members(membership(NEW, 2))
    policy.change_members(membership(NEW | {2: OLD[2]}, 3))
    assert policy.withheld.find(membership(OLD)) == OLD


class Nodes:
    """Members that have stored the old addresses, and whose options give the new ones."""

    def __init__(self, size, working):
        self.stored, self.options = (
            {node: f"tcp://{host}{node}:1" for node in range(1, size + 1)} for host in ("old", "new")
        )
        self.working = self.stored if working == "stored" else self.options
        self.running = {}

    def start(self, node, *, withholds=True):
        """A node of 0.10.0 withholds nothing."""
        members = Members(1, tuple(Voter(each, address, 11 * each, 1) for each, address in self.stored.items()))
        policy = self.running[node] = PeerPolicy(NodeSettings(node, "test", "0", self.options, incarnation=11 * node))
        policy.cluster = CLUSTER
        adopt = policy.load_members if withholds else policy.change_members
        adopt(resolve_membership(members, (), node, 11 * node, joined=False))

    def greet(self):
        """Exchange hellos, and return who reaches whom. No node reaches itself, as behind NAT."""
        for _ in self.running:
            links = [link for link in permutations(self.running, 2) if self.dials(*link, self.working)]
            for node, peer in links:
                origin = Origin(node, 11 * node, CLUSTER, epoch=1, addresses=self.running[node].addresses)
                self.running[peer].receive_hello(origin, PeerHello("test", peer))
        return links

    def dials(self, node, peer, addresses):
        return addresses[peer] in self.running[node].routes[peer]


@pytest.mark.parametrize(("size", "running"), [(2, 2), (3, 3), (4, 4), (5, 5), (5, 4)])
def test_a_cluster_with_stale_options_behind_nat_survives_a_rolling_upgrade_and_a_rolling_restart(size, running):
    nodes, order = Nodes(size, "stored"), range(1, running + 1)
    for node in order:
        nodes.start(node, withholds=False)
    for node in (*order, *order):
        nodes.start(node)
        assert nodes.greet() == list(permutations(order, 2))


@pytest.mark.parametrize(("size", "careless"), [(3, 0), (3, 1), (4, 2), (5, 1), (5, 2)])
def test_a_minority_of_copies_that_dial_the_originals_does_not_make_the_others_follow(size, careless):
    """Such a copy runs 0.10.0, or resolves its old name to itself. It costs the original one member, not a majority."""
    nodes = Nodes(size, "options")
    for node in nodes.stored:
        nodes.start(node, withholds=node > careless)
    nodes.greet()
    for node in range(careless + 1, size + 1):
        assert nodes.running[node].addresses == (nodes.options[node],)
        assert not any(nodes.dials(node, peer, nodes.stored) for peer in range(careless + 1, size + 1) if peer != node)
