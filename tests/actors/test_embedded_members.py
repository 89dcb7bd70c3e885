"""Embedded nodes as members of a cluster: arguments, readiness, failures and operator commands."""

import asyncio
import gc
import logging
import os
import queue
import resource
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.actors import node as node_module
from lessor.actors.acceptor import AcceptorActor
from lessor.actors.arguments import reword, validate_members
from lessor.actors.learner import LearnerActor
from lessor.actors.monitoring import watchdog
from lessor.core.effects import Role
from lessor.core.endpoints import parse
from lessor.core.paxos.proposer import Proposer
from lessor.core.wire.messages import HandOver
from lessor.store import StoreConfig
from lessor.transport.security.keys import make_keys

from ..cli.commands import UNKNOWN_HOST, finish, lessor_process, run_main
from ..storage.stores import MemoryStore
from ..support import postgres
from ..support.elections import leading_ballot
from ..support.http_client import get
from ..support.nodes import break_commits, lock_once, wait_ports_released
from ..support.platforms import needs_linux
from ..support.sockets import HOST, fetch_status, free_endpoints, is_free
from ..support.tiers import mostly_slow
from ..support.waiting import until

ONE = "1=tcp://127.0.0.1:7411"
THREE = f"{ONE},2=tcp://127.0.0.1:7421,3=tcp://127.0.0.1:7431"
SOON_S = 60


class Members:
    """Starts the embedded members of a three-node cluster, and collects their failures."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self.root, self.stack = root, stack
        self.cluster = free_endpoints(3)
        self.failures: queue.Queue[tuple[str, BaseException]] = queue.Queue()

    @property
    def endpoints(self) -> str:
        return ",".join(self.cluster.values())

    def start(self, node: int, **options: Any) -> lessor.Embedded:
        defaults = {"data": self.root / str(node), "cluster": self.cluster, "on_failure": self.report}
        return self.stack.enter_context(lessor.embedded(node_id=node, **defaults | options))

    def start_all(self, **options: Any) -> dict[int, lessor.Embedded]:
        nodes = {node: self.start(node, **options) for node in self.cluster}
        for node in nodes.values():
            node.wait_ready(SOON_S)
        return nodes

    def start_alone(self, **options: Any) -> lessor.Embedded:
        return self.start(1, cluster={1: self.cluster[1]}, **options)

    def report(self, role: str, error: BaseException) -> None:
        self.failures.put((role, error))


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    with ExitStack() as stack:
        yield Members(tmp_path, stack)


def trigger_commit(node: lessor.Embedded) -> None:
    with suppress(lessor.Unavailable), lessor.connect(node.endpoints, request_timeout=0.2) as client:
        client.describe("job")


# --- arguments -------------------------------------------------------------------------------------------------------


async def coroutine_callback(role: str, error: BaseException) -> None: ...


@pytest.mark.parametrize(
    ("arguments", "message"),
    mostly_slow(
        [
            ({"data": None, "node_id": 1, "cluster": THREE}, "would forget its promises"),
            ({"data": None, "node_id": 1, "cluster": ONE, "join": True}, "would forget its promises"),
            ({"data": None, "store": "postgresql:///lessor"}, "store requires data"),
            ({"data": ""}, "data directory must be a path"),
            ({"keys": ""}, "key directory must be a path"),
            ({"cluster": THREE}, r"node_id must be .* \[1, 2, 3\], got None"),
            ({"cluster": THREE, "node_id": 4}, "node_id must be .* got 4"),
            ({"cluster": THREE, "node_id": "2"}, "node_id must be an int .* got '2'"),
            ({"cluster": THREE, "node_id": True}, "node_id must be an int"),
            ({"cluster": "", "node_id": 1}, "cluster is invalid: a member must look like"),
            ({"cluster": {}, "node_id": 1}, "cluster is invalid"),
            ({"cluster": f"{ONE},2=tcp://127.0.0.1:7412", "node_id": 1}, "nodes 1 and 2 overlap"),
            ({"cluster": [ONE], "node_id": 1}, "cluster must be a dict or a string"),
            ({"cluster": ONE, "node_id": 1, "port": 7411}, "port cannot be combined with cluster"),
            ({"cluster": ONE, "node_id": 1, "bind": "127.0.0.1:7411"}, "bind must be a host name or an IP address"),
            ({"cluster": ONE, "node_id": 1, "join": "false"}, "join must be a bool"),
            ({"cluster": THREE, "node_id": 1, "secure": True}, "generates keys for a single node"),
            ({"keys": "keys", "secure": True}, "generates keys for a single node"),
            ({"node_id": 2}, "node_id requires cluster"),
            ({"bind": "127.0.0.1"}, "bind requires cluster"),
            ({"join": True}, "join requires cluster"),
            ({"cluster_name": ""}, "cluster name must be 1 to 64 bytes"),
            ({"http_port": 65_536}, "http_port must be an int between 0 and 65535"),
            ({"store": "postgresql://user:se@cret@host/database"}, "store must look like postgresql://"),
            ({"store": "no_such_module:Store"}, "cannot load the store no_such_module:Store"),
            ({"store": MemoryStore()}, "store must be a string, or a class or function"),
            ({"on_failure": "exit"}, r"takes \(role, error\)"),
            ({"on_failure": lambda error: None}, r"takes \(role, error\)"),
            ({"on_failure": coroutine_callback}, "cannot be a coroutine function"),
        ]
    ),
)
def test_invalid_arguments_are_refused_before_anything_is_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: dict[str, Any], message: str
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(lessor.BadRequest, match=message) as raised:
        lessor.embedded(**{"data": tmp_path / "data"} | arguments)
    assert "cret" not in str(raised.value)
    assert list(tmp_path.iterdir()) == []


def test_startup_errors_name_arguments_rather_than_flags(members: Members) -> None:
    node = members.start(1, http_port=0)
    with pytest.raises(lessor.DirectoryInUse, match=rf"process {os.getpid()};.* its own data=\. Under a server"):
        members.start(1)
    with pytest.raises(lessor.AddressInUse, match="choose another http_port= or http_host="):
        members.start(2, http_port=int(node.http_url.rpartition(":")[2]))
    with pytest.raises(lessor.AddressInUse, match="cannot be resolved; set bind= to"):
        members.start(2, bind=UNKNOWN_HOST)
    members.start(2).stop()  # a failed first start does not tie the directory to a cluster
    with pytest.raises(lessor.ForeignDatabase, match="point data= at another directory"):
        members.start(2, cluster_name="other")
    assert members.start(2).running, "the failed attempts have released the directory and the ports"
    assert members.failures.empty()


def test_rewording_leaves_paths_and_commands_alone() -> None:
    error = lessor.BadRequest("/srv/my--data, /srv/a --data/b: set --cluster-name, or run `lessor backup --store URL`")
    reword(error)
    assert str(error) == "/srv/my--data, /srv/a --data/b: set cluster_name=, or run `lessor backup --store URL`"


@pytest.mark.slow
def test_options_reach_the_node(members: Members) -> None:
    node = members.start_alone(cluster_name="shop", strict_namespaces=True, bind=HOST, http_port=0)
    node.wait_ready(timedelta(seconds=SOON_S))
    assert fetch_status(node.endpoints).cluster == "shop"
    with lessor.connect(node.endpoints, "x") as client, pytest.raises(lessor.NoSuchNamespace):
        client.acquire("x")
    until(lambda: get(f"{node.http_url}/readyz")[0] == 200, "/readyz to succeed")
    assert b"lessor_" in get(f"{node.http_url}/metrics")[1]
    node.stop()
    assert is_free(int(node.http_url.rpartition(":")[2]))


@pytest.mark.slow
def test_members_with_keys_accept_only_known_clients(members: Members, tmp_path: Path) -> None:
    key = make_keys(tmp_path / "keys", members.cluster)
    endpoints = members.start_all(keys=tmp_path / "keys")[1].endpoints
    with lessor.connect(endpoints, key=str(key)) as client:
        assert client.acquire("x").held
    with lessor.connect(endpoints, key="") as unauthorized, pytest.raises(lessor.KeyRefused):
        unauthorized.try_acquire("x")


@pytest.mark.slow
@pytest.mark.parametrize("by_name", [False, True], ids=["factory", "name"])
def test_store_accepts_a_key_value_store(members: Members, monkeypatch: pytest.MonkeyPatch, *, by_name: bool) -> None:
    memory = MemoryStore()
    monkeypatch.setitem(sys.modules, "shop_stores", SimpleNamespace(open_store=memory.open))
    store = "shop_stores:open_store?size=4" if by_name else memory.open
    with members.start_alone(store=store) as node:
        token = lock_once(node.endpoints)
    assert memory.config == StoreConfig(members.root / "1" / "store", {"size": "4"} if by_name else {})
    assert memory.open_count == 0
    assert not (members.root / "1" / "journal.db").exists()
    with pytest.raises(lessor.ForeignDatabase, match="pass that store in store="):
        members.start_alone()
    assert lock_once(members.start_alone(store=store).endpoints) > token


@pytest.mark.slow
def test_every_spelling_of_an_endpoint_names_the_same_member(members: Members) -> None:
    address, tokens = members.cluster[1].removeprefix("tcp://"), []
    for cluster in (f"1=tcp://{address}", f" 1=TCP://{address}/ ", {1: address}):
        with members.start(1, cluster=cluster) as node:
            assert node.endpoints == members.cluster[1]
            node.wait_ready(SOON_S)
            tokens.append(lock_once(node.endpoints))
            assert "address_mismatch" not in [condition.name for condition in node.conditions]
    assert tokens == [1, 2, 3]
    assert validate_members({1: "h1", 2: "[::1]"}, 1) == {1: "tcp://h1:7411", 2: "tcp://[::1]:7411"}


@pytest.mark.deep
def test_store_accepts_a_postgresql_url(members: Members, postgres_host: str) -> None:
    psycopg = pytest.importorskip("psycopg")
    with psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
        connection.execute("DROP SCHEMA IF EXISTS lessor_journal, lessor_leases CASCADE")
    url = f"postgresql://{postgres.USER}@/{postgres.DATABASE}?host={postgres_host}"
    with members.start_alone(store=url) as node:
        token = lock_once(node.endpoints)
    assert not (members.root / "1" / "journal.db").exists()
    with pytest.raises(lessor.ForeignDatabase, match="store="):
        members.start_alone()
    assert lock_once(members.start_alone(store=url).endpoints) > token


@pytest.mark.slow
@needs_linux("abstract sockets")
def test_the_node_changes_no_process_setting_besides_the_switch_interval(
    members: Members, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    gc.unfreeze()  # otherwise the freeze count would fall whenever a frozen object is freed
    request.addfinalizer(gc.freeze)

    def read_settings() -> list[object]:
        handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)]
        interpreter = [gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()]
        return [handlers, interpreter, resource.getrlimit(resource.RLIMIT_NOFILE), logging.getLogger().handlers[:]]

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0lessor-test-{os.getpid()}")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@lessor-test-{os.getpid()}")
        before = read_settings()
        members.start_alone().wait_ready(SOON_S)
        assert read_settings() == before
        with pytest.raises(BlockingIOError):
            systemd.recv(1024, socket.MSG_DONTWAIT)


# --- readiness and stopping ------------------------------------------------------------------------------------------


def test_a_member_starts_alone_and_is_ready_once_there_is_a_quorum(members: Members) -> None:
    second = members.start(2)
    assert second.endpoints.split(",") == [members.cluster[node] for node in (2, 1, 3)]
    until(lambda: "no_majority" in [condition.name for condition in second.conditions], "the diagnosis")
    assert (second.running, second.ready) == (True, False)
    with pytest.raises(lessor.NodeNotReady, match=r"not ready after 0\.05 s: no leader is known: 1 of 3 nodes"):
        second.wait_ready(0.05)
    with pytest.raises(lessor.BadRequest, match="timeout must be"):
        second.wait_ready(float("nan"))

    async def start_another() -> None:
        waiter = asyncio.create_task(second.wait_ready_async(SOON_S))
        await asyncio.sleep(0)
        assert not waiter.done()
        async with members.start(1) as first:
            await waiter
            assert await asyncio.to_thread(lock_once, second.endpoints) == 1
        assert not first.running

    asyncio.run(start_another())
    second.stop()
    assert not second.ready
    with pytest.raises(lessor.NodeNotReady, match="node 2 was stopped"):
        second.wait_ready()
    assert members.failures.empty()


@pytest.mark.slow
def test_stopping_the_leader_hands_over(members: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, step, handovers = members.start_all(), Proposer.step, []

    def record(proposer: Proposer, message: Any) -> Any:
        effects = step(proposer, message)
        if isinstance(message, HandOver):
            handovers.append(proposer.stage.value)
        return effects

    monkeypatch.setattr(Proposer, "step", record)
    nodes[leading_ballot(members.cluster.values()).node].stop()
    assert handovers[0] != "leader"
    assert lock_once(members.endpoints) == 1


# --- failures --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_callback_runs_after_the_node_has_stopped_and_may_restart_it(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    restarted: queue.Queue[lessor.Embedded] = queue.Queue()

    def restart(role: str, error: BaseException) -> None:
        members.report(role, error)
        node.stop()
        monkeypatch.undo()
        restarted.put(members.start_alone(http_port=http_port))

    node = members.start_alone(http_port=0, on_failure=restart)
    http_port, token = int(node.http_url.rpartition(":")[2]), lock_once(node.endpoints)
    break_commits(monkeypatch)
    trigger_commit(node)
    role, error = members.failures.get(timeout=SOON_S)
    assert (role, type(error)) == ("acceptor", lessor.StorageFailed)
    assert (node.failure, node.running, node.ready) == ((role, error), False, False)
    with pytest.raises(lessor.NodeNotReady, match=r"acceptor .* the disk is gone") as raised:
        node.wait_ready()
    assert raised.value.__cause__ is error
    assert lock_once(restarted.get(timeout=SOON_S).endpoints) > token
    assert members.failures.empty()


@pytest.mark.slow
@pytest.mark.parametrize("error", [RuntimeError("a bug"), MemoryError(), SystemExit(1)], ids=repr)
def test_no_thread_or_port_outlives_a_failure_even_if_the_callback_raises(
    members: Members, caplog: pytest.LogCaptureFixture, error: BaseException
) -> None:
    def fail(*_: object) -> None:
        raise error

    before = set(threading.enumerate())
    node = members.start(1, http_port=0, on_failure=lambda *_: 1 / 0)
    node._node.request_report(Role.LEARNER, fail)
    until(lambda: set(threading.enumerate()) <= before, "the node's threads to end")
    assert node.failure is not None
    assert node.failure[0] == "learner"
    assert "the on_failure callback of node 1 raised an exception" in caplog.messages
    wait_ports_released(members.cluster[1])


@pytest.mark.slow
def test_a_member_that_lost_its_directory_fails_while_the_others_carry_on(members: Members) -> None:  # P1
    nodes = members.start_all()
    token = lock_once(members.endpoints)
    until(lambda: all(node._node._peer_state.policy.incarnation_of(3) for node in nodes.values()), "node 3 is known")
    nodes[3].stop()
    shutil.rmtree(members.root / "3")
    with pytest.raises(lessor.ForeignDatabase, match=r"join=True.*`lessor member replace 3`"):  # noqa: PT012 - a peer may object during startup or afterwards
        members.start(3)
        raise members.failures.get(timeout=SOON_S)[1]
    assert lock_once(members.endpoints) > token


@pytest.fixture
def unblock(members: Members, monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """An event for a hung role to wait on. The node does not wait long for that role when it stops."""
    monkeypatch.setattr(node_module, "STOP_TIMEOUT_S", 0.2)
    monkeypatch.setattr(watchdog, "CHECK_INTERVAL_S", 0.01)
    event = threading.Event()
    yield event
    event.set()


def try_start(members: Members) -> lessor.Embedded | None:
    with suppress(lessor.DirectoryInUse):
        return members.start_alone()
    return None


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.ACCEPTOR, Role.LEARNER], ids=lambda role: role.name)
def test_a_hung_node_is_cut_off_and_keeps_its_directory_until_the_role_returns(
    members: Members, unblock: threading.Event, monkeypatch: pytest.MonkeyPatch, role: Role
) -> None:  # P1: the hung role may still write
    monkeypatch.setattr(watchdog, "EXIT_TIMEOUT_S", 10**9)
    node = members.start_alone()
    token, base, hung = lock_once(node.endpoints), parse(node.endpoints)[1], threading.Event()
    node._node.request_report(role, lambda _: (hung.set(), unblock.wait()))
    assert hung.wait(SOON_S)
    monkeypatch.setattr(watchdog, "EXIT_TIMEOUT_S", 20)
    _, error = members.failures.get(timeout=SOON_S)
    assert isinstance(error, lessor.NodeHung)
    for port in range(base, base + 5):
        with pytest.raises((ConnectionRefusedError, TimeoutError)):
            socket.create_connection((HOST, port), 0.1)
    assert try_start(members) is None
    monkeypatch.undo()
    unblock.set()
    assert lock_once(until(lambda: try_start(members), "the directory to be released").endpoints) > token
    assert members.failures.empty()


@pytest.mark.parametrize("shell", [LearnerActor, AcceptorActor])
def test_a_hang_during_startup_is_raised(
    members: Members, unblock: threading.Event, monkeypatch: pytest.MonkeyPatch, shell: Any
) -> None:
    set_up = shell.set_up

    def hang(role: Any) -> Any:
        monkeypatch.setattr(watchdog, "STARTUP_TIMEOUT_S", 0)
        unblock.wait()
        return set_up(role)

    monkeypatch.setattr(shell, "set_up", hang)
    with pytest.raises(lessor.NodeHung, match="storage did not open"):
        members.start_alone()
    monkeypatch.undo()
    unblock.set()
    assert lock_once(until(lambda: try_start(members), "the directory to be released").endpoints) == 1
    assert members.failures.empty()


# --- operating -------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_operator_commands_on_a_mixed_cluster(members: Members, capfd: pytest.CaptureFixture[str]) -> None:
    def run(*arguments: str) -> Any:
        """Run a command until it succeeds, since a stalled machine can cause an election at any time."""
        results = []

        def attempt() -> bool:
            results.append(run_main(capfd, *arguments, "--endpoints", members.endpoints, "--json"))
            return results[-1].code == 0

        try:
            until(attempt, f"lessor {' '.join(arguments)}")
        except AssertionError:
            raise AssertionError(results[-1]) from None
        return results[-1].json

    first, second = members.start(1, join=True), members.start(2, join=True)
    spec = ",".join(f"{node}={endpoint}" for node, endpoint in members.cluster.items())
    options = ["--node-id", "3", "--cluster", spec, "--data", str(members.root / "3"), "--join"]
    standalone = lessor_process("serve", *options, stderr=subprocess.DEVNULL)
    members.stack.callback(finish, standalone)
    members.stack.callback(standalone.terminate)
    until(lambda: "waiting_for_init" in [condition.name for condition in first.conditions], "the diagnosis")
    run("init")
    first.wait_ready(SOON_S)
    client = members.stack.enter_context(lessor.connect(first.endpoints))
    token = client.acquire("kept", ttl=600, detached=True).token
    run("status")
    run("doctor")
    for target in ("3", "2"):
        run("leader", "transfer", "--to", target)
    run("backup", str(members.root / "backup"))
    assert (members.root / "backup").stat().st_size

    second.stop()
    second = members.start(2, data=members.root / "new", join=True)
    run("member", "replace", "2")
    second.wait_ready(SOON_S)

    members.cluster[4] = free_endpoints(1)[1]
    fourth = members.start(4, join=True)
    assert not fourth.removed
    run("member", "add", "4", members.cluster[4])
    fourth.wait_ready(SOON_S)
    until(lambda: first.endpoints == members.endpoints, "node 1 to list the new member")

    run("leader", "transfer", "--to", "4")
    run("member", "remove", "1")
    until(lambda: first.removed, "node 1 to learn of its removal")
    with pytest.raises(lessor.NodeNotReady, match="node 1 was removed"):
        first.wait_ready()
    assert (first.running, first.ready, first.failure) == (True, False, None)
    del members.cluster[1]
    until(lambda: sorted(second.endpoints.split(",")) == sorted(members.cluster.values()), "node 2 to drop node 1")
    assert sorted(first.endpoints.split(",")) == sorted(members.cluster.values())
    assert client.validate(token) is not None
    client.close()
    assert members.failures.empty()


GIL_HOLDER = """
import ctypes, sys, lessor
with lessor.embedded(sys.argv[1], node_id=1, cluster=sys.argv[2]) as node:
    input()
    libc = ctypes.PyDLL(None)  # calls through PyDLL keep the GIL
    libc.write(1, b"holding\\n", 8)
    libc.read(0, ctypes.create_string_buffer(1), 1)
    with lessor.connect(node.endpoints) as client:
        print(client.describe("job")[0].token, node.failure, flush=True)
    sys.stdin.read()
"""


@pytest.mark.deep
def test_a_leader_whose_application_holds_the_gil_is_replaced_and_catches_up(
    members: Members, capfd: pytest.CaptureFixture[str]
) -> None:
    spec = ",".join(f"{node}={endpoint}" for node, endpoint in members.cluster.items())
    command = [sys.executable, "-c", GIL_HOLDER, str(members.root / "1"), spec]
    members.start(2)
    members.start(3)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as application:
        try:
            transfer = ("leader", "transfer", "--to", "1", "--endpoints", members.endpoints)
            until(lambda: run_main(capfd, *transfer).code == 0, "node 1 to lead")
            application.stdin.write(b"\n")
            assert application.stdout.readline() == b"holding\n"
            until(lambda: fetch_status(members.cluster[2]).leader in (2, 3), "another node to lead")
            with lessor.connect(members.endpoints) as client:
                token = client.acquire("job", ttl=600, detached=True).token
            applied = fetch_status(members.cluster[2]).applied_upto
            application.stdin.write(b"\n")
            assert application.stdout.readline() == f"{token} None\n".encode()
            until(lambda: fetch_status(members.cluster[1]).applied_upto >= applied, "node 1 to catch up")
        finally:
            application.kill()


@pytest.mark.deep
def test_a_node_serves_requests_beside_cpu_bound_code(members: Members) -> None:
    node, done = members.start_alone(), threading.Event()

    def spin() -> None:
        while not done.is_set():
            pass

    spinner = threading.Thread(target=spin)
    spinner.start()
    try:
        with lessor.connect(node.endpoints) as client:
            assert client.acquire("job").held
    finally:
        done.set()
        spinner.join()
    assert node.failure is None
