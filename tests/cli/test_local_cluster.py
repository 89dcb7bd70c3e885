"""The cluster of processes that the demo, the bench and the system tests use."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import lessor
from lessor.testing.launcher import ClusterFailed
from lessor.testing.local_cluster import LocalCluster

from ..support.processes import has_process_exited
from ..support.waiting import until
from .commands import run_process


@pytest.mark.deep
def test_nodes_can_be_killed_stopped_paused_and_restarted(tmp_path: Path) -> None:
    with LocalCluster(3, tmp_path) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        assert leader not in cluster.running
        assert cluster.wait_for_leader(other_than=leader) != leader
        cluster.start(leader)
        cluster.wait_until_caught_up(leader)
        cluster.pause(leader)
        until(lambda: len(cluster.status().responses) == 2, "the others to respond")
        assert cluster.wait_for_leader() != leader
        cluster.resume(leader)
        cluster.wait_until_caught_up(leader)
        process = cluster.handles[leader].process
        cluster.stop(leader)
        assert process.returncode == 0
        pids = [cluster.pid(node) for node in cluster.running]
    assert all(has_process_exited(pid) for pid in pids)
    assert cluster.log_path(leader).exists()


@pytest.mark.slow
def test_a_failed_start_is_reported_with_the_last_log_lines(tmp_path: Path) -> None:
    with LocalCluster(1, tmp_path) as cluster:
        cluster.start(options=("--log-level", "nonsense"))
        with pytest.raises(ClusterFailed, match=r"node 1 died: .* code 2 \(while waiting for a leader") as failed:
            cluster.wait_for_leader()
    assert "debug, info, warning, error" in str(failed.value)


@pytest.mark.slow
def test_a_machine_without_a_loopback_interface_is_reported(tmp_path: Path) -> None:
    isolated = ("unshare", "--map-root-user", "--net")  # a new network namespace, whose loopback interface is down
    if not shutil.which("unshare") or subprocess.run([*isolated, "true"], check=False).returncode:
        pytest.skip("needs network namespaces")
    done = run_process("demo", before=isolated, env=os.environ | {"TMPDIR": str(tmp_path)})
    assert done.code == 1
    assert "cannot reach 127.0.0.1: Network is unreachable. The loopback interface is missing or down" in done.err


@pytest.mark.deep
def test_a_secure_cluster_brings_a_key_and_gives_the_old_one_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", "that of another service")
    with LocalCluster(1, tmp_path, secure=True) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        with lessor.connect(cluster.endpoints) as client:
            assert client.leases() == []
        with (
            lessor.connect(cluster.endpoints, key="") as nobody,
            pytest.raises(lessor.KeyRefused),
        ):
            nobody.leases()
    assert os.environ["LESSOR_KEY"] == "that of another service"
