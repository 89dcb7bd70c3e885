"""When the disk of the leader hangs, another node leads and leases are granted again."""

import os
import time
from pathlib import Path

import pytest

import lessor
from lessor.client.runtime.interpreter import build_environment
from lessor.testing.local_cluster import LocalCluster

pytestmark = pytest.mark.deep

HANGING_DISK = Path(__file__).parents[1] / "support" / "hanging_disk"


def test_leases_are_granted_while_the_disk_of_the_leader_hangs(tmp_path: Path) -> None:
    path = os.pathsep.join([str(HANGING_DISK), build_environment()["PYTHONPATH"]])
    with LocalCluster(3) as cluster:
        for node in cluster.nodes:
            cluster.start(node, env={"PYTHONPATH": path, "DISK_HANGS_WHILE": str(tmp_path / str(node))})
        with lessor.connect(cluster.endpoints, session_timeout=60) as client:
            for round_ in range(3):
                leader = cluster.wait_for_leader()
                client.acquire(f"before{round_}", ttl=600).release()
                hangs = tmp_path / str(leader)
                hangs.touch()
                began = time.monotonic()
                client.acquire(f"meanwhile{round_}", ttl=600).release()
                print(f"the disk of node {leader} hangs: a lease was granted after {time.monotonic() - began:.2f} s")
                assert cluster.wait_for_leader(other_than=leader) != leader
                assert (
                    f"node {leader} is stepping down: no command was decided for"
                    in cluster.log_path(leader).read_text()
                )
                hangs.unlink()
                cluster.wait_until_caught_up(leader)
