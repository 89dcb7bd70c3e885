"""`lessor init`, and in-process nodes that bootstrap a cluster by mistake."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from unittest.mock import Mock, patch

import pytest

import lessor
from lessor.actors.learner import LearnerActor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.ops.status import change_member, query_status
from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.errors import ForeignDatabase
from lessor.core.wire.requests import ChangeKind, ChangeMember

from ..support.nodes import running_node
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, lessor_process

AHEAD_OF_THE_CLOCK = 10**16


class Deployment:
    """Three endpoints and the nodes running on them."""

    def __init__(self, root, run, stack):
        self.root, self._run, self._stack = root, run, stack
        self.addresses = free_endpoints(3)
        self.endpoints = ",".join(self.addresses.values())
        self.nodes = {}

    def start(self, node, members=(1, 2, 3), data=None, **options):
        config = NodeConfig(
            node, {member: self.addresses[member] for member in members}, data or self.root / str(node), **options
        )
        self.nodes[node] = self._stack.enter_context(Node(config))
        return self.nodes[node].start()

    def startup_error(self, node, *arguments, **options):
        """Start a node that must fail, during or after startup, and return its error message."""
        try:
            return str(self.start(node, *arguments, **options).wait(60)[1])
        except ForeignDatabase as error:
            return str(error)

    def wipe(self, node):
        self.nodes.pop(node).stop()
        shutil.rmtree(self.root / str(node))

    def run(self, *args, timeout=60):
        return self._run(*args, "--endpoints", self.endpoints, "--request-timeout", str(timeout))

    def token(self):
        with lessor.connect(self.endpoints) as client, client.lock("x") as lease:
            return lease.token

    def grow(self):
        self.start(1, [1])
        for node in (2, 3):
            self.start(node, range(1, node + 1), joins=True)
            assert self.run("member", "add", str(node), self.addresses[node]).code == exit_codes.OK


@pytest.fixture
def deployment(tmp_path, run, monkeypatch):
    monkeypatch.setattr(limits, "BOOTSTRAP_LISTEN_MS", 0)
    with ExitStack() as stack:
        yield Deployment(tmp_path, run, stack)


def test_waiting_nodes_become_a_cluster_once_and_a_lost_one_waits_to_be_replaced(deployment):
    for node in (1, 2):
        deployment.start(node, joins=True)
    early = deployment.run("init", timeout=0.5)
    assert early.code == exit_codes.FAILED
    assert "has not heard from node" in early.err
    status = deployment.run("status")
    assert "start and query the other nodes" in status.err
    assert "state version" not in status.out, "an empty node has none, and needs no upgrade"
    deployment.start(3, joins=True)
    first = deployment.run("init", "--tokens-above", str(AHEAD_OF_THE_CLOCK), "--json").json
    assert (first["founded"], first["members"]) == (
        True,
        {str(node): endpoint for node, endpoint in deployment.addresses.items()},
    )
    assert deployment.token() == AHEAD_OF_THE_CLOCK + 1
    assert deployment.run("init", "--tokens-above", str(AHEAD_OF_THE_CLOCK), "--json").json == first | {
        "founded": False
    }
    higher = deployment.run("init", "--tokens-above", str(AHEAD_OF_THE_CLOCK + 4_000))
    assert (higher.code, "nothing was changed" in higher.err) == (exit_codes.FAILED, True)

    deployment.wipe(1)
    deployment.start(1, joins=True)
    again = deployment.run("init")
    assert again.code == exit_codes.OK
    assert "node 1 is waiting for `lessor member replace 1`" in again.err
    assert deployment.run("member", "replace", "1").code == exit_codes.OK
    assert deployment.token() == AHEAD_OF_THE_CLOCK + 2


@pytest.mark.slow
def test_a_watch_says_that_the_nodes_are_waiting(deployment):
    deployment.start(1, [1], joins=True)
    with lessor_process("watch", "--all", "--endpoints", deployment.addresses[1]) as watch:
        try:
            assert "`lessor init`" in watch.stderr.readline()
        finally:
            watch.kill()


@pytest.mark.slow
def test_nodes_with_different_options_are_refused(deployment):
    for node in (1, 2, 3):
        deployment.start(node, joins=True, strict=node == 3)
    refused = deployment.run("init")
    assert refused.code == exit_codes.FAILED
    assert "--strict-namespaces`; start all nodes with the same options" in refused.err


@pytest.mark.deep
def test_founder_of_a_grown_cluster_does_not_bootstrap_again_after_losing_its_data(deployment):
    deployment.grow()
    token = deployment.token()
    deployment.wipe(1)
    assert "journal on record for node 1" in deployment.startup_error(1, [1])
    for other in (2, 3):
        deployment.nodes[other].stop()
    assert "journal on record for node 1" in deployment.startup_error(1, [1]), "at every later start, also alone"
    for other in (2, 3):
        deployment.start(other)
    assert deployment.token() > token


@pytest.mark.deep
def test_another_cluster_with_a_wrong_address_does_not_stop_an_established_one(deployment, tmp_path):
    for node in (1, 2, 3):
        deployment.start(node)
    until(
        lambda: all(status.identity for status in query_status(deployment.endpoints.split(","), 60).responses),
        "all have met",
    )
    elsewhere = free_endpoints(2)
    with ExitStack() as stack:
        for node in elsewhere:
            stack.enter_context(Node(NodeConfig(node, elsewhere, tmp_path / f"other{node}", joins=True)).start())
        assert deployment._run("init", "--endpoints", elsewhere[1]).code == exit_codes.OK
    with Node(NodeConfig(1, elsewhere | {2: deployment.addresses[2]}, tmp_path / "other1")).start():
        until(lambda: deployment.nodes[2].counters.counts["called_a_stranger"], "the other cluster has called")
    assert deployment.nodes[2].failure is None
    assert deployment.token()


@pytest.mark.deep
def test_empty_nodes_stop_when_a_restored_node_contacts_them(deployment, tmp_path):
    with running_node() as old:
        assert deployment._run("backup", str(tmp_path / "b"), "--endpoints", old.endpoints).code == exit_codes.OK
    members = ",".join(f"{node}={endpoint}" for node, endpoint in deployment.addresses.items())
    restore = ("restore", str(tmp_path / "b"), "--cluster", members, "--into", str(tmp_path / "new"))
    assert deployment._run(*restore, "--longest-lease", "0").code == exit_codes.OK
    empty = [deployment.start(node) for node in (2, 3)]
    deployment.start(1, data=tmp_path / "new/node1")
    for node in empty:
        assert "different journal on record" in str(node.wait(60)[1])
    deployment.start(2, data=tmp_path / "new/node2")
    assert deployment.token() > limits.RESTORE_COUNTER_GAP


@pytest.mark.slow
@pytest.mark.parametrize(
    "endpoint",
    mostly_deep(mostly_slow(["127.0.0.1:7411", "tcp://:1", "tcp://127.0.0.1:65535", "tcp://a b:1", "\0"]), keep=2),
)
def test_invalid_endpoint_in_a_request_does_not_crash_a_node(deployment, endpoint):  # P11
    deployment.start(1, [1])
    assert deployment.token()
    for kind, node in ((ChangeKind.ADD, 2), (ChangeKind.UPDATE, 1)):
        assert (
            "endpoint"
            in change_member(deployment.addresses[1], ChangeMember(1, kind, node, endpoint, 7, 0), 60).response.refusal
        )
    assert deployment.token()


@pytest.mark.slow
def test_a_client_says_that_the_nodes_are_waiting_for_init(deployment):
    deployment.start(1, joins=True)

    def is_named():
        with pytest.raises(lessor.Unavailable) as caught:
            client.ping()
        return "waiting for `lessor init`" in str(caught.value)

    with lessor.connect(deployment.endpoints, request_timeout=0.5) as client:
        until(is_named, "the cause")


def test_init_says_what_it_is_waiting_for_without_a_terminal(run, monkeypatch):
    monkeypatch.setattr("lessor.cli.polling.PROGRESS_INTERVAL_S", 0)
    monkeypatch.setattr(
        "lessor.cli.commands.init.time", Mock(monotonic=lambda: 0, sleep=Mock(side_effect=KeyboardInterrupt))
    )
    result = run("init", "--endpoints", DEAD_ENDPOINT)
    assert result.err.startswith("lessor init: waiting: no node is responding")


@pytest.mark.deep
def test_an_empty_node_is_no_follower_and_no_spare(deployment, run, caplog, monkeypatch):
    monkeypatch.setattr("lessor.core.diagnostics.maintenance.PEER_DISCOVERY_US", 0)
    for node in (1, 2, 3):
        deployment.start(node, joins=True)
    assert deployment.run("init").code == exit_codes.OK
    assert deployment.run("member", "can-stop", "1").out == "node 1 can be stopped\n"
    assert [text for text in ("member replace", "new data directory") if text in caplog.text] == []
    one = run("status", "--endpoints", deployment.addresses[1]).out
    assert f"node 3 at {deployment.addresses[3]} is also a member" in one
    assert f"node 1 listens on {deployment.addresses[1].removeprefix('tcp://')}" in one

    deployment.wipe(3)
    until(lambda: "node 3 is unreachable" in deployment.run("init").err, "init names the missing node")
    deployment.start(3, joins=True)
    assert deployment.run("status", "--json").json["nodes"][2]["role"] == "non-voter"
    assert " non-voter " in deployment.run("status").out
    refused = deployment.run("member", "can-stop", "1", timeout=0.1)
    assert (refused.code, "node 1 must keep running" in refused.err) == (exit_codes.FAILED, True)
    assert "replaced node 3" in deployment.run("member", "replace", "3").err
    assert deployment.run("member", "can-stop", "1", "--json").json == {"node": 1, "can_stop": True}


@contextmanager
def stalled_learner():
    """Make a learner that starts in this block load its data, but take no turn until the block ends."""
    start_up, resume = LearnerActor.start_up, threading.Event()

    def start_up_and_stall(shell):
        is_running = start_up(shell)
        resume.wait()
        return is_running

    with patch.object(LearnerActor, "start_up", start_up_and_stall):
        try:
            yield
        finally:
            resume.set()


@pytest.mark.slow
def test_a_restarting_node_never_looks_empty(deployment):
    """A request that arrives while the node loads its data is the first thing that its gateway sees."""
    deployment.start(1, [1], joins=True)
    created = deployment.run("init", "--json").json
    deployment.nodes[1].stop()
    address = deployment.addresses[1]
    with Node(NodeConfig(1, {1: address}, deployment.root / "1", joins=True)) as node, ThreadPoolExecutor() as pool:
        early = pool.submit(query_status, [address], 60)
        assert node._ports[Role.GATEWAY].poll(60_000)
        with stalled_learner():
            node.start()
            (status,) = early.result().responses
    assert (status.applied_upto > 0, status.includes(status), status.identity) == (True, True, created["cluster_id"])


@pytest.mark.slow
def test_init_recognizes_a_cluster_that_is_restarting(deployment):
    deployment.start(1, [1], joins=True)
    created = deployment.run("init", "--tokens-above", str(AHEAD_OF_THE_CLOCK), "--json").json
    deployment.nodes[1].stop()
    with stalled_learner():
        deployment.start(1, [1], joins=True)
        again = deployment.run("init", "--tokens-above", str(AHEAD_OF_THE_CLOCK), "--json")
    assert again.code == exit_codes.OK, again.err
    assert again.json == created | {"founded": False}


@pytest.mark.deep
def test_watch_describes_a_membership_change_as_text(deployment):
    deployment.start(1, [1])
    deployment.start(2, [1, 2], joins=True)
    assert deployment.run("member", "add", "2", deployment.addresses[2]).code == exit_codes.OK
    arguments = ("--all", "--since", "0", "--endpoints", deployment.addresses[1])
    with lessor_process("watch", *arguments) as process:
        line = next((line for line in process.stdout if "members_changed" in line), "")
        process.terminate()
    assert line.endswith("the members are now 1, 2\n")
