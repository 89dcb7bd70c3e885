"""bench/lease_model.py continues when the leader changes, and needs an empty directory."""

import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lessor.core.wire.commands import Operation, Release
from lessor.core.wire.results import ClaimPhase, ClaimStatus, Released
from lessor.testing.local_cluster import LocalCluster

from .conftest import Program

pytestmark = pytest.mark.deep


def run(*argv: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench.lease_model", *argv]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_requests_continue_at_a_new_leader_and_take_effect_once(program: Program) -> None:
    """P6: requests without a response are sent again."""
    raw, model = program("raw"), program("lease_model")
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        client = raw.RawClient(list(cluster.endpoint_of.values()), window=500)
        (session,) = client.open_sessions(1, 30 * 60 * 1000)
        earlier_changes = 0  # a stall can cause an election of its own

        def claims() -> Iterator[tuple[int, Operation]]:
            nonlocal earlier_changes
            for index in range(4_000):
                if index == 2_000:
                    earlier_changes = client.leader_changes
                    cluster.kill(cluster.wait_for_leader())
                yield session, model.make_claim(f"name-{index}")

        granted = [response.result for response in client.execute(claims())]
        assert {(type(one), one.phase) for one in granted} == {(ClaimStatus, ClaimPhase.HELD)}
        assert len({one.token for one in granted}) == 4_000
        assert client.leader_changes > earlier_changes
        ended = client.execute((session, Release(one.token)) for one in granted)
        assert {type(response.result) for response in ended} == {Released}
        client.close()


def test_churn_prints_its_results_and_refuses_a_used_directory(tmp_path: Path) -> None:
    argv = ("churn", "--names", "300", "--directory", str(tmp_path / "new"))
    done = run(*argv)
    assert done.returncode == 0, done.stderr
    first, *nodes = done.stdout.splitlines()
    assert first.startswith("300 names were acquired and released in ")
    assert "; the leader changed " in first
    assert [line.split(":")[0] for line in nodes] == ["node 1", "node 2", "node 3"]
    again = run(*argv)
    assert (again.returncode, again.stdout) == (2, "")
    assert f"--directory: {tmp_path / 'new'} must be empty, but contains node1" in again.stderr


def test_free_pages_do_not_count_as_used_bytes(program: Program, tmp_path: Path) -> None:
    path = tmp_path / "leases.db"
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("CREATE TABLE kept (data BLOB)")
        connection.execute("INSERT INTO kept VALUES (zeroblob(1000000))")
        connection.commit()
        connection.execute("DELETE FROM kept")
        connection.commit()
    assert path.stat().st_size > 1_000_000
    assert program("lease_model").used_bytes(path) < 20_000
