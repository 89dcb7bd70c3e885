"""Runs Celery tasks with `base=Unique` on real workers while lessor is down, refuses them, or is under load."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster

from ..cli.commands import run_main
from ..support.nodes import running_node
from ..support.startup.adjustments import PATIENCE_S
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .unique_site import SHORT_TTL_S, Sender, Site, new_key, running_redis

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture(scope="module")
def guarded_node():
    with running_node(secure=True, strict_namespaces=True) as node:
        yield node


@pytest.fixture
def name():
    """Of the test's namespace, and of its key."""
    return f"shop-{new_key()}"


@pytest.fixture
def operator(guarded_node, name):
    with lessor.connect(guarded_node.endpoints, key=guarded_node.key) as client:
        client.create_namespace(name)
        yield client


@pytest.fixture
def make_site(tmp_path, redis_url, guarded_node, operator, name, capfd, monkeypatch):
    """Make a site whose key may lock only the names under `celery`, or under another root."""
    monkeypatch.setenv("LESSOR_KEY", str(guarded_node.key))

    @contextmanager
    def make(under: str = "celery", **options) -> Iterator[Site]:
        right = ["--right", "hold", "--namespace", name, "--under", under]
        issued = run_main(capfd, "keys", "issue", name, *right, "--endpoints", guarded_node.endpoints)
        assert issued.code == 0, issued.err
        url = f"{guarded_node.endpoints.replace('tcp:', 'lessor:')}/{name}"
        with (
            lessor.connect(url) as client,
            Site(tmp_path, redis_url, url, client, key=issued.out.strip(), **options) as site,
        ):
            yield site

    return make


@pytest.mark.parametrize("outage", ["killed", "paused"])
def test_during_an_outage_tasks_are_sent_and_put_back_while_others_run(tmp_path, redis_url, outage):
    key, options = new_key(), {"concurrency": 1, "ttl_s": SHORT_TTL_S, "request_timeout_s": None}
    with LocalCluster(1) as cluster:
        cluster.start()
        wait_for_upgrade([cluster.endpoints])
        with (
            lessor.connect(cluster.endpoints) as client,
            Site(tmp_path, redis_url, cluster.endpoints, client, **options) as site,
        ):
            site.wait_for_result(site.send(f"work.delay({new_key()!r})"))  # now both have a session
            (cluster.kill if outage == "killed" else cluster.pause)(1)
            task_id = site.send(f"work.delay({key!r})")
            assert site.send.seconds < PATIENCE_S / 2, "it has waited for the client's own timeout"
            (warning,) = site.send.warnings
            assert task_id in warning
            site.wait_for(key, "postponed")
            assert site.wait_for_result(site.send("plain.delay(7)")) == 7
            site.wait_for(key, "postponed", 2)
            assert site.runs(key) == []
            (cluster.start if outage == "killed" else cluster.resume)(1)
            assert site.wait_for_result(task_id) == key
            assert [(event.id, event.retries) for event in site.events(key, "began")] == [(task_id, 0)]
            site.wait_until_free()


@pytest.mark.parametrize("cause", ["KeyRefused", "NotAllowed", "NoSuchNamespace", "BadRequest"])
def test_a_refusal_fails_the_task_with_its_cause(make_site, operator, name, cause):
    key = new_key()
    with make_site("reports" if cause == "NotAllowed" else "celery", concurrency=1) as site:
        if cause == "KeyRefused":
            operator.revoke_key(name)
        elif cause == "NoSuchNamespace":
            operator.drop_namespace(name, force=True)
        elif cause == "BadRequest":
            operator.alter_namespace(name, ttl_max=10)  # less than the TTL of a run
        task_id = site.send(f"work.delay({key!r})")
        (warning,) = site.send.warnings
        assert task_id in warning
        assert site.wait_for_result(task_id, "FAILURE")["exc_type"] == cause
        assert site.runs(key) == []


def test_several_senders_with_a_restricted_key(make_site):
    """Every ID that a sender gets runs once, no equal tasks overlap, and no lease is left."""
    keys = [new_key() for _ in range(4)]
    with make_site() as site:
        senders = [site.send, Sender(site), Sender(site)]
        for sender in senders:
            sender("None")  # so that they start together
        for sender in senders:
            sender.begin(f"[(key, work.delay(key)) for key in {keys} * 50]")
        calls = [call for sender in senders for call in sender.finish()]
        assert [sender.warnings for sender in senders] == [[]] * len(senders)
        for key in keys:
            ids = {task_id for called, task_id in calls if called == key}
            assert {site.wait_for_result(task_id) for task_id in ids} == {key}
            assert sorted(site.runs(key)) == sorted(ids)
        site.wait_until_free()


def test_a_worker_with_a_restricted_key_signs_once_a_full_quota_has_room(make_site, operator, name):
    with make_site() as site:
        operator.alter_namespace(name, claims_max=1)
        task_id = site.send(call := f"work.apply_async([{new_key()!r}], countdown=600)")
        until(lambda: "if this worker is killed now" in site.read_logs(), "the worker's lease is refused")
        assert site.send(call) == task_id
        operator.alter_namespace(name, claims_max=10)
        site.wait_for_signature(task_id)
        assert site.send(call) == task_id


@pytest.mark.parametrize("quota", ["key", "namespace"])
def test_a_backlog_drains_although_its_reservations_fill_a_quota(make_site, operator, name, quota):
    keys, claims = [new_key() for _ in range(12)], 8

    def has_drained() -> bool:
        reservations = Counter(view.holder for view in site.leases() if view.detached)
        assert max(reservations.values(), default=0) <= 1, reservations
        return all(site.read_outcome(task_id) for _, task_id in calls)

    with make_site() as site:
        if quota == "key":
            operator.allow_key(name, claims=claims)
        else:
            operator.alter_namespace(name, claims_max=claims)
        with site.closed_gate(keys[0]):
            with site.paused_worker():  # the calls with their own ID are equal, so they are put back again and again
                calls = site.send(
                    f"[({keys[0]!r}, work.apply_async([{keys[0]!r}], task_id=celery.uuid())) for _ in 'abc']"
                )
                calls += site.send(f"[(key, work.delay(key)) for key in {keys[1:]}]")
                assert site.send.warnings, "the quota is full"
            until(lambda: has_drained() or len(site.events(keys[0], "postponed")) >= 6, "tasks are put back")
        until(has_drained, "every task ends")
        for key in keys:
            ids = [task_id for called, task_id in calls if called == key]
            assert {site.wait_for_result(task_id) for task_id in ids} == {key}
            assert sorted(site.runs(key)) == sorted(ids)
        site.wait_until_free()
