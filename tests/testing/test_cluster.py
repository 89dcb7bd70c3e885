"""The faults of the test kit, as a client sees them. A cluster leaves no thread, file or process behind."""

import operator
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.acceptor import AcceptorActor
from lessor.actors.learner import LearnerActor
from lessor.client.ops.status import query_status
from lessor.core.effects import Effects
from lessor.core.endpoints import parse
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.wire.messages import Accept
from lessor.testing import Cluster, ClusterFailed
from lessor.testing.nodes import ProcessNode, ThreadNode
from lessor.transport.ports import reserve_base_port

from ..support.isolation import release_ports_at_once
from ..support.processes import has_process_exited, process_state
from ..support.waiting import until


@pytest.fixture
def three() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def alone() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def refuses(cluster: Cluster, node: int) -> bool:
    with socket.socket() as caller:
        return caller.connect_ex(parse(cluster.endpoint_of(node))) != 0


# --- kill ------------------------------------------------------------------------------------------------------------


def test_a_lease_keeps_its_token_when_the_leader_is_killed(three: Cluster) -> None:  # P4, P5
    client = three.client()
    lease = client.acquire("job", ttl=30)
    killed = three.kill_leader()
    assert three.running == sorted({1, 2, 3} - {killed})
    assert refuses(three, killed)
    assert three.wait_for_leader() != killed
    assert [view.token for view in client.describe("job")] == [lease.token]
    lease.renew()
    assert client.acquire("other").token > lease.token
    endpoints = three.endpoints
    three.restart(killed)
    assert three.endpoints == endpoints
    assert not refuses(three, killed)
    three.kill(({1, 2, 3} - {killed}).pop())
    lease.renew()  # needs the restarted node


@pytest.mark.deep
def test_nothing_is_granted_without_a_majority(three: Cluster) -> None:
    client = three.client(session_timeout=60)
    lease = client.acquire("job", ttl=None)
    three.kill(1)
    three.kill(2)
    assert three.leader == 0
    with three.client(request_timeout=0.3) as short_timeout, pytest.raises(lessor.Unavailable):
        short_timeout.try_acquire("other")
    three.restart(2)
    three.wait_for_leader()
    assert lease.held
    assert client.try_acquire("other") is not None


@pytest.mark.slow
def test_only_a_restart_in_order_lets_the_node_finish(alone: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    finished: list[LearnerActor] = []
    monkeypatch.setattr(LearnerActor, "finish", lambda shell: finished.append(shell))  # noqa: PLW0108 - to be bound
    lease = alone.client().acquire("job", ttl=30)
    alone.kill(1)
    assert finished == []
    alone.restart(1)
    alone.wait_for_leader()
    lease.renew()  # the committed lease still exists
    alone.restart(1)
    assert len(finished) == 1
    lease.renew()


@pytest.mark.deep
def test_a_node_killed_during_a_step_writes_and_sends_nothing(alone: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    [node] = alone._launcher.handles.values()
    assert isinstance(node, ThreadNode)
    state, step = node._node.state, Acceptor.step
    written: list[Any] = []
    commit = AcceptorActor.commit
    killed = threading.Event()

    def step_and_die(core: Acceptor, message: Any) -> Effects:
        if isinstance(message, Accept):
            state.kill()
            killed.set()
        return step(core, message)

    def record_commit(shell: AcceptorActor, writes: Any) -> None:
        if killed.is_set():
            written.append(writes)
        commit(shell, writes)

    monkeypatch.setattr(Acceptor, "step", step_and_die)
    monkeypatch.setattr(AcceptorActor, "commit", record_commit)
    client = alone.client(request_timeout=0.3)

    def send_request() -> bool:
        with pytest.raises(lessor.Unavailable):
            client.try_acquire("job")
        return killed.is_set()

    until(send_request, "the node to be killed by a request")
    assert written == []


# --- partition -------------------------------------------------------------------------------------------------------


def cut_off_leader(cluster: Cluster) -> int:
    """Cut a leader off from its peers, and return it. Try again if another node was elected meanwhile."""
    while True:
        leader = cluster.wait_for_leader()
        cluster.partition(leader, clients=False)
        if any(response.node == leader and response.role == "leader" for response in cluster.status().responses):
            return leader
        cluster.heal()


@pytest.mark.deep
def test_a_leader_without_its_peers_grants_nothing(three: Cluster) -> None:  # P3
    client = three.client()
    lease = client.acquire("job", ttl=30)
    old = cut_off_leader(three)
    with lessor.connect(three.endpoint_of(old), request_timeout=0.3) as direct, pytest.raises(lessor.Unavailable):
        direct.try_acquire("other")
    assert three.wait_for_leader() != old
    other = client.acquire("other", ttl=30)
    assert other.token > lease.token
    lease.renew()
    three.heal()
    until(lambda: _takes_part(three, old), "the old leader to follow, or to lead again")
    three.kill(({1, 2, 3} - {old, three.wait_for_leader()}).pop())
    lease.renew()  # needs the old leader
    assert client.describe("other")[0].token == other.token


@pytest.mark.deep
def test_a_client_without_the_cluster_loses_its_lease_in_time(three: Cluster) -> None:  # P8
    lease = three.client(request_timeout=0.2).acquire("job", ttl=2)
    three.partition(*three.nodes, peers=False)
    held = lease.held
    with pytest.raises((lessor.Unavailable, lessor.LeaseLost)):
        lease.renew()
    until(lambda: not lease.held, "the loss of the lease")
    # Usually it expired because it could not be renewed. On a stalled machine the service may have reported the loss
    # before the partition.
    assert lease.lost_reason.startswith("it expired ") or not held
    assert three.wait_for_leader()
    three.heal()
    assert three.client().acquire("job", timeout=60).token > lease.token


@pytest.mark.deep
@pytest.mark.parametrize("hears", [True, False], ids=["it hears", "it is heard"])
def test_a_leader_that_is_cut_off_in_one_direction_is_replaced(three: Cluster, *, hears: bool) -> None:
    leader = three.wait_for_leader()
    other = leader % 3 + 1
    three.partition(leader, hears=hears, heard=not hears)
    assert three._network.is_reachable(other, leader) is hears
    assert three._network.is_reachable(leader, other) is not hears
    assert three.wait_for_leader() != leader
    three.heal()
    # A node that was only heard may be elected again: the votes that it asked for reach it now.
    until(lambda: _takes_part(three, leader), "the old leader to follow, or to lead again")


@pytest.mark.slow
def test_partitions_from_peers_and_clients_add_up() -> None:
    with Cluster(2) as two:

        def cut() -> set[tuple[int, int]]:
            return {(a, b) for a in range(3) for b in range(3) if not two._network.is_reachable(a, b)}

        from_peer, from_clients = {(1, 2), (2, 1)}, {(1, 0), (0, 1)}
        two.partition(1, clients=False)
        assert cut() == from_peer
        two.heal()
        two.partition(1, peers=False)
        assert cut() == from_clients
        two.partition(1, clients=False)
        assert cut() == from_peer | from_clients
        two.heal()
        assert cut() == set()
        two.partition(1)
        assert cut() == from_peer | from_clients


@pytest.mark.slow
def test_a_majority_that_is_cut_off_together_elects_a_leader(three: Cluster) -> None:
    three.partition(1, 2)
    assert three.wait_for_leader() in {1, 2}


# --- pause -----------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_pausing_the_leader_loses_no_lease(three: Cluster) -> None:  # P4
    client = three.client()
    lease = client.acquire("job", ttl=30)
    paused = three.wait_for_leader()
    three.pause(paused)
    assert three.wait_for_leader() != paused
    lease.renew()
    three.resume(paused)
    until(lambda: _takes_part(three, paused), "the paused node to follow, or to lead again")
    assert lease.held
    assert [view.token for view in client.describe("job")] == [lease.token]


@pytest.mark.deep
def test_pausing_the_whole_cluster_does_not_shorten_leases(alone: Cluster) -> None:  # P4: its clock is paused
    client, short_timeout = alone.client(), alone.client(request_timeout=2)
    lease = client.acquire("job", ttl=60)
    started = time.monotonic()
    before = client.describe("job")[0].expires_in
    alone.pause(1)
    paused = time.monotonic()
    with pytest.raises(lessor.Unavailable):
        short_timeout.describe("job")
    resumed = time.monotonic()
    alone.resume(1)
    after = client.describe("job")[0].expires_in
    awake = time.monotonic() - resumed + paused - started
    assert after > before - awake - 1.5, "the two seconds of the pause were counted"
    assert lease.held


def test_a_paused_node_writes_nothing(alone: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    client = alone.client(request_timeout=0.3)
    client.acquire("job")
    alone.pause(1)
    written: list[Any] = []
    commit = AcceptorActor.commit

    def record_commit(shell: AcceptorActor, writes: Any) -> None:
        # A commit that was under way at the pause does not count.
        written.extend(write for write in writes if "other" in repr(write))
        commit(shell, writes)

    monkeypatch.setattr(AcceptorActor, "commit", record_commit)
    with pytest.raises(lessor.Unavailable):
        client.acquire("other", timeout=0.3)
    assert written == []
    alone.resume(1)
    until(lambda: written, "the held back request to arrive")


# --- expire ----------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_expiring_a_session_passes_its_leases_on(three: Cluster) -> None:
    client, next_one = three.client(), three.client()
    leases = [client.acquire("job", ttl=None), client.acquire("other", ttl=30), client.acquire("third", ttl=30)]
    granted: list[lessor.Lease] = []
    waiting = threading.Thread(target=lambda: granted.append(next_one.acquire("job", ttl=30)))
    waiting.start()
    until(lambda: len(client.describe("job")) == 2, "the other client to wait")
    session = client.describe("job")[0].session
    assert three.expire(leases[0]) == session
    waiting.join()
    assert granted[0].token > leases[2].token
    until(lambda: not any(lease.held for lease in leases), "the loss of all leases")
    assert {lease.lost_reason for lease in leases} == {"the service reports that it is no longer held"}
    assert granted[0].held
    assert [view.name for view in client.leases()] == ["job"]
    again = client.acquire("other", timeout=60)  # the client continues with a new session
    assert client.describe("other")[0].session not in {0, session}
    assert three.expire(client.describe("other")[0]) != session
    until(lambda: not again.held, "the loss of the lease")


def test_a_lease_without_a_session_cannot_be_expired(alone: Cluster) -> None:
    client = alone.client()
    lease = client.acquire("job", ttl=30, detached=True)
    with pytest.raises(ValueError, match="has no session"):
        alone.expire(lease)
    [view] = client.describe("job")
    assert alone.expire(view.session) == view.session
    assert client.describe("job")[0].token == lease.token, "it ended with the session"
    lease.renew()
    gone = client.acquire("gone", ttl=30)
    gone.release()
    with pytest.raises(ValueError, match="has no session"):
        alone.expire(gone)


# --- errors ----------------------------------------------------------------------------------------------------------


def test_impossible_faults_are_refused(alone: Cluster) -> None:
    refused: list[tuple[Callable[[], object], str]] = [
        (lambda: alone.kill(2), r"node must be one of \[1\], got 2"),
        (lambda: alone.restart(0), "got 0"),
        (alone.partition, "would not block any traffic"),
        (lambda: alone.partition(1, hears=True, heard=True), "would not block any traffic"),
        (lambda: alone.partition(1, peers=False, clients=False), "would not block any traffic"),
        (lambda: alone.partition(2), "got 2"),
        (lambda: Cluster(0), "nodes must be between 1 and 9, got 0"),
        (lambda: Cluster(10), "nodes must be between 1 and 9, got 10"),
    ]
    for what, why in refused:
        with pytest.raises((ValueError, lessor.BadRequest), match=why):
            what()
    alone.kill(1)
    for fault in (alone.kill, alone.pause, alone.resume):
        with pytest.raises(ValueError, match="node 1 is not running"):
            fault(1)
    with pytest.raises(ClusterFailed, match=r"0.1 s waiting for a leader"):
        alone.wait_for_leader(0.1)


@pytest.mark.deep
def test_a_node_that_ends_by_itself_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_shell: AcceptorActor, _writes: Any) -> None:
        raise OSError("the disk is gone")

    def body() -> None:
        with Cluster(1) as cluster:
            client = cluster.client(request_timeout=0.2)
            monkeypatch.setattr(AcceptorActor, "commit", broken)

            def query() -> bool:
                with pytest.raises(lessor.Unavailable):
                    client.try_acquire("job")
                return False

            with pytest.raises(ClusterFailed, match=f"{message}.* .while waiting for its end"):
                cluster._launcher.wait_until(query, "its end", 60)
            client.close()

    message = "node 1 died: its acceptor failed: the disk is gone"
    with pytest.raises(ClusterFailed, match=f"^{message}"):
        body()


@pytest.mark.deep
@pytest.mark.usefixtures("nothing_left")
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.deep)])
def test_a_secure_cluster_accepts_only_its_key_and_has_the_same_faults(*, processes: bool) -> None:
    with Cluster(3 if not processes else 1, processes=processes, secure=True) as cluster:
        client = cluster.client()
        lease = client.acquire("job", ttl=60)
        (keyless,) = query_status([cluster.endpoint_of(1)], 60, key="").nodes
        assert "accepts only clients with a key" in keyless.error
        cluster.restart(cluster.kill_leader())
        cluster.wait_for_leader()
        lease.renew()
        cluster.expire(lease)
        assert lease.lost.wait(60)


# --- processes -------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("nothing_left")
@pytest.mark.deep
def test_a_node_in_a_process_gets_real_signals() -> None:
    with Cluster(1, processes=True) as cluster:
        client = cluster.client(request_timeout=120, session_timeout=600)
        lease = client.acquire("job", ttl=600)  # outlasts two restarts on a slow machine
        process = process_of(cluster, 1)
        cluster.kill(1)
        assert process.returncode == -signal.SIGKILL
        cluster.restart(1)
        process = process_of(cluster, 1)
        cluster.pause(1)
        cluster.pause(1)  # must not wait for a second stop
        assert process_state(process.pid) == "T"
        cluster.resume(1)
        lease.renew()
        cluster.restart(1)
        assert process.returncode == 0, "stopped in order"
        lease.renew()
        client.close()
        process_of(cluster, 1).send_signal(signal.SIGABRT)
        with pytest.raises(ClusterFailed, match=r"node 1 .* code -6"):
            cluster._launcher.wait_until(lambda: False, "its end", 60)
        cluster.kill(1)  # so that it is not reported again


def process_of(cluster: Cluster, node: int) -> "subprocess.Popen[bytes]":
    member = cluster._launcher.handles[node]
    assert isinstance(member, ProcessNode)
    return member.process


# --- clean-up --------------------------------------------------------------------------------------------------------


def _follows(cluster: Cluster, node: int) -> bool:
    leader = cluster.leader
    return any(response.node == node and response.leader == leader != node for response in cluster.status().responses)


def _takes_part(cluster: Cluster, node: int) -> bool:
    """Return whether a node follows the leader or leads itself: an old leader can be elected again."""
    return _follows(cluster, node) or cluster.leader == node


def _left() -> tuple[int, int]:
    """Return the number of threads and of open files."""
    return threading.active_count(), len(list(Path("/dev/fd").iterdir()))


@pytest.fixture
def nothing_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    release_ports_at_once(monkeypatch)
    with Cluster(1):
        pass  # creates everything that a process creates only once
    before = _left()
    yield
    until(lambda: all(map(operator.le, _left(), before, strict=True)), "the threads and files to be gone")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.usefixtures("nothing_left")
def test_a_failing_test_leaves_no_thread_file_or_directory() -> None:
    def body() -> None:
        with Cluster(3) as cluster:
            cluster.client().acquire("job")
            cluster.kill(1)
            cluster.pause(2)
            cluster.partition(3)
            cluster.client()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        body()


@pytest.mark.deep
@pytest.mark.usefixtures("nothing_left")
@pytest.mark.parametrize("processes", [False, True])
def test_a_node_whose_port_was_taken_moves_to_another(monkeypatch: pytest.MonkeyPatch, *, processes: bool) -> None:
    with reserve_base_port() as taken, socket.create_server(("127.0.0.1", taken)):
        ports = [taken]
        monkeypatch.setattr(
            "lessor.testing.cluster.reserve_base_port",
            lambda _: nullcontext(ports.pop()) if ports else reserve_base_port(),
        )
        with Cluster(1, processes=processes) as cluster:
            assert (ports, cluster.wait_for_leader()) == ([], 1)


@pytest.mark.slow
@pytest.mark.usefixtures("nothing_left")
def test_a_cluster_that_cannot_start_leaves_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    start = ThreadNode.start

    def broken(node: ThreadNode) -> None:
        if node._node.config.node == 3:
            raise OSError("no more files")
        start(node)

    monkeypatch.setattr(ThreadNode, "start", broken)
    with pytest.raises(OSError, match="no more files"):
        Cluster(3)


@pytest.mark.deep
def test_node_processes_end_with_the_process_that_started_them() -> None:
    program = (
        "import os; from lessor.testing import Cluster; cluster = Cluster(2, processes=True); cluster.pause(1)\n"
        "launcher = cluster._launcher\n"
        "print(*[node.process.pid for node in launcher.handles.values()], launcher.directory, flush=True)\n"
        "os.kill(os.getpid(), 9)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    *pids, directory = done.stdout.split()
    assert len(pids) == 2, done.stderr
    shutil.rmtree(directory)  # the killed process could not do it
    until(lambda: all(has_process_exited(int(pid)) for pid in pids), "the processes to end")
