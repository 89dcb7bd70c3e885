"""The ways back to the last release, as `docs/operations/upgrade.md` describes them."""

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.sansio.work.job_record import decode_record, to_record_path
from lessor.core.wire import versions
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.local.directory import LocalDirectory

from ..support.releases import LAST_RELEASE, install_release, run_python
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return install_release(LAST_RELEASE, tmp_path_factory.mktemp("release"))


def run(environment, *arguments):
    done = run_python(environment, "-m", "lessor", *arguments)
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


def check_records(client, latest):
    """Check what `fill` has stored, and that new tokens are above that of the lease `latest`."""
    assert client.describe_namespace("reports").lock_delay == 5
    assert [(semaphore.path, semaphore.limit) for semaphore in client.semaphores()] == [(("workers",), 4)]
    assert len(client.pins()) == 1
    assert client.read_register("state").data == b"day 6"
    assert decode_record(client.read_register(to_record_path(("report",))).data).success
    assert charge(client, "charged again") == {"payment": 7}
    with pytest.raises(lessor.AcquireTimeout), client.rate_limit("geocoder", 1, per="1d", timeout=0):
        pass
    with client.lock("new", timeout=60) as lease:
        assert lease.token > latest.token


def switch(cluster, node, environment, end):
    end(node)
    cluster.start(node, env=environment)
    cluster.wait_until_caught_up(node)


def test_until_the_last_node_is_upgraded_a_cluster_goes_back_and_keeps_its_locks(old):
    with LocalCluster(3) as cluster:
        cluster.start(env=old)
        wait_for_upgrade(cluster.endpoint_of.values(), version=versions.BASELINE)
        for node in (1, 2):
            switch(cluster, node, {}, cluster.stop)
        run({}, "leader", "transfer", "--to", 1, "--endpoints", cluster.endpoints)
        with lessor.connect(cluster.endpoints) as client:
            held, renewed = fill(client), client.acquire("renewed", ttl=600)
            switch(cluster, 1, old, cluster.kill)  # a killed node has to replay its journal
            switch(cluster, 2, old, cluster.stop)
            assert [status.version for status in cluster.status().responses] == [LAST_RELEASE] * 3
            renewed.renew()
            assert client.validate(held.token)
            assert client.try_acquire("held") is None
            check_records(client, held)


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, 3])
def test_afterwards_it_needs_the_backup_from_before_the_upgrade(size, old, tmp_path):
    with LocalCluster(size) as cluster:
        cluster.start(env=old)
        wait_for_upgrade(cluster.endpoint_of.values(), version=versions.BASELINE)
        with lessor.connect(cluster.endpoints) as client:
            fill(client)
        run({}, "backup", tmp_path / "before", "--endpoints", cluster.endpoints)
        for node in cluster.nodes:
            switch(cluster, node, {}, cluster.stop)
        wait_for_upgrade(cluster.endpoint_of.values())
        with lessor.connect(cluster.endpoints) as client, client.lock("state") as latest:
            latest.write(b"day 7")
        run({}, "backup", tmp_path / "after", "--endpoints", cluster.endpoints)
        for node in cluster.nodes:
            cluster.stop(node)

        cluster.start(1, env=old)
        until(lambda: not cluster.running, "the last release refuses the directory")
        assert cluster.handles[1].process.returncode == exit_codes.NODE_UNUSABLE
        members = ",".join(f"{node}={endpoint}" for node, endpoint in cluster.endpoint_of.items())
        options = ["--cluster", members, "--longest-lease", 0]
        refused = run_python(old, "-m", "lessor", "restore", tmp_path / "after", "--into", tmp_path / "no", *options)
        assert refused.returncode != 0
        assert f"version {versions.LATEST}" in refused.stderr

        if size == 1:
            run(old, "restore", tmp_path / "before", "--data", cluster.data_dir(1), *options)
        else:
            run(old, "restore", tmp_path / "before", "--into", tmp_path / "new", *options)
            for node in cluster.nodes:
                run(old, "restore", tmp_path / "new" / f"node{node}", "--data", cluster.data_dir(node))
        cluster.start(env=old)
        with lessor.connect(cluster.endpoints) as client:
            check_records(client, latest)
        assert {status.version for status in cluster.status().responses} == {LAST_RELEASE}


@pytest.mark.deep
def test_so_does_a_local_directory(old, tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    endpoint = f"local:{directory.path}"
    try:
        run(old, "lock", "first", "--endpoints", endpoint, "--", "true")
        with lessor.connect(endpoint) as client:
            fill(client)
        run({}, "backup", tmp_path / "before", "--endpoints", endpoint)
        directory.stop()
        with lessor.connect(endpoint) as client, client.lock("state") as latest:
            latest.write(b"day 7")
            until(lambda: f"state version {versions.LATEST}" in run({}, "status", "--endpoints", endpoint), "upgrade")
        directory.stop()

        run(old, "restore", tmp_path / "before", "--data", directory.path / "data", "--longest-lease", 0)
        run(old, "lock", "first", "--endpoints", endpoint, "--", "true")
        assert f"state version {versions.BASELINE}" in run(old, "status", "--endpoints", endpoint)
        with lessor.connect(endpoint) as client:
            check_records(client, latest)
    finally:
        directory.stop(retire=True)
