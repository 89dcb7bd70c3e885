"""`lessor serve --data DIR`: one server, which can grow to three."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status
from lessor.core.endpoints import parse
from lessor.storage.directory import DataDirectory, Identity
from lessor.testing.network import CLIENTS, Network

from ..support.platforms import require_linux
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .commands import Run, finish, lessor_process, read_until, run_process, serving


def short_form(data: Path, endpoint: str) -> list[str]:
    return ["serve", "--data", str(data), "--port", str(parse(endpoint)[1])]


def connect(endpoint: str) -> lessor.Client:
    return lessor.connect(endpoint, session_timeout=120)


@pytest.fixture
def _never_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a refusal is missing, fail before the node listens."""
    monkeypatch.setattr("lessor.cli.commands.serve.StopSignal", lambda **_: pytest.fail("the node is starting"))


@pytest.mark.usefixtures("_never_starts")
@pytest.mark.parametrize("options", ["--node-id=1 --join", "--node-id=1", "--node-id=2"])
def test_a_member_that_has_lost_its_cluster_option_does_not_start(options: str, run: Run, tmp_path: Path) -> None:
    result = run("serve", "--data", str(tmp_path), *options.split())
    assert result.code == exit_codes.USAGE
    assert "--cluster (or LESSOR_CLUSTER)" in result.err


@pytest.mark.deep
@pytest.mark.parametrize("node", [1, 2])
def test_it_refuses_the_directory_of_a_founder_of_three(node: int, endpoint: str, tmp_path: Path) -> None:
    DataDirectory(tmp_path, Identity("lessor", node, (1, 2, 3))).close()
    result = run_process(*short_form(tmp_path, endpoint))
    assert result.code == exit_codes.NODE_UNUSABLE
    assert "set --node-id and --cluster" in result.err


def test_it_works_behind_a_port_with_another_number(endpoint: str, run: Run, tmp_path: Path) -> None:
    with serving(*short_form(tmp_path / "data", endpoint)), closing(Network([1])) as network:
        network.up(1, parse(endpoint)[1])
        published = network.endpoint(CLIENTS, 1)
        with connect(published) as client, client.lock("x") as lease:
            assert lease.held
        for command in ("status", "status --json", "member list", f"backup {tmp_path / 'backup'}"):
            result = run(*command.split(), "--endpoints", published)
            assert result.code == exit_codes.OK, result.err
            assert endpoint not in result.out


@pytest.mark.deep
def test_leases_survive_a_crash_and_tokens_survive_a_lost_disk(tmp_path: Path) -> None:  # P5
    first, second = free_endpoints(2).values()
    started_us = time.time_ns() // 1_000_000 * 1000
    with serving(*short_form(tmp_path / "old", first)), connect(first) as client:
        token = client.acquire("x", ttl=600, detached=True).token
    assert started_us < token < 2**53
    restarted_us = time.time_ns() // 1_000_000 * 1000
    with serving(*short_form(tmp_path / "old", second)), connect(second) as client:
        assert client.validate(token)
        last = client.acquire("y").token
    assert last > max(token, restarted_us), "a server cannot tell a restart from a return to a snapshot"
    with serving(*short_form(tmp_path / "new", first)), connect(first) as client:
        assert client.acquire("x").token > last


@pytest.mark.deep
def test_with_join_an_empty_server_grants_nothing_until_init(endpoint: str, run: Run, tmp_path: Path) -> None:  # P3, P5
    def init() -> bool:
        result = run("init", "--json", "--endpoints", endpoint)
        assert result.code == exit_codes.OK, result.err
        return result.json["founded"]

    def explain_refusal() -> str:
        with lessor.connect(endpoint, request_timeout=1) as client, pytest.raises(lessor.Unavailable) as caught:
            client.try_acquire("x")
        return str(caught.value)

    with serving(*short_form(tmp_path, endpoint), "--join"):
        until(lambda: "its locks may still be held" in explain_refusal(), "the client says why it gets no lock")
        assert "restore a backup" in run("doctor", "--endpoints", endpoint).out
        before_init_us = time.time_ns() // 1_000_000 * 1000
        assert [init(), init()] == [True, False]
        with connect(endpoint) as client:
            token = client.acquire("x", ttl=600, detached=True).token
        assert before_init_us < token < 2**53
    with serving(*short_form(tmp_path, endpoint), "--join"), connect(endpoint) as client:
        assert client.validate(token)


@pytest.mark.deep
def test_an_empty_replica_behind_the_name_is_reported_and_not_initialized(
    endpoint: str, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:  # P3
    require_linux("a second loopback address")
    empty = endpoint.replace("127.0.0.1", "127.0.0.2")
    hosts = ["127.0.0.1", "127.0.0.2"]
    monkeypatch.setattr("lessor.client.ops.status.resolve_hosts", lambda _: dict.fromkeys(hosts, hosts))
    monkeypatch.setattr("lessor.cli.commands.init.POLL_TIMEOUT_S", 60)
    monkeypatch.setattr("lessor.client.ops.doctor.probe.ALIAS_TIMEOUT_S", 60)
    with (
        serving(*short_form(tmp_path / "old", endpoint)),
        serving(*short_form(tmp_path / "new", endpoint), "--join", "--bind", "127.0.0.2"),
    ):
        for command, reached in (("init", empty), ("doctor", empty), ("doctor", endpoint)):
            result = run(command, "--endpoints", reached)
            assert result.code == exit_codes.FAILED
            assert f"a second, empty server at {empty}" in " ".join((result.out + result.err).split())
        assert not query_status([empty], 60).responses[0].applied_upto


@pytest.mark.deep
def test_join_can_be_added_to_a_server_that_has_data(endpoint: str, tmp_path: Path) -> None:
    with serving(*short_form(tmp_path, endpoint)), connect(endpoint) as client:
        token = client.acquire("x", ttl=600, detached=True).token
    with serving(*short_form(tmp_path, endpoint), "--join"), connect(endpoint) as client:
        assert client.validate(token)


@contextmanager
def contending(endpoint: str) -> Iterator[list[int]]:
    """Take turns at one lock during the block, and yield the growing list of its tokens."""
    tokens: list[int] = []
    done = threading.Event()

    def work() -> None:
        with connect(endpoint) as client:
            while not done.is_set():
                with client.lock("contended", ttl=120, timeout=120) as lease:
                    tokens.append(lease.token)

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work) for _ in range(3)]
        try:
            yield tokens
        finally:
            done.set()
        for worker in workers:
            worker.result()
    assert tokens == sorted(set(tokens))


@pytest.mark.deep
@pytest.mark.parametrize("joins", [False, True])
def test_it_grows_to_three_nodes_under_load(run: Run, tmp_path: Path, *, joins: bool) -> None:  # P3, P4, P5
    at = free_endpoints(3)
    cluster = ",".join(f"{node}={endpoint}" for node, endpoint in at.items())
    short = [*short_form(tmp_path / "1", at[1]), *["--join"] * joins]

    def long_form(node: int) -> list[str]:
        return ["serve", "--node-id", str(node), "--cluster", cluster, "--join", "--data", str(tmp_path / str(node))]

    def operate(*command: str) -> None:
        result = run(*command, "--endpoints", ",".join(at.values()))
        assert result.code == exit_codes.OK, result.err

    def wait_for_grants() -> None:
        count = len(tokens)
        until(lambda: len(tokens) > count + 10, "the lock is granted")

    with ExitStack() as stack:
        first = stack.enter_context(serving(*short))
        assert run("init", "--endpoints", at[1]).code == exit_codes.OK
        for node in (2, 3):
            stack.enter_context(serving(*long_form(node)))
        held = stack.enter_context(connect(at[1])).acquire("held", ttl=120)
        with contending(at[1]) as tokens:
            for change in (("update", "1", at[1]), ("add", "2", at[2]), ("add", "3", at[3])):
                wait_for_grants()
                operate("member", *change)
            wait_for_grants()
            first.kill()
            first.wait()
            wait_for_grants()  # from clients that were told only of node 1

        for command in (short, long_form(1)):
            with ExitStack() as restarted:
                process = lessor_process(*command)
                restarted.callback(finish, process)
                restarted.callback(process.kill)
                assert (f"--cluster {cluster} --join" in read_until(process, " listens at ")) == (command is short)
                until(lambda: query_status([at[1]]).leader, "node 1 has found its peers")
                operate("leader", "transfer", "--to", "1")
                status = query_status([at[1]], 60).responses[0]
                assert {member.node: member.endpoint for member in status.members} == at
                assert ("address_mismatch" in [found.name for found in status.conditions]) == (command is short)
                held.renew()

        # On a new disk, the short form starts a cluster of its own, which must give way to the real one.
        assert run_process(*short_form(tmp_path / "new", at[1])).code == exit_codes.NODE_UNUSABLE
        held.renew()
