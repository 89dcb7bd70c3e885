"""Safety checks before a membership change, with gateways in virtual time on a network whose ports can be closed."""

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import ClientConnection, DirectAddress, Role
from lessor.core.gateway import ClientMessage, Gateway, StatusUpdate
from lessor.core.members.membership import resolve_membership
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy
from lessor.core.wire import versions
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import CatchUpFrom, Leadership, Probe, Summary, Tick
from lessor.core.wire.requests import Announce, ChangeKind, ChangeMember
from lessor.core.wire.traits import NEEDS_UPGRADE

from ...support.tiers import mostly_deep, mostly_slow

OPERATOR = ClientConnection(b"1", "ann", address="192.0.2.7")
ADD = ChangeMember(1, ChangeKind.ADD, 4, "tcp://h4:1", 77, 0)


def at(host):
    return f"tcp://h{host}:1"


class Network:
    """A cluster in which node 1 leads and has applied 100 slots."""

    def __init__(self, size=3, version=versions.LATEST):
        self.endpoints = {node: at(node) for node in range(1, size + 1)}
        self.recorded = Members(0, tuple(Voter(node, "", 11 * node) for node in self.endpoints))
        self.version, self.now_ms, self.copies = version, 0, True
        self.hosts, self.closed, self.to_proposer = {}, set(), []
        for node in self.endpoints:
            self.start(node, node, 11 * node, joined=False)
        self.leader = self.hosts[at(1)]
        self.leader.step(Leadership("leader", Ballot(1, 1), 1))
        self.leader.step(ClientMessage(OPERATOR, Announce(versions.LATEST)))

    def start(self, node, host, incarnation=77, *, joined=True, name="test"):
        settings = NodeSettings(
            node, name, "0", self.endpoints | {node: at(host)}, incarnation=incarnation, joined=joined
        )
        gateway = self.hosts[at(host)] = Gateway(settings, PeerPolicy(settings))
        if not joined:
            self.copy(gateway)

    def copy(self, gateway):
        settings = gateway.policy.settings
        now = resolve_membership(self.recorded, (), settings.node, settings.incarnation, joined=settings.joined)
        gateway.policy.change_members(now)
        gateway.step(now)
        gateway.step(Summary(100, 100, 0, 0, 0, 0, 0, version=self.version, cluster=5 * (self.version > 1)))

    def step(self, gateway, message):
        for send in gateway.step(message).sends:
            to = send.to
            if isinstance(send.message, Members):
                self.to_proposer.append(send.message)
            elif isinstance(send.message, CatchUpFrom):
                if self.copies:
                    self.copy(gateway)
            elif not isinstance(to, DirectAddress) and to.node == gateway.settings.node:
                self.step(gateway, send.message)
            else:
                for endpoint in (
                    [to.endpoint] if isinstance(to, DirectAddress) else gateway.policy.routes.get(to.node, ())
                ):
                    if endpoint in self.hosts and (gateway.settings.node, endpoint, to.role) not in self.closed:
                        self.step(self.hosts[endpoint], send.message)

    def run(self, ms):
        for _ in range(ms // 50):
            self.now_ms += 50
            for gateway in list(self.hosts.values()):
                self.step(gateway, Tick(self.now_ms, self.now_ms / 1e9))

    def send(self, request):
        (send,) = self.leader.step(ClientMessage(OPERATOR, request)).sends
        return send.message

    def outcome(self, request, ms=20_000):
        """Retry a request as `lessor member` does. Return the proposed members, the refusal, or the last progress."""
        for _ in range(ms // 50):
            status = self.send(request)
            proposed = [item for item in self.to_proposer if isinstance(item, Members)]
            if status.refusal or proposed:
                return status.refusal or proposed[0]
            self.run(50)
        return status.progress


def test_a_new_node_is_proposed_once_and_only_after_it_has_caught_up():
    network = Network()
    network.start(4, 4)
    network.copies = False
    assert network.outcome(ADD) == "node 4 is catching up: slot 0 of 100"
    network.copies = True
    proposed = network.outcome(ADD)
    assert (proposed.voters[-1], proposed.key_name, proposed.address) == (Voter(4, at(4), 77, 1), "ann", "192.0.2.7")
    network.run(5_000)
    assert network.to_proposer == [proposed]


@pytest.mark.parametrize("role", mostly_slow([Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER]))
@pytest.mark.parametrize(("sender", "receiver"), mostly_deep(mostly_slow([(2, 4), (4, 2), (3, 4), (4, 3)]), keep=2))
def test_a_new_node_is_refused_if_one_port_is_closed_in_one_direction(sender, receiver, role):
    network = Network()
    network.start(4, 4)
    network.closed.add((sender, at(receiver), role))
    assert f"node {sender} cannot reach node {receiver} at {at(receiver)} (port offset {int(role)})" in network.outcome(
        ADD
    )
    assert not network.to_proposer
    network.closed.clear()
    assert isinstance(network.outcome(ADD), Members)


def test_the_directory_and_the_name_of_the_new_node_must_be_right():
    network = Network()
    network.start(4, 4, 78)
    assert "node 4 is not responding" in network.outcome(ADD)
    network.start(4, 4, name="other")
    assert "is running with --cluster-name 'other'" in network.outcome(ADD)


def test_a_node_that_is_being_replaced_does_not_stand_in_for_its_successor():
    network, request = Network(), ChangeMember(1, ChangeKind.REPLACE, 2, at(5), 77, 0)
    assert "node 2 is not responding" in network.outcome(request)
    network.start(2, 5)
    assert network.outcome(request).voters[1] == Voter(2, at(5), 77, 1)


@pytest.mark.parametrize("request_", [ADD, ChangeMember(1, ChangeKind.REMOVE, 3, "", 0, 0)])
def test_a_change_that_would_cost_the_majority_is_refused(request_):
    network = Network()
    network.start(4, 4)
    del network.hosts[at(2)]
    assert "would be available; start node 2 first" in network.outcome(request_)


def test_a_cluster_of_one_can_grow_and_one_of_two_cannot_replace_a_node():
    first, second = Network(1), Network(2)
    first.start(4, 4)
    assert len(first.outcome(ADD).voters) == 2
    second.start(2, 2)
    assert "only node 1 would be available; add another node first" in second.outcome(
        ChangeMember(1, ChangeKind.REPLACE, 2, "", 77, 0)
    )


def test_an_address_is_stored_only_if_the_member_is_reachable_there():
    network, request = Network(), ChangeMember(1, ChangeKind.UPDATE, 2, at(5), 0, 0)
    assert f"cannot reach node 2 at {at(5)}" in network.outcome(request), "though it is reached at its old address"
    network.hosts[at(5)] = network.hosts.pop(at(2))
    assert network.outcome(request).voters[1] == Voter(2, at(5), 22)


def test_an_abandoned_change_yields_and_leaves_nothing_behind():
    network, other = Network(), ChangeMember(1, ChangeKind.REMOVE, 3, "", 0, 0)
    network.outcome(ADD, 500)
    assert 4 in network.hosts[at(2)].policy.routes
    assert network.send(other).progress == "a membership change for node 4 is in progress"
    network.run(limits.CHANGE_ABANDONED_MS)
    assert len(network.outcome(other).voters) == 2
    network.run(2 * limits.CHANGE_REPORT_TIMEOUT_MS)
    assert all(4 not in gateway.policy.routes for gateway in network.hosts.values())


def test_a_cached_refusal_is_not_returned_to_a_much_later_request():
    network = Network()
    network.send(ADD)
    network.run(limits.CHANGE_BLOCKED_MS + 1_000)
    network.start(4, 4)
    assert isinstance(network.outcome(ADD), Members)


@pytest.mark.slow
def test_a_refusal_that_its_client_never_fetched_is_forgotten():
    network = Network()
    network.outcome(ADD, limits.CHANGE_BLOCKED_MS - 500)
    network.run(1_000)
    assert network.leader.wake_at_ms is not None
    network.run(limits.CHANGE_ABANDONED_MS)
    assert network.leader.wake_at_ms is None
    network.start(4, 4)
    assert isinstance(network.outcome(ADD), Members)


def test_a_change_waits_until_every_running_member_has_applied_the_last_one():
    """A node that falls several changes behind might not recognize any of the current members."""
    network, request = Network(), ChangeMember(1, ChangeKind.REMOVE, 3, "", 0, 1)
    network.recorded, network.copies = Members(1, network.recorded.voters), False
    network.copy(network.leader)
    assert "node 2 has not applied the last change" in network.outcome(request, 1_000)
    for gateway in network.hosts.values():
        network.copy(gateway)
    assert network.outcome(request).epoch == 2


def test_a_cluster_cannot_grow_beyond_the_limit():  # P10
    request = ChangeMember(1, ChangeKind.ADD, 99, at(99), 77, 0)
    assert f"at most {limits.NODES_MAX} members" in Network(limits.NODES_MAX).send(request).refusal
    assert not Network(limits.NODES_MAX - 1).send(request).refusal


@pytest.mark.parametrize("delay_ms", [0, 1_000, limits.CHANGE_ABANDONED_MS + 500])
def test_a_blocked_change_does_not_happen_after_its_client_has_given_up(delay_ms):
    network, request = Network(), ChangeMember(1, ChangeKind.REMOVE, 3, "", 0, 0)
    stopped = network.hosts.pop(at(2))
    assert "start node 2 first" in network.outcome(request, 3_000)
    network.run(delay_ms)
    network.hosts[at(2)] = stopped
    network.run(20_000)
    assert not network.to_proposer
    assert len(network.outcome(request).voters) == 2


def test_a_new_node_may_catch_up_for_as_long_as_the_client_waits(monkeypatch):
    monkeypatch.setattr(limits, "CHANGE_MS_MAX", 1_000)
    network = Network()
    network.start(4, 4)
    network.copies = False
    for _ in range(10):
        assert not network.send(ADD).refusal
        network.run(300)
    assert [host for host, gateway in network.hosts.items() if gateway.policy.is_being_admitted] == [at(4)]
    network.run(limits.CHANGE_MS_MAX + limits.CHANGE_REPORT_TIMEOUT_MS)
    assert not network.hosts[at(4)].policy.is_being_admitted


def test_checks_leave_the_link_to_a_node_that_is_catching_up():
    network, probes = Network(), []
    network.start(4, 4)
    network.copies = False
    network.outcome(ADD, 2_000)
    step = network.step
    network.step = lambda gateway, message: (probes.append(isinstance(message, Probe)), step(gateway, message))
    assert "catching up" in network.outcome(ADD, 10_000)
    assert 0 < sum(probes) <= 20 * 18, "two checks a second, each with nine probes in either direction"


def test_a_new_node_that_becomes_unresponsive_is_not_to_be_emptied():
    network = Network()
    network.start(4, 4)
    network.copies = False
    network.outcome(ADD, 1_000)
    del network.hosts[at(4)]
    refusal = network.outcome(ADD)
    assert "check that it is still running" in refusal
    assert "empty" not in refusal


@pytest.mark.parametrize("gives_up", [False, True])
def test_the_client_decides_how_long_a_new_node_may_stall(gives_up):
    network = Network()
    network.start(4, 4)
    network.copies = False
    network.outcome(ADD, 1_000)
    stalled = network.hosts.pop(at(4))
    for _ in range(2 * limits.CHANGE_BLOCKED_MS // 1_000):
        network.run(1_000)
        assert not network.send(ADD).refusal
    network.hosts[at(4)], network.copies = stalled, True
    if gives_up:
        network.run(2 * limits.CHANGE_ABANDONED_MS)
        assert not network.to_proposer
    assert isinstance(network.outcome(ADD), Members)


def test_a_node_that_never_responds_is_refused_with_a_remedy():
    assert Network().outcome(ADD).endswith("Then run this command again")


def test_no_port_is_blamed_for_a_node_that_stalls_before_its_probes_arrive():
    network = Network()
    network.start(4, 4)
    network.outcome(ADD, 50)
    del network.hosts[at(4)]
    for _ in range(10):
        assert "open the port" not in network.outcome(ADD, 300)


def test_a_change_ends_with_the_term():
    network = Network()
    network.send(ADD)
    network.leader.step(Leadership("follower", Ballot(2, 2), 2))
    network.start(4, 4)
    network.run(5_000)
    assert not network.to_proposer
    assert network.send(ADD).refusal == "node 1 is not the leader"


def test_a_node_without_a_key_is_refused():
    network = Network()
    network.leader.step(StatusUpdate((), keyless_nodes=(4,)))
    assert "copy node-4.pub to every node first" in network.send(ADD).refusal


@pytest.mark.parametrize("version", [versions.FIRST, versions.BASELINE - 1])
def test_members_do_not_change_below_the_baseline(version):
    network = Network(5, version)
    assert NEEDS_UPGRADE in network.outcome(ChangeMember(1, ChangeKind.REMOVE, 5, "", 0, 0))
    assert not network.to_proposer


def test_the_first_new_node_must_reach_a_member_through_its_own_options():
    """It may restart just after it was admitted, and a cluster of two would then have no majority."""
    network = Network(1)
    network.endpoints = {1: at(9)}
    network.start(4, 4)
    assert f"start it with 1={at(1)},4={at(4)}" in network.outcome(ADD)


def test_a_single_node_stores_only_its_actual_address():
    assert "the only member" in Network(1).outcome(ChangeMember(1, ChangeKind.UPDATE, 1, at(9), 0, 0))
    assert Network(1).outcome(ChangeMember(1, ChangeKind.UPDATE, 1, at(1), 0, 0)).epoch == 1


def test_a_single_node_without_an_address_must_get_one_before_it_grows():
    def start():
        network = Network(1)
        network.leader.policy.settings.endpoints[1] = ""
        return network

    assert "run `lessor member update 1 ENDPOINT` first" in start().outcome(ADD)
    assert start().outcome(ChangeMember(1, ChangeKind.UPDATE, 1, at(9), 0, 0)).voters[0].endpoint == at(9)
