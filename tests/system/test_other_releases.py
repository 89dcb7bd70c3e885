"""The last release works with this one in every mix. Clients and nodes below the baseline are told to upgrade."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.core.gateway.clients import CLIENT_TOO_OLD
from lessor.core.wire import versions
from lessor.testing.local_cluster import LocalCluster

from ..support.clusters import running_cluster
from ..support.progress import without_progress
from ..support.releases import LAST_RELEASE, import_release, install_release, run_python
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until

pytestmark = pytest.mark.slow

TOO_OLD = ["0.4.0", "0.14.0"]


def work_together(first, second, name):
    """Use the main features with two clients, each of which must respect what the other has done."""
    with ThreadPoolExecutor() as pool, first.watch(name, since=first.revision()) as watch:
        with first.lock(name, ttl=600) as lease:
            lease.write(b"day 5")
            assert second.try_acquire(name) is None
            waiter = pool.submit(second.acquire, name, ttl=600, timeout=60)
            until(second.waiting, "the claim is queued")
        successor = waiter.result()
        assert successor.token > lease.token
        assert second.read_register(name).data == b"day 5"
        assert [watch.next(timeout=60).kind for _ in range(3)] == ["granted", "written", "queued"]
    resumed = first.resume(successor.ticket())
    assert resumed.token == successor.token
    assert resumed.release()

    assert first.once((name, "event"), keep="1d", replay=True)(lambda: "first")() == "first"
    assert second.once((name, "event"), keep="1d", replay=True)(lambda: "second")() == "first"
    with first.rate_limit((name, "api"), 1, per="1d"), pytest.raises(TimeoutError):
        second.rate_limit((name, "api"), 1, per="1d", timeout=0).__enter__()
    for one, other, job in ((first, second, f"{name} x"), (second, first, f"{name} y")):
        if isinstance(one, lessor.Client):  # any release honors the mark of a success
            assert one.singleton(job, every="365d", until_success=True)(lambda: "ran")() == "ran"
            assert other.singleton(job, every="365d")(lambda: "ran")() == lessor.SKIPPED
    pool_names = [f"{name} a", f"{name} b"]
    with first.lock_any(pool_names) as one, second.lock_any(pool_names) as other:
        assert {one.name, other.name} == set(pool_names)
    members = [first.party((name, "party")).join(bytes(60_000)) for _ in range(7)]  # too much for one response
    assert [member.token for member in second.party((name, "party")).members()] == [one.token for one in members]
    for member in members:
        member.release()


@pytest.mark.parametrize(
    "order", [(1, 2, 3), pytest.param((3, 2, 1), marks=pytest.mark.deep)], ids=["leader first", "leader last"]
)
def test_clients_of_both_releases_work_together_throughout_an_upgrade(order, tmp_path):
    old = install_release(LAST_RELEASE, tmp_path / "nodes")
    old_lessor = sys.modules[import_release(LAST_RELEASE, tmp_path / "client")]
    with LocalCluster(3) as cluster:
        cluster.start(env=old)
        wait_for_upgrade(cluster.endpoint_of.values(), version=versions.BASELINE)
        with (
            old_lessor.connect(cluster.endpoints, request_timeout=60, session_timeout=600) as old_client,
            lessor.connect(cluster.endpoints, session_timeout=600) as new_client,
        ):
            held = [old_client.acquire("old", ttl=600), new_client.acquire("new", ttl=600)]
            for node in (0, *order):
                if node:
                    cluster.stop(node)
                    cluster.start(node)
                    cluster.wait_until_caught_up(node)
                if node == order[-1]:
                    wait_for_upgrade(cluster.endpoint_of.values())
                else:
                    assert {status.state_version for status in cluster.status().responses} == {versions.BASELINE}
                done = run_python({}, "-m", "lessor", "leader", "transfer", "--to", 1, "--endpoints", cluster.endpoints)
                assert done.returncode == 0, done.stderr
                work_together(old_client, new_client, f"old first {node}")
                work_together(new_client, old_client, f"new first {node}")
                for lease in held:
                    lease.renew()


@pytest.fixture(scope="module")
def endpoints():
    with running_cluster() as cluster:
        yield cluster.endpoints


@pytest.mark.parametrize("release", TOO_OLD)
def test_a_client_below_the_baseline_gets_one_refusal(release, endpoints, tmp_path):
    environment = install_release(release, tmp_path) | {"LESSOR_ENDPOINTS": endpoints, "LESSOR_REQUEST_TIMEOUT": "60"}
    done = run_python(environment, "-m", "lessor", "lock", "job", "--", "echo", "ran")  # it would wait without limit
    assert (done.returncode, done.stdout) == (exit_codes.USAGE, "")
    (message,) = without_progress(done.stderr).splitlines()
    assert CLIENT_TOO_OLD in message
    assert "upgrade" in message


@pytest.mark.deep
@pytest.mark.parametrize("release", TOO_OLD)
def test_a_peer_below_the_baseline_stops_with_one_message(release, tmp_path):
    with LocalCluster(3) as cluster:
        cluster.start(env=(old := install_release(release, tmp_path)))
        for node in cluster.nodes:
            cluster.wait_until_caught_up(node)
        for node in cluster.nodes:
            cluster.stop(node)
        cluster.start(1, 2)
        with lessor.connect(cluster.endpoints) as client, client.lock("job", ttl=600) as lease:
            cluster.log_path(3).unlink()
            cluster.start(3, env=old)
            until(lambda: 3 not in cluster.running, "the old node stops")
            assert cluster.handles[3].process.returncode == exit_codes.NODE_UNUSABLE
            lines = cluster.log_path(3).read_text().splitlines()
            (message,) = [line for line in lines if " critical " in line]
            assert "upgrade this node" in message

            cluster.start(3)
            wait_for_upgrade(cluster.endpoint_of.values())
            lease.renew()
