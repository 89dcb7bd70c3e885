"""A cluster of the last release is upgraded under load, one node after another, and loses no lease."""

import subprocess
from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.core.wire import versions
from lessor.testing.local_cluster import LocalCluster

from ..support.project import ROOT
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .conftest import Program

pytestmark = pytest.mark.deep


@pytest.mark.timeout(900)
def test_no_lease_is_lost_or_ends_early_while_each_node_is_upgraded(program: Program, tmp_path: Path) -> None:
    upgrade = program("upgrade")
    lookup = ["git", "cat-file", "-e", f"{upgrade.LAST_RELEASE}^{{commit}}"]
    if subprocess.run(lookup, cwd=ROOT, capture_output=True, check=False).returncode:
        pytest.skip("this checkout does not contain the last release")
    old = upgrade.unpack(upgrade.LAST_RELEASE, tmp_path / "old")
    with LocalCluster(3, tmp_path) as cluster:
        cluster.start(env=old)
        wait_for_upgrade(cluster.endpoint_of.values(), version=versions.BASELINE)
        load = upgrade.Load(cluster.endpoints, ttl=60, session_timeout=120)  # longer than a machine stalls
        with load.running(workers=2):
            for node, _, _ in upgrade.upgrade(cluster, load):
                if node != cluster.nodes[-1]:
                    assert set(upgrade.state_versions(cluster)) == {versions.BASELINE}, "an old node is left"
            cluster.wait_until(lambda: set(upgrade.state_versions(cluster)) == {versions.LATEST}, "the newest version")
            granted = len(load.granted_at)
            cluster.wait_until(lambda: len(load.granted_at) > granted, "another grant")
        assert load.violations == []

        cluster.stop(1)
        cluster.start(1, env=old)
        until(lambda: 1 not in cluster.running, "the older release refuses the directory")
        assert cluster.handles[1].process.returncode == exit_codes.NODE_UNUSABLE
        assert "it was written by a newer one" in cluster.log_tail(1)
