"""The releases from 0.10.0 on have the same state version, so they must open whatever this release has stored."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.client.sansio.work.job_record import decode_record, to_record_path
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.local.directory import LocalDirectory

from ..support.patience import python_path
from ..support.releases import import_release
from ..support.upgrades import wait_for_upgrade

pytestmark = pytest.mark.slow


@pytest.fixture(
    scope="module",
    params=["0.13.0", *[pytest.param(it, marks=pytest.mark.deep) for it in ("0.12.0", "0.11.0", "0.10.0")]],
)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def old(release, tmp_path_factory):
    """The environment variables with which Python imports the earlier release."""
    package = sys.modules[import_release(release, tmp_path_factory.mktemp("release"))]
    return {"PYTHONPATH": python_path(Path(package.__file__).parents[1])}


def run(environment, *arguments):
    command = [sys.executable, "-m", "lessor", *map(str, arguments)]
    done = subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def charge(client, result):
    return client.once(("charge", 1), keep="1d", timeout=60, replay=True, fingerprint=lambda: 50)(lambda: result)()


def fill(client):
    """Store a record of each kind, and return a lease that outlives the client."""
    client.create_namespace("reports", lock_delay=5)
    client.create_semaphore("workers", 4)
    client.pin("pinned", "an operator")
    charge(client, {"payment": 7})
    client.singleton("report", overdue_after="1d")(lambda: None)()
    with client.rate_limit("geocoder", 1, per="1d"), client.lock("state") as lease:
        lease.write(b"day 6")
    return client.acquire("held", ttl=3600, detached=True, auto_renew=False)


def check_records(client, held):
    assert client.describe_namespace("reports").lock_delay == 5
    assert [(semaphore.path, semaphore.limit) for semaphore in client.semaphores()] == [(("workers",), 4)]
    assert len(client.pins()) == 1
    assert client.read_register("state").data == b"day 6"
    assert decode_record(client.read_register(to_record_path(("report",))).data).success
    assert charge(client, "charged again") == {"payment": 7}
    with pytest.raises(lessor.AcquireTimeout), client.rate_limit("geocoder", 1, per="1d", timeout=0):
        pass
    assert client.try_acquire("held") is None
    with client.lock("new", timeout=60) as lease:
        assert lease.token > held.token


def list_releases(cluster):
    return [status.version for status in cluster.status().responses]


def test_a_cluster_goes_back_one_node_at_a_time_and_keeps_its_locks(release, old):
    with LocalCluster(3) as cluster:
        cluster.start()
        wait_for_upgrade(cluster.endpoint_of.values())
        with lessor.connect(cluster.endpoints) as client:
            held, renewed = fill(client), client.acquire("renewed", ttl=600)
            for node, end in zip(cluster.nodes, (cluster.stop, cluster.kill, cluster.stop), strict=True):
                end(node)  # a killed node has to replay its journal
                cluster.start(node, env=old)
                cluster.wait_until_caught_up(node)
            assert list_releases(cluster) == [release] * 3
            renewed.renew()
            assert client.validate(held.token)
            check_records(client, held)


def test_the_earlier_release_restores_a_backup(release, old, tmp_path):
    with LocalCluster(1) as cluster:
        cluster.start()
        wait_for_upgrade([cluster.endpoints])
        with lessor.connect(cluster.endpoints) as client:
            held = fill(client)
        run({}, "backup", tmp_path / "new.lessor", "--endpoints", cluster.endpoints)
        cluster.stop(1)
        target = ["--data", cluster.data_dir(1), "--cluster", f"1={cluster.endpoints}"]
        run(old, "restore", tmp_path / "new.lessor", *target, "--longest-lease", 0)
        cluster.start(env=old)
        with lessor.connect(cluster.endpoints) as client:
            check_records(client, held)
        assert list_releases(cluster) == [release]


def test_the_earlier_release_serves_a_local_directory(release, old, tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    endpoint = f"local:{directory.path}"
    try:
        with lessor.connect(endpoint) as client:
            held = fill(client)
        directory.stop()
        assert release in run(old, "status", "--endpoints", endpoint)
        with lessor.connect(endpoint) as client:
            check_records(client, held)
    finally:
        directory.stop(retire=True)
