"""`lessor member`: lists the members, and admits, replaces and removes nodes that run in this process."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.status import ask_status, transfer_leadership
from lessor.core.ballot import Ballot
from lessor.core.endpoints import parse
from lessor.core.wire import versions
from lessor.core.wire.requests import StatusAnswer
from lessor.transport.security.keys import make_key

from ..support.elections import leading_ballot
from ..support.keyed import Keyed
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .commands import NOBODY, Done, Run

pytestmark = pytest.mark.system


def status_of(endpoint: str) -> StatusAnswer:
    return ask_status([endpoint], 60).answers[0]


class Members:
    """The nodes of a cluster, and new ones."""

    def __init__(self, root: Path, run: Run, count: int, running: tuple[int, ...] = ()) -> None:
        self.root = root
        self.endpoints = free_endpoints(count)
        self.nodes = {node: self.started(node) for node in running or self.endpoints}
        self._run = run

    def started(self, node: int, data: str = "", endpoint: str = "", *, joins: bool = False) -> Node:
        members = self.endpoints | ({node: endpoint} if endpoint else {})
        return Node(NodeConfig(node, members, self.root / f"{data}{node}", joins=joins)).start()

    def run(self, *words: str) -> Done:
        return self._run("member", *words, "--endpoints", ",".join(self.endpoints.values()), "--request-timeout", "60")

    def change_as_follower(self, kind: str, node: int, endpoint: str, *options: str) -> Done:
        """Remove or replace a running member. Any member can win an election: if this one has, it hands over first."""

        def asked() -> Done | None:
            done = self.run(kind, str(node), *options)
            if f"node {node} leads: let another node lead" not in done.err:
                return done
            transfer_leadership(endpoint, 0, 60)
            return None

        return until(asked, "another node leads")

    def elect(self, node: int, endpoint: str) -> None:
        where = ("--endpoints", ",".join([*self.endpoints.values(), endpoint]))
        transfer = ("leader", "transfer", "--to", str(node), *where)
        until(lambda: self._run(*transfer).code == exit_codes.OK, f"node {node} leads")

    def leader(self) -> int:
        return until(lambda: ask_status(list(self.endpoints.values()), 60).leader, "a leader")

    def follower(self) -> int:
        return self.leader() % 3 + 1

    def ballot(self) -> Ballot:
        """Return the ballot of the present leader. Another one means that there was an election."""
        return leading_ballot(self.endpoints[node] for node in self.nodes)

    def stop(self) -> None:
        while self.nodes:
            self.nodes.popitem()[1].stop()

    def status(self) -> str:
        return self._run("status", "--endpoints", ",".join(self.endpoints.values()), "--request-timeout", "60").out


@pytest.fixture
def make(tmp_path: Path, run: Run) -> Iterator[Callable[..., Members]]:
    """A function that starts a cluster, in place of the last one."""
    made: list[Members] = []

    def start(count: int = 3) -> Members:
        for each in made:
            each.stop()
        made.append(Members(tmp_path / f"cluster{len(made)}", run, count))
        return made[-1]

    yield start
    for each in made:
        each.stop()


@pytest.fixture
def members(make: Callable[[], Members]) -> Members:
    return make()


def test_a_node_with_a_new_disk_replaces_the_one_with_its_number(members: Members) -> None:
    """Right after the start, when the leader has not heard yet which releases the members run."""
    node = members.follower()
    refused = members.run("replace", str(node))
    assert refused.code == exit_codes.FAILED
    assert f"node {node} at {members.endpoints[node]} was not started with --join on an empty directory" in refused.err
    members.nodes.pop(node).stop()
    members.nodes[node] = members.started(node, "new", joins=True)
    assert f"node {node} waits for `lessor member replace {node}`" in members.status()
    with lessor.connect(members.endpoints[node % 3 + 1], request_timeout=60) as client:
        lease = client.acquire("x", ttl=60)
        assert members.run("replace", str(node), "--json").json["epoch"] == 1
        assert lease.release()
    assert "lessor member" not in members.status()
    again = members.run("replace", str(node), "--json")
    assert f"nothing to do: node {node} is a member with this data directory already" in again.err
    assert (again.code, again.json["epoch"]) == (exit_codes.OK, 1)


def test_a_leader_that_never_met_a_lost_node_replaces_it(make: Callable[..., Members]) -> None:
    """It must not take the new node for the lost one: only a node that has got nothing of the log is admitted."""
    members = make(5)
    until(lambda: ask_status([members.endpoints[1]], 60).answers[0].state_version >= versions.MEMBERS_CHANGE, "all ran")
    for lost in (4, 5):
        members.nodes.pop(lost).stop()
    members.nodes[4] = members.started(4, "new", joins=True)
    assert members.run("replace", "4").code == exit_codes.OK
    members.elect(4, members.endpoints[4])
    members.nodes[5] = members.started(5, "new", joins=True)
    counts = members.nodes[4].counters.counts

    def has_asked() -> bool:
        has_log = ask_status([members.endpoints[5]], 60).answers[0].applied_upto > 0
        return has_log or counts.get("packets_of_strangers", 0) > 20

    until(has_asked, "node 5 has asked node 4 for the log")
    assert "node 5 waits for `lessor member replace 5`" in members.status()
    assert members.run("replace", "5", "--json").json["epoch"] == 2


def test_the_old_disk_of_a_replaced_node_is_no_longer_a_member(members: Members) -> None:
    node = members.follower()
    at = members.endpoints[node]
    until(lambda: ask_status([at], 60).answers[0].state_version >= versions.MEMBERS_CHANGE, "all have run this release")
    members.nodes.pop(node).stop()
    members.nodes[node] = members.started(node, "new", joins=True)
    assert members.run("replace", str(node)).code == exit_codes.OK
    members.nodes.pop(node).stop()
    members.nodes[node] = members.started(node)
    assert f"node {node} is no longer a member, and can be stopped" in members.status()
    assert members.run("list").code == exit_codes.OK


@pytest.mark.parametrize("elected", [False, True])
def test_a_node_joins_and_leaves(members: Members, caplog: pytest.LogCaptureFixture, *, elected: bool) -> None:
    (endpoint,) = free_endpoints(1).values()
    assert f"no node 4 answers at {endpoint}" in members.run("add", "4", endpoint).err
    members.nodes[4] = members.started(4, endpoint=endpoint, joins=True)
    added = members.run("add", "4", endpoint)
    assert (added.code, added.err) == (exit_codes.OK, "")
    assert members.run("list").out == added.out
    assert added.out.split()[-2:] == ["4", endpoint]
    if elected:
        members.elect(4, endpoint)
    assert members.change_as_follower("remove", 4, endpoint, "--json").json == {
        "epoch": 2,
        "members": {str(node): at for node, at in members.endpoints.items()},
    }
    until(lambda: "node 4 is no longer a member, and can be stopped" in caplog.text, "the removed node says so")
    members.endpoints[4] = endpoint
    assert "node 4 is no longer a member, and can be stopped" in members.status()


def test_a_founder_that_never_started_can_be_replaced_or_removed(tmp_path: Path, run: Run) -> None:
    for kind in ("replace", "remove"):
        members = Members(tmp_path / kind, run, 3, running=(1, 2))
        try:
            if kind == "replace":
                members.nodes[3] = members.started(3, joins=True)
            assert members.run(kind, "3", "--json").json["epoch"] == 1
            assert members.run(kind, "3").code == exit_codes.OK
            until(lambda at=members.endpoints[1]: status_of(at).state_version == versions.LATEST, "the upgrade")
        finally:
            members.stop()


def test_a_cluster_whose_addresses_have_all_changed_comes_back_and_stores_the_new_ones(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    node = members.follower()
    members.nodes.pop(node).stop()
    members.nodes[node] = members.started(node, "new", joins=True)
    assert members.run("replace", str(node)).code == exit_codes.OK
    members.stop()
    old = members.endpoints
    members.endpoints = {1: old[2], 2: old[1], 3: free_endpoints(1)[1]}  # two have even swapped
    members.nodes = {each: members.started(each, "new" if each == node else "") for each in old}
    for endpoint in members.endpoints.values():
        with lessor.connect(endpoint, request_timeout=60) as client:
            assert client.acquire("x", ttl=60, timeout=60).release()
    assert f"run `lessor member update 3 {members.endpoints[3]}`" in caplog.text
    for each, endpoint in members.endpoints.items():
        assert members.run("update", str(each), endpoint).code == exit_codes.OK
    assert members.run("update", "3", members.endpoints[3], "--json").json == {
        "epoch": 4,
        "members": {str(each): endpoint for each, endpoint in members.endpoints.items()},
    }


def test_a_node_is_not_admitted_while_it_cannot_reach_the_address_that_would_be_stored(
    tmp_path: Path, run: Run
) -> None:
    """The founder was started as in a container: its own --cluster names an address that nobody else can use."""
    real, wrong, new = free_endpoints(3).values()
    founder = NodeConfig(1, {1: wrong}, tmp_path / "1", bind_port=parse(real)[1])
    where = ("--endpoints", real, "--request-timeout", "60")
    with Node(NodeConfig(2, {1: real, 2: new}, tmp_path / "2", joins=True)).start():
        with Node(founder).start():
            refused = run("member", "add", "2", new, *where)
            assert refused.code == exit_codes.FAILED
            assert f"node 2 cannot reach node 1 at {wrong}" in refused.err
            assert status_of(real).epoch == 0
        with Node(NodeConfig(1, {1: real}, tmp_path / "1")).start():
            assert run("member", "add", "2", new, *where, "--json").json["members"] == {"1": real, "2": new}


def test_an_endpoint_that_is_not_valid_is_a_usage_error(run: Run) -> None:
    done = run("member", "add", "4", "h4:7411", "--endpoints", NOBODY)
    assert done.code == exit_codes.USAGE
    assert "must look like tcp://HOST:PORT" in done.err


def test_an_impossible_change_is_refused_with_the_reason(make: Callable[[], Members]) -> None:
    def all_refused() -> bool:
        """Return False if another leader was elected meanwhile: then one node may have been removed."""
        members = make()
        ballot = members.ballot()
        leader = ballot.node
        gone, kept = (node for node in members.nodes if node != leader)

        def refused(reason: str, *change: str) -> bool:
            done = members.run(*change)
            if members.ballot() != ballot:
                return False
            assert done.code == exit_codes.FAILED
            assert reason in done.err
            return True

        if (
            refused(f"node {leader} leads: let another node lead first", "remove", str(leader))
            and refused("node 7 is not a member: the members are 1, 2, 3", "remove", "7")
            and refused("node 7 is not a member: the members are 1, 2, 3", "replace", "7")
        ):
            members.nodes.pop(gone).stop()
            return refused(f"only node {leader} would: start node {gone} first", "remove", str(kept))
        return False

    until(all_refused, "a cluster that keeps its leader")


@pytest.mark.parametrize("kind", ["list", "remove"])
def test_without_a_node_that_answers_the_command_fails(kind: str, run: Run) -> None:
    node = ["1"] if kind == "remove" else []
    done = run("member", kind, *node, "--endpoints", NOBODY, "--request-timeout", "0.1")
    assert done.code == exit_codes.FAILED
    assert done.err == f"lessor member {kind}: no node answers; start the nodes, or correct --endpoints\n"


def test_with_keys_the_others_must_know_the_key_of_a_new_node(
    tmp_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Keyed(tmp_path, 3)
    monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
    where = ("--endpoints", cluster.connect_to, "--request-timeout", "60")
    own_keys = tmp_path / "keys of node 4"
    shutil.copytree(cluster.keys, own_keys)
    make_key(own_keys, "node-4")
    (endpoint,) = free_endpoints(1).values()
    try:
        cluster.start()
        config = NodeConfig(4, cluster.endpoints | {4: endpoint}, tmp_path / "4", keys=own_keys, joins=True)
        cluster.nodes[4] = Node(config).start()
        assert "first give every node the file node-4.pub" in run("member", "add", "4", endpoint, *where).err
        shutil.copy(own_keys / "node-4.pub", cluster.keys)
        until(lambda: run("member", "add", "4", endpoint, *where).code == exit_codes.OK, "the nodes read the key")
        lost = ask_status(list(cluster.endpoints.values()), 60).leader % 3 + 1
        cluster.stop(lost)
        config = NodeConfig(lost, cluster.endpoints, tmp_path / "new", keys=cluster.keys, joins=True)
        cluster.nodes[lost] = Node(config).start()
        assert run("member", "replace", str(lost), *where).code == exit_codes.OK
        assert cluster.take()
    finally:
        cluster.stop()
