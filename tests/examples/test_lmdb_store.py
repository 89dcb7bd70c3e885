"""The LMDB example: it meets the contract, and a cluster on it survives kills, replacement and restore."""

import itertools
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.backup.archive import read_backup
from lessor.core.state.machine import StateMachine
from lessor.testing import StoreContract
from lessor.testing.local_cluster import LocalCluster

from ..cli.commands import Run, run_main, run_process
from ..storage.stores import LMDB_EXAMPLE, lmdb_store
from ..support.clusters import running_cluster
from ..support.directories import snapshot_directory
from ..support.patience import python_path
from ..support.sockets import free_endpoints

SPEC = "lmdb_store:LmdbStore?size_gib=1"
STORE = ("--store", SPEC)


class TestLmdbStore(StoreContract):
    store = lmdb_store()


def test_the_example_is_short() -> None:
    assert len(LMDB_EXAMPLE.read_text().splitlines()) < 100


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    """Run a command in this process. The example is importable here and in child processes."""
    monkeypatch.syspath_prepend(LMDB_EXAMPLE.parent)
    monkeypatch.setenv("PYTHONPATH", python_path(LMDB_EXAMPLE.parent))
    return lambda *arguments: run_main(capfd, *arguments)


@pytest.fixture
def cluster(run: Run) -> Iterator[LocalCluster]:
    with running_cluster(*STORE) as cluster:
        yield cluster


def serve_arguments(data: Path) -> tuple[str, ...]:
    (endpoint,) = free_endpoints(1).values()
    return ("serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data", str(data))


@pytest.mark.deep
def test_no_grant_is_lost_when_the_leader_and_then_all_nodes_are_killed(cluster: LocalCluster) -> None:
    """P2, P5: the nodes are killed while they commit."""
    granted: dict[str, int] = {}
    done = threading.Event()

    def acquire_until_done() -> None:
        with lessor.connect(cluster.endpoints) as client:
            for number in itertools.count():
                with suppress(lessor.Unavailable, lessor.SessionExpired):
                    granted[f"job-{number}"] = client.acquire(f"job-{number}", ttl=600, detached=True).token
                if done.is_set():
                    return

    def wait_for_grants() -> None:
        target = len(granted) + 50
        cluster.wait_until(lambda: len(granted) >= target or (worker.done() and worker.result()), "more grants")

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(acquire_until_done)
        try:
            wait_for_grants()
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            wait_for_grants()
            cluster.start(leader, options=STORE)
            cluster.wait_until_caught_up(leader)
            for node in cluster.nodes:
                cluster.kill(node)
            cluster.start(options=STORE)
            wait_for_grants()
        finally:
            done.set()
        worker.result()
    assert list(granted.values()) == sorted(set(granted.values()))
    with lessor.connect(cluster.endpoints) as client:
        assert granted.items() <= {lease.name: lease.token for lease in client.leases()}.items()
    assert cluster.running == [1, 2, 3]
    assert not (cluster.data_dir(1) / "journal.db").exists()


@pytest.mark.deep
def test_operator_commands_work(cluster: LocalCluster, run: Run, tmp_path: Path) -> None:
    endpoints = ("--endpoints", cluster.endpoints)
    with lessor.connect(cluster.endpoints) as client:
        token = client.acquire("job", ttl=600, detached=True).token
    lost = min(set(cluster.nodes) - {cluster.wait_for_leader()})
    cluster.kill(lost)
    shutil.rmtree(cluster.data_dir(lost))
    cluster.start(lost, options=(*STORE, "--join"))
    cluster.wait_until(lambda: cluster.status(lost).responses, "the new node responds")
    replaced = run("member", "replace", str(lost), *endpoints)
    assert replaced.code == exit_codes.OK, replaced.err
    cluster.wait_until_caught_up(lost)
    cluster.wait_until(lambda: run("doctor", *endpoints).code == exit_codes.OK, "the cluster is healthy")
    assert run("backup", str(tmp_path / "live.lessor"), *endpoints).code == exit_codes.OK

    cluster.kill(lost)
    data, file = cluster.data_dir(lost), tmp_path / "stopped.lessor"
    before = snapshot_directory(data)
    from_data = ("backup", str(file), "--from-data", str(data))
    assert "lmdb_store:LmdbStore?size_gib=***; pass that store in --store" in run(*from_data).err
    assert "is missing" in run(*from_data, "--store", f"{SPEC}&path={tmp_path / 'other'}").err
    saved = run(*from_data, *STORE)
    assert (saved.code, "only the lease tables" in saved.err) == (exit_codes.OK, False), saved.err
    assert snapshot_directory(data) == before
    state = StateMachine.restore(read_backup(file)[1])
    assert [claim.token for claim in state.claims.records()] == [token]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("spec", "code", "message"),
    [
        ("lmdb_stor:LmdbStore?path=hunter2", exit_codes.USAGE, "No module named 'lmdb_stor'"),
        (
            "lmdb_store:LmdbStore?size_gib=hunter2",
            exit_codes.NODE_FAILED,
            "10: '<hidden value of size_gib>' (lmdb_store.py:",
        ),
    ],
)
def test_serve_explains_a_bad_store_in_one_line(run: Run, tmp_path: Path, spec: str, code: int, message: str) -> None:
    result = run_process(*serve_arguments(tmp_path / "data"), "--store", spec)
    assert (result.code, result.err.count("\n")) == (code, 1)
    assert message in result.err
    assert "hunter2" not in result.err


def test_config_show_masks_the_options(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_STORE", "mine?password=hunter2")
    assert "mine?password=***" in run("config", "show", "serve").out
