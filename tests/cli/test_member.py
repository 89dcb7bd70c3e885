"""`lessor member`: lists the members, and admits, replaces and removes nodes that run in this process."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import lessor
from lessor.actors.monitoring.monitor import Monitor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.cli.polling import Progress
from lessor.client.ops.status import query_status, transfer_leadership
from lessor.core.ballot import Ballot
from lessor.core.endpoints import parse
from lessor.core.members.peer_policy import PeerPolicy
from lessor.core.wire.messages import Membership
from lessor.core.wire.requests import StatusResponse
from lessor.transport.security.keys import make_key

from ..support.elections import leading_ballot
from ..support.keyed import Keyed
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep, mostly_slow
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run


def fetch_status(endpoint: str) -> StatusResponse:
    return query_status([endpoint], 60).responses[0]


class Members:
    """A cluster's nodes, including those that join later."""

    def __init__(self, root: Path, run: Run, count: int, running: tuple[int, ...] = ()) -> None:
        self.root = root
        self.endpoints = free_endpoints(count)
        self.nodes = {node: self.start_node(node) for node in running or self.endpoints}
        self._run = run

    def start_node(self, node: int, data: str = "", endpoint: str = "", *, joins: bool = False) -> Node:
        members = self.endpoints | ({node: endpoint} if endpoint else {})
        return Node(NodeConfig(node, members, self.root / f"{data}{node}", joins=joins)).start()

    def run(self, *args: str, timeout: float = 60) -> CliResult:
        endpoints = ",".join(self.endpoints.values())
        return self._run("member", *args, "--endpoints", endpoints, "--request-timeout", str(timeout))

    def change_as_follower(self, kind: str, node: int, endpoint: str, *options: str) -> CliResult:
        """Remove or replace a running member, first transferring leadership away if it is the leader."""

        def try_change() -> CliResult | None:
            result = self.run(kind, str(node), *options)
            if f"node {node} is the leader; transfer leadership" not in result.err:
                return result
            transfer_leadership(endpoint, 0, 60)
            return None

        return until(try_change, "another node leads")

    def elect(self, node: int, endpoint: str) -> None:
        target_args = ("--endpoints", ",".join([*self.endpoints.values(), endpoint]))
        transfer = ("leader", "transfer", "--to", str(node), *target_args)
        until(lambda: self._run(*transfer).code == exit_codes.OK, f"node {node} leads")

    def leader(self) -> int:
        return until(lambda: query_status(list(self.endpoints.values()), 60).leader, "a leader")

    def follower(self) -> int:
        return self.leader() % 3 + 1

    def ballot(self) -> Ballot:
        """Return the current leader's ballot, which changes with every election."""
        return leading_ballot(self.endpoints[node] for node in self.nodes)

    def stop(self) -> None:
        while self.nodes:
            self.nodes.popitem()[1].stop()

    def status(self) -> str:
        return self._run("status", "--endpoints", ",".join(self.endpoints.values())).out


@pytest.fixture
def make_cluster(tmp_path: Path, run: Run) -> Iterator[Callable[..., Members]]:
    """A factory that stops the previous cluster and starts a new one."""
    clusters: list[Members] = []

    def start(count: int = 3) -> Members:
        for cluster in clusters:
            cluster.stop()
        clusters.append(Members(tmp_path / f"cluster{len(clusters)}", run, count))
        return clusters[-1]

    yield start
    for cluster in clusters:
        cluster.stop()


@pytest.fixture
def members(make_cluster: Callable[[], Members]) -> Members:
    return make_cluster()


@pytest.mark.deep
def test_a_node_with_a_new_disk_replaces_the_one_with_its_number(members: Members) -> None:
    """Runs right after startup, before the leader knows which releases the members run."""
    node = members.follower()
    refused = members.run("replace", str(node))
    assert refused.code == exit_codes.FAILED
    assert f"node {node} at {members.endpoints[node]} was not started with --join on an empty directory" in refused.err
    members.nodes.pop(node).stop()
    members.nodes[node] = members.start_node(node, "new", joins=True)
    assert f"node {node} is waiting for `lessor member replace {node}`" in members.status()
    with lessor.connect(members.endpoints[node % 3 + 1]) as client:
        lease = client.acquire("x", ttl=60)
        assert members.run("replace", str(node), "--json").json["epoch"] == 1
        assert lease.release()
    assert "lessor member" not in members.status()
    again = members.run("replace", str(node), "--json")
    assert f"nothing to do: node {node} is already a member with this data directory" in again.err
    assert (again.code, again.json["epoch"]) == (exit_codes.OK, 1)


@pytest.mark.parametrize("kind", mostly_deep(["add", "replace"]))
@pytest.mark.deep
def test_the_command_waits_for_a_new_node_to_start(
    members: Members, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    if kind == "add":
        node, (endpoint,) = 4, free_endpoints(1).values()
    else:
        endpoint = members.endpoints[node := members.follower()]
        members.nodes.pop(node).stop()

    def start_on_report(_progress: Progress, text: str) -> None:
        if f"node {node} is not responding at {endpoint}" in text and node not in members.nodes:
            members.nodes[node] = members.start_node(node, "new", endpoint, joins=True)

    monkeypatch.setattr(Progress, "show", start_on_report)
    assert members.run(kind, str(node), endpoint, "--json").json["epoch"] == 1


@pytest.mark.deep
def test_a_leader_that_never_met_a_lost_node_replaces_it(make_cluster: Callable[..., Members]) -> None:
    """It must not mistake the new node for the lost one: only a node with an empty log can be admitted."""
    members = make_cluster(5)
    wait_for_upgrade(members.endpoints.values())
    for lost in (4, 5):
        members.nodes.pop(lost).stop()
    members.nodes[4] = members.start_node(4, "new", joins=True)
    assert members.run("replace", "4").code == exit_codes.OK
    members.elect(4, members.endpoints[4])
    members.nodes[5] = members.start_node(5, "new", joins=True)
    counts = members.nodes[4].counters.counts

    def has_requested_log() -> bool:
        has_log = query_status([members.endpoints[5]], 60).responses[0].applied_upto > 0
        return has_log or counts.get("packets_of_strangers", 0) > 20

    until(has_requested_log, "node 5 has asked node 4 for the log")
    assert "node 5 is waiting for `lessor member replace 5`" in members.status()
    assert members.run("replace", "5", "--json").json["epoch"] == 2


@pytest.mark.deep
def test_the_old_disk_of_a_replaced_node_is_no_longer_a_member(members: Members) -> None:
    node = members.follower()
    wait_for_upgrade(members.endpoints.values())
    members.nodes.pop(node).stop()
    members.nodes[node] = members.start_node(node, "new", joins=True)
    assert members.run("replace", str(node)).code == exit_codes.OK
    members.nodes.pop(node).stop()
    members.nodes[node] = members.start_node(node)
    assert f"node {node} is no longer a member and can be stopped" in members.status()
    assert members.run("list").code == exit_codes.OK


@pytest.mark.parametrize("elected", mostly_slow([False, True]))
def test_a_node_joins_and_leaves(members: Members, caplog: pytest.LogCaptureFixture, *, elected: bool) -> None:
    (endpoint,) = free_endpoints(1).values()
    missing = f"timed out after 0.2 s: node 4 is not responding at {endpoint}"
    until(lambda: missing in members.run("add", "4", endpoint, timeout=0.2).err, "the command to give up on node 4")
    members.nodes[4] = members.start_node(4, endpoint=endpoint, joins=True)
    added = members.run("add", "4", endpoint)
    assert (added.code, added.err) == (exit_codes.OK, "lessor member add: added node 4\n")
    assert members.run("list").out == added.out
    assert added.out.split()[-2:] == ["4", endpoint]
    if elected:
        members.elect(4, endpoint)
    assert members.change_as_follower("remove", 4, endpoint, "--json").json == {
        "epoch": 2,
        "members": {str(node): address for node, address in members.endpoints.items()},
    }
    until(lambda: "node 4 is no longer a member and can be stopped" in caplog.text, "the removal to be logged")
    members.endpoints[4] = endpoint
    assert "node 4 is no longer a member and can be stopped" in members.status()


@pytest.mark.deep
def test_a_node_is_joining_until_its_status_shows_the_admission(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (endpoint,) = free_endpoints(1).values()
    members.nodes[4] = members.start_node(4, endpoint=endpoint, joins=True)
    monitor = Monitor(members.nodes[4])
    monitor.poll()
    until(lambda: all(condition.name != "starting" for condition in monitor.conditions()), "node 4 to start")
    change_members, names = PeerPolicy.change_members, set[str]()

    def change_and_diagnose(policy: PeerPolicy, membership: Membership) -> None:
        change_members(policy, membership)
        if policy.settings.node == 4 and membership.is_voter:
            names.update([condition.name for condition in monitor.conditions()])

    monkeypatch.setattr(PeerPolicy, "change_members", change_and_diagnose)
    assert members.run("add", "4", endpoint).code == exit_codes.OK
    until(lambda: names, "node 4 to apply its admission")
    assert "joining" in names


@pytest.mark.deep
def test_a_founder_that_never_started_can_be_replaced_or_removed(tmp_path: Path, run: Run) -> None:
    for kind in ("replace", "remove"):
        members = Members(tmp_path / kind, run, 3, running=(1, 2))
        try:
            if kind == "replace":
                members.nodes[3] = members.start_node(3, joins=True)
            assert members.run(kind, "3", "--json").json["epoch"] == 1
            assert members.run(kind, "3").code == exit_codes.OK
            wait_for_upgrade([members.endpoints[1]])
        finally:
            members.stop()


@pytest.mark.deep
def test_cluster_recovers_after_all_addresses_change_and_stores_the_new_ones(members: Members, run: Run) -> None:
    node = members.follower()
    members.nodes.pop(node).stop()
    members.nodes[node] = members.start_node(node, "new", joins=True)
    assert members.run("replace", str(node)).code == exit_codes.OK
    members.stop()
    old = members.endpoints
    members.endpoints = {1: old[2], 2: old[1], 3: free_endpoints(1)[1]}  # two have even swapped
    members.nodes = {member: members.start_node(member, "new" if member == node else "") for member in old}
    for endpoint in members.endpoints.values():
        with lessor.connect(endpoint) as client:
            assert client.acquire("x", ttl=60, timeout=60).release()
    status = run("status", "--endpoints", ",".join(members.endpoints.values()))
    assert f"run `lessor member update 3 {members.endpoints[3]}`" in status.out
    for member, endpoint in members.endpoints.items():
        assert members.run("update", str(member), endpoint).code == exit_codes.OK
    assert members.run("update", "3", members.endpoints[3], "--json").json == {
        "epoch": 2,  # the first update has stored all addresses
        "members": {str(member): endpoint for member, endpoint in members.endpoints.items()},
    }


@pytest.mark.deep
def test_a_node_is_not_admitted_while_it_cannot_reach_the_address_that_would_be_stored(
    tmp_path: Path, run: Run
) -> None:
    """As in a container, the founder's own --cluster has an address that nobody else can reach."""
    real, wrong, new = free_endpoints(3).values()
    founder = NodeConfig(1, {1: wrong}, tmp_path / "1", bind_port=parse(real)[1])
    target_args = ("--endpoints", real)
    with Node(NodeConfig(2, {1: real, 2: new}, tmp_path / "2", joins=True)).start():
        with Node(founder).start():
            refused = run("member", "add", "2", new, *target_args)
            assert refused.code == exit_codes.FAILED
            assert f"node 2 cannot reach node 1 at {wrong}" in refused.err
            assert fetch_status(real).epoch == 0
        with Node(NodeConfig(1, {1: real}, tmp_path / "1")).start():
            assert run("member", "add", "2", new, *target_args, "--json").json["members"] == {"1": real, "2": new}


def test_an_endpoint_that_is_not_valid_is_a_usage_error(run: Run) -> None:
    result = run("member", "add", "4", "7411", "--endpoints", DEAD_ENDPOINT)
    assert result.code == exit_codes.USAGE
    assert "must look like tcp://HOST:PORT" in result.err


@pytest.mark.deep
def test_an_impossible_change_is_refused_with_the_reason(make_cluster: Callable[[], Members]) -> None:
    def all_refused() -> bool:
        """Return False after an unexpected election, since a node may have been removed."""
        members = make_cluster()
        wait_for_upgrade(members.endpoints.values())
        ballot = members.ballot()
        leader = ballot.node
        stopped, remaining = (node for node in members.nodes if node != leader)

        def is_refused(reason: str, *change: str) -> bool:
            result = members.run(*change)
            if members.ballot() != ballot:
                return False
            assert result.code == exit_codes.FAILED
            assert reason in result.err
            return True

        if (
            is_refused(f"node {leader} is the leader; transfer leadership first", "remove", str(leader))
            and is_refused("node 7 is not a member; the members are 1, 2, 3", "remove", "7")
            and is_refused("node 7 is not a member; the members are 1, 2, 3", "replace", "7")
        ):
            members.nodes.pop(stopped).stop()
            return is_refused(
                f"only node {leader} would be available; start node {stopped} first", "remove", str(remaining)
            )
        return False

    until(all_refused, "a cluster that keeps its leader")


@pytest.mark.parametrize("kind", ["list", "remove"])
def test_command_fails_if_no_node_responds(kind: str, run: Run) -> None:
    node = ["1"] if kind == "remove" else []
    result = run("member", kind, *node, "--endpoints", DEAD_ENDPOINT, "--request-timeout", "0.1")
    assert result.code == exit_codes.FAILED
    remedy = "start the nodes (or restart any that are hung), or correct --endpoints"
    assert result.err == f"lessor member {kind}: no node is responding; {remedy}\n"


@pytest.mark.deep
def test_with_keys_the_others_must_know_the_key_of_a_new_node(
    tmp_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Keyed(tmp_path, 3)
    monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
    target_args = ("--endpoints", cluster.connect_to)
    own_keys = tmp_path / "keys of node 4"
    shutil.copytree(cluster.keys, own_keys)
    make_key(own_keys, "node-4")
    (endpoint,) = free_endpoints(1).values()
    try:
        cluster.start()
        config = NodeConfig(4, cluster.endpoints | {4: endpoint}, tmp_path / "4", keys=own_keys, joins=True)
        cluster.nodes[4] = Node(config).start()
        assert "copy node-4.pub to every node first" in run("member", "add", "4", endpoint, *target_args).err
        shutil.copy(own_keys / "node-4.pub", cluster.keys)
        until(lambda: run("member", "add", "4", endpoint, *target_args).code == exit_codes.OK, "the nodes read the key")
        lost = query_status(list(cluster.endpoints.values()), 60).leader % 3 + 1
        cluster.stop(lost)
        config = NodeConfig(lost, cluster.endpoints, tmp_path / "new", keys=cluster.keys, joins=True)
        cluster.nodes[lost] = Node(config).start()
        assert run("member", "replace", str(lost), *target_args).code == exit_codes.OK
        assert cluster.take()
    finally:
        cluster.stop()
