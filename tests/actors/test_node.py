"""In-process nodes: starting, serving, stopping, restarting, and rejecting bad configurations and directories."""

import os
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.actors.expiry_timer import ExpiryTimerActor
from lessor.actors.node import Node, NodeConfig
from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.core.errors import BadRequest, Corrupt, ForeignDatabase
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.commands import Describe
from lessor.core.wire.requests import Request
from lessor.storage.failures import StorageFailed
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.ports import AddressInUse

from ..support.nodes import break_commits, lock_once, node_ports, wait_ports_released
from ..support.shortages import refuse_thread
from ..support.sockets import HOST, RawClient, fetch_status, free_endpoints, free_port, is_free, make_context
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .conftest import Nodes

ClusterFactory = Callable[[int], Nodes]


def open_files() -> int:
    return len(list(Path("/dev/fd").iterdir()))


def settled_slot(cluster: Nodes) -> int:
    """Return the slot that all running nodes have applied; 0 while they differ or a session is still open."""
    statuses = [fetch_status(cluster.endpoints[node]) for node in cluster.running]
    idle = all(status.revision and not status.sessions and not status.held for status in statuses)
    in_sync = len({(status.applied_upto, status.revision, status.clock_ms) for status in statuses}) == 1
    return statuses[0].applied_upto if idle and in_sync else 0


# --- one node --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_node_can_be_restarted_repeatedly_and_its_tokens_grow(nodes: ClusterFactory) -> None:  # P5
    cluster = nodes(1)
    tokens = []
    for _ in range(3):
        node = cluster.start()
        tokens += [lock_once(node.endpoints) for _ in range(3)]
        assert not any(is_free(port) for port in node_ports(cluster.endpoints[1]))
        cluster.stop()
        wait_ports_released(cluster.endpoints[1])
    assert tokens == sorted(set(tokens)), "strictly growing"


def test_an_embedded_node_has_its_endpoint_in_its_repr() -> None:
    with lessor.embedded() as node:
        assert repr(node) == f"<Embedded {node.endpoints}>"


@pytest.mark.slow
def test_a_stopped_node_leaves_no_thread_and_no_open_file(nodes: ClusterFactory) -> None:
    cluster = nodes(1)
    cluster.start()
    lock_once(cluster.connect_to)
    cluster.stop()
    threads, files = threading.active_count(), open_files()
    for _ in range(3):
        cluster.start()
        lock_once(cluster.connect_to)
        cluster.stop()
    until(lambda: threading.active_count() <= threads, "the threads to end")
    until(lambda: open_files() <= files, "the files to be closed")


@pytest.mark.slow
def test_a_node_may_be_stopped_repeatedly_and_by_several_threads(nodes: ClusterFactory) -> None:
    node = nodes(1).start()
    stoppers = [threading.Thread(target=node.stop) for _ in range(4)]
    for stopper in stoppers:
        stopper.start()
    for stopper in stoppers:
        stopper.join()
    node.stop()
    assert node.wait(0) is None
    assert node.failure is None


@pytest.mark.slow
def test_a_lease_survives_a_restart_of_the_only_node(nodes: ClusterFactory) -> None:
    cluster = nodes(1)
    node = cluster.start()
    with lessor.connect(node.endpoints) as client:
        held = client.acquire("job", ttl=60, detached=True)
        cluster.stop()
        cluster.start()
        [view] = client.describe("job")
        assert view.token == held.token
        assert client.try_acquire("job", ttl=60) is None
        held.release()
        other = client.acquire("job", ttl=60)
        assert other.token > held.token


@pytest.mark.slow
def test_a_node_publishes_its_events_at_its_fifth_port(nodes: ClusterFactory) -> None:
    node = nodes(1).start()
    with make_context() as context:
        feed = FeedSubscriber(context, for_role(node.endpoints, Role.FEED), namespace="default", path=("job",))

        kinds: set[str] = set()

        def has_events() -> bool:
            lock_once(node.endpoints)  # the subscription may start after the first events
            event = feed.next(50)
            if event is not None:
                kinds.add(event.kind)
            return {"granted", "released"} <= kinds

        until(has_events, "the grant and release events")
        feed.close()


# --- startup errors --------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_second_node_on_the_same_directory_is_refused_and_the_first_continues(nodes: ClusterFactory) -> None:
    cluster = nodes(1)
    node = cluster.start()
    duplicate = NodeConfig(1, free_endpoints(1), cluster.data(1))
    with pytest.raises(ForeignDatabase, match=rf"node1 is in use by process {os.getpid()}"):
        Node(duplicate)
    wait_ports_released(duplicate.endpoints[1])
    lock_once(node.endpoints)


@pytest.mark.slow
@pytest.mark.parametrize("role", mostly_deep(mostly_slow(list(Role)[: limits.PORTS_PER_NODE]), keep=2))
def test_a_port_in_use_is_reported_and_nothing_stays_open(nodes: ClusterFactory, role: Role) -> None:
    cluster = nodes(1)
    port = node_ports(cluster.endpoints[1])[role]
    with socket.create_server((HOST, port)):
        with pytest.raises(
            AddressInUse,
            match=rf"cannot listen on tcp://{HOST}:{port} \({role.name.lower()}\): .*in use.* already running there\?",
        ):
            Node(cluster.config(1))
        until(
            lambda: [is_free(other) for other in node_ports(cluster.endpoints[1])].count(False) == 1,
            "the others to be free",
        )
    cluster.start()
    lock_once(cluster.connect_to)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "count", "cluster", "reason"),
    [(2, 3, "lessor", "node 1"), (1, 3, "other", "other"), (1, 5, "lessor", "nodes 1, 2, 3")],
    ids=["another number", "another cluster", "other members"],
)
def test_the_directory_of_another_node_is_refused(
    tmp_path: Path, node: int, count: int, cluster: str, reason: str
) -> None:
    Node(NodeConfig(1, free_endpoints(3), tmp_path)).stop()
    with pytest.raises(ForeignDatabase, match=reason):
        Node(NodeConfig(node, free_endpoints(count), tmp_path, cluster))
    Node(NodeConfig(1, free_endpoints(3), tmp_path)).stop()


def test_a_node_that_is_not_a_member_of_its_cluster_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BadRequest, match=r"node 4 is not in the cluster \[1, 2, 3\]"):
        Node(NodeConfig(4, free_endpoints(3), tmp_path / "data"))
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("name", ["", "x" * 65, "é" * 33])
def test_a_cluster_name_too_long_for_a_status_response_is_refused(tmp_path: Path, name: str) -> None:
    with pytest.raises(BadRequest, match=f"1 to 64 bytes in UTF-8, got {len(name.encode())}"):
        Node(NodeConfig(1, free_endpoints(1), tmp_path / "data", name))
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["journal.db", "leases.db"])
def test_a_damaged_database_is_reported_and_nothing_stays_running(nodes: ClusterFactory, name: str) -> None:
    cluster = nodes(1)
    cluster.start()
    lock_once(cluster.connect_to)
    cluster.stop()
    damaged = cluster.data(1) / name
    data = bytearray(damaged.read_bytes())
    data[len(data) // 2 :] = os.urandom(len(data) - len(data) // 2)
    damaged.write_bytes(data)
    threads = threading.active_count()
    with pytest.raises((Corrupt, ForeignDatabase), match=name):
        Node(cluster.config(1)).start()
    wait_ports_released(cluster.endpoints[1])
    until(lambda: threading.active_count() <= threads, "the threads to end")


@pytest.mark.deep
def test_node_refuses_to_run_with_assertions_disabled(tmp_path: Path) -> None:
    program = (
        "import sys; from pathlib import Path; from lessor.actors.node import Node, NodeConfig\n"
        "Node(NodeConfig(1, {1: 'tcp://127.0.0.1:7411'}, Path(sys.argv[1])))"
    )
    result = subprocess.run(
        [sys.executable, "-O", "-c", program, str(tmp_path / "data")], capture_output=True, text=True, check=False
    )
    assert result.returncode == 1
    assert "a node cannot run under `python -O`" in result.stderr
    assert not (tmp_path / "data").exists()


# --- failures --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_failing_role_stops_the_node_and_releases_its_directory(
    nodes: ClusterFactory, monkeypatch: pytest.MonkeyPatch
) -> None:  # P2
    cluster = nodes(1)
    failures: list[tuple[str, BaseException]] = []
    node = Node(cluster.config(1), on_fatal=lambda role, error: failures.append((role, error))).start()
    token = lock_once(node.endpoints)
    with monkeypatch.context() as broken, make_context() as context, RawClient(context, node.endpoints) as raw_client:
        break_commits(broken)
        raw_client.send(Request(0, 1, 1, Describe("default", ("job",))))
        failure = node.wait(60)
    assert failure is not None
    assert failure[0] == "acceptor"
    assert isinstance(failure[1], StorageFailed)
    assert failures == [failure]
    wait_ports_released(cluster.endpoints[1])
    cluster.start()
    assert lock_once(cluster.connect_to) > token


@pytest.mark.slow
def test_failing_node_retries_until_its_shutdown_thread_starts(
    nodes: ClusterFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = nodes(1)
    node = cluster.start()
    start, refused = threading.Thread.start, []

    def refuse_twice(thread: threading.Thread) -> None:
        if thread.name == "lessor-stop" and len(refused) < 2:
            refused.append(thread)
            refuse_thread()
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse_twice)
    node._supervisor.fail("learner", StorageFailed("the disk is gone"), starting=False)
    wait_ports_released(cluster.endpoints[1])
    assert len(refused) == 2


@pytest.mark.slow
def test_an_error_while_other_roles_start_is_the_one_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: Any) -> None:
        raise RuntimeError("out of time")

    monkeypatch.setattr(ExpiryTimerActor, "on_receive", broken)
    for attempt in range(5):
        endpoints = free_endpoints(3)
        node = Node(NodeConfig(1, endpoints, tmp_path / str(attempt)))
        try:
            node.start()
        except RuntimeError as error:
            assert str(error) == "out of time"  # noqa: PT017 - `start` or `wait` may raise it
        failure = node.wait(60)
        assert failure is not None
        assert failure[0] == "expiry timer"
        assert str(failure[1]) == "out of time"
        wait_ports_released(endpoints[1])


# --- three nodes -----------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_three_nodes_can_lose_any_one_of_them_without_losing_a_lease(nodes: ClusterFactory) -> None:
    cluster = nodes(3)
    cluster.start()
    tokens = [lock_once(cluster.connect_to)]
    with lessor.connect(cluster.connect_to) as client:
        held = client.acquire("kept", ttl=60)
        for _ in range(2):
            leader = cluster.leader()
            cluster.stop(leader)
            wait_ports_released(cluster.endpoints[leader])
            tokens.append(lock_once(cluster.connect_to))
            assert held.held
            assert [view.token for view in client.describe("kept")] == [held.token]
            cluster.start(leader)
        cluster.leader()
        assert held.release()
    assert tokens == sorted(set(tokens))
    until(lambda: settled_slot(cluster), "the nodes to converge")  # P1
    cluster.stop()
    wait_ports_released(*cluster.endpoints.values())


@pytest.mark.slow
def test_a_leader_that_is_stopped_hands_over_first(nodes: ClusterFactory) -> None:
    cluster = nodes(3)
    cluster.start()

    def current_leader() -> tuple[int, Any] | None:
        """Return the leader and its proposer, None if another node has been elected meanwhile."""
        leader = cluster.leader()
        proposers: list[Any] = []
        cluster.running[leader].request_report(Role.PROPOSER, proposers.append)
        until(lambda: proposers, "the proposer to respond")
        return (leader, proposers[0]) if proposers[0].core.stage is Stage.LEADER else None

    leader, proposer = until(current_leader, "a leader that still leads when its proposer responds")
    cluster.stop(leader)
    assert proposer.core.stage is Stage.FOLLOWER


@pytest.mark.slow
def test_tokens_keep_increasing_after_a_full_cluster_restart(nodes: ClusterFactory) -> None:  # P5
    cluster = nodes(3)
    cluster.start()
    before = lock_once(cluster.connect_to)
    cluster.stop()
    cluster.start()
    assert lock_once(cluster.connect_to) > before


@pytest.mark.slow
@pytest.mark.parametrize("victim", mostly_deep(["a follower", "the leader"]))
def test_a_node_that_lost_its_journal_cannot_vote_and_stops_with_the_reason(
    nodes: ClusterFactory, victim: str, caplog: pytest.LogCaptureFixture
) -> None:
    """P1: it has forgotten its promises, so a quorum that includes it could miss a chosen value."""
    cluster = nodes(3)
    cluster.start()
    token = lock_once(cluster.connect_to)
    leader = cluster.leader()
    survivor, follower = sorted(set(cluster.endpoints) - {leader})
    lost, absent = (follower, leader) if victim == "a follower" else (leader, follower)
    policy = cluster.running[survivor]._peer_state.policy
    until(lambda: policy.incarnation_of(lost), "the survivor to record the victim's incarnation")
    cluster.stop(follower, leader)  # in this order, so that no other leader is elected meanwhile
    shutil.rmtree(cluster.data(lost))
    caplog.set_level("INFO", "lessor.actors.proposer")
    caplog.clear()

    reason = cluster.startup_error(lost)
    assert f"different journal on record for node {lost} than the new one in {cluster.data(lost)}" in reason
    assert "using an empty directory: start it with --join" in reason
    wait_ports_released(cluster.endpoints[lost])
    with pytest.raises(ForeignDatabase, match=f"different journal on record for node {lost}"):
        cluster.start(lost)  # as a supervisor would

    assert not [line for line in caplog.messages if " leads under " in line], "its vote was counted"
    cluster.start(absent)
    assert lock_once(cluster.connect_to) > token


# --- embedded --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_an_embedded_service_removes_its_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with lessor.embedded() as node:
        assert lock_once(node.endpoints) == 1
        assert node.failure is None
        [directory] = tmp_path.iterdir()
        assert (directory / "journal.db").exists()
    assert list(tmp_path.iterdir()) == []
    node.stop()


def test_an_embedded_service_that_cannot_start_removes_its_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    port = free_port()
    with socket.create_server((HOST, port + 2)), pytest.raises(AddressInUse, match=f":{port + 2} "):
        lessor.embedded(port=port)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_an_embedded_service_tries_other_ports_if_its_free_ports_are_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    offers = [port, port, free_port()]
    monkeypatch.setattr("lessor.actors.embedded.reserve_base_port", lambda: nullcontext(offers.pop(0)))
    with socket.create_server((HOST, port + 4)), Embedded() as node:
        assert lock_once(node.endpoints) == 1
    assert offers == []


@pytest.mark.slow
def test_an_embedded_service_keeps_a_given_directory_and_its_tokens_grow(tmp_path: Path) -> None:  # P5
    port = free_port()
    tokens = []
    for _ in range(2):
        with lessor.embedded(tmp_path / "data", port) as node:
            assert node.endpoints == f"tcp://{HOST}:{port}"
            tokens.append(lock_once(node.endpoints))
    assert tokens == sorted(set(tokens))
    with pytest.raises(ForeignDatabase, match="node 1"):
        Node(NodeConfig(2, {2: f"tcp://{HOST}:{port}"}, tmp_path / "data"))


@pytest.mark.slow
def test_secure_embedded_service_accepts_only_its_key_across_restarts(tmp_path: Path) -> None:
    keys = []
    for _ in range(2):
        with lessor.embedded(tmp_path / "data", secure=True) as node:
            keys.append(Path(node.key).read_bytes())
            with lessor.connect(node.endpoints, key=node.key) as client, client.lock("x"):
                pass
            with (
                lessor.connect(node.endpoints, key="") as unauthorized,
                pytest.raises(lessor.KeyRefused, match="accepts only clients with a key"),
            ):
                unauthorized.try_acquire("x")
    assert keys[0] == keys[1]
    with lessor.embedded() as node:
        assert node.key == ""


@pytest.mark.slow
def test_two_embedded_services_can_run_at_the_same_time(tmp_path: Path) -> None:
    with lessor.embedded() as first, lessor.embedded() as second:
        assert first.endpoints != second.endpoints
        assert lock_once(first.endpoints) == lock_once(second.endpoints) == 1


@pytest.mark.slow
def test_large_lease_list_is_returned_in_full(nodes: ClusterFactory) -> None:  # P10: in pages that fit into a packet
    node = nodes(1).start()
    with lessor.connect(node.endpoints) as client:
        names = [f"job-{number}" for number in range(40)]
        for name in names:
            client.acquire(name, ttl=60, data=bytes(limits.DATA_BYTES_MAX))
        assert [view.name for view in client.leases()] == names
