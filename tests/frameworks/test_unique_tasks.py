"""Runs Celery tasks with `base=Unique` on real workers: duplicates, workflows, limits and kills."""

import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.transport.local.directory import LocalDirectory

from ..support.clusters import running_cluster
from ..support.startup.adjustments import PATIENCE_S
from ..support.waiting import until
from .unique_site import LONG_TTL_S, SHORT_TTL_S, UNIQUE_FOR_S, Site, new_key, running_redis

pytestmark = pytest.mark.deep

OLDEST_CELERY = "5.3.0"


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as url:
        yield url


@pytest.fixture(scope="module")
def make_site(tmp_path_factory, redis_url, node):
    @contextmanager
    def make(endpoints: str = "", **options) -> Iterator[Site]:
        endpoints = endpoints or f"{node.endpoints.replace('tcp:', 'lessor:')}/{new_key()}"
        folder = tmp_path_factory.mktemp("site")
        with lessor.connect(endpoints) as client, Site(folder, redis_url, endpoints, client, **options) as site:
            yield site

    return make


@pytest.fixture(scope="module")
def site(make_site):
    """No lock expires here."""
    with make_site() as site:
        yield site


@pytest.fixture(scope="module")
def expiring(make_site):
    """A site with a short TTL."""
    with make_site(ttl_s=SHORT_TTL_S) as site:
        yield site


@pytest.fixture
def key():
    return new_key()


def seems_dead(view: lessor.LeaseView) -> bool:
    return view.orphaned or view.unresponsive_for is not None


def check_runs_again(site: Site, task: str, key: str, earlier: str) -> None:
    """The earlier task's leases end, and an equal call then runs."""
    site.wait_until_free(earlier)
    later = site.send(f"{task}.delay({key!r})")
    assert later != earlier
    assert site.wait_for_result(later) == key
    site.wait_until_free(later)


# Duplicates.


def test_24_equal_calls_at_once_get_one_id_and_one_run(site, key):
    with site.closed_gate(key):
        (task_id,) = set(site.send(f"send_at_once({key!r}, 24)"))
    assert site.send.warnings == []
    assert site.wait_for_result(task_id) == key
    assert site.runs(key) == [task_id]
    check_runs_again(site, "work", key, task_id)


def test_a_task_can_be_sent_while_celery_still_binds_it(site, key):
    first, second = site.send(f"send_while_binding({key!r})")
    assert first == second
    assert site.store.llen(f"parked-{key}") == 1


def test_arguments_are_equal_by_position_by_keyword_and_by_default(site, key):
    with site.paused_worker():
        (task_id,) = {site.send(f"work.delay({call})") for call in (f"{key!r}, 1", f"size=1, key={key!r}", repr(key))}
        other = site.send(f"work.delay({key!r}, 2)")
    assert other != task_id
    assert site.wait_for_result(task_id) == site.wait_for_result(other) == key
    assert sorted(event.id for event in site.events(key, "began")) == sorted([task_id, other])


def test_a_duplicate_during_a_countdown_is_not_sent(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"work.apply_async([{key!r}], countdown=1)")
        site.wait_for_receipt(task_id)
        assert site.send(f"work.apply_async([{key!r}], countdown=1)") == task_id
    assert site.wait_for_result(task_id) == key
    assert site.runs(key) == [task_id]


def test_each_tenant_has_its_own_task_also_after_it_has_been_put_back(site, key):
    calls = [f"work.apply_async([{key!r}], headers={{'tenant': {tenant!r}}})" for tenant in ("acme", "globex")]
    with site.closed_gate(key):
        ids = [site.send(call) for call in calls]
        site.wait_for(key, "postponed", 2)
        assert [site.send(call) for call in calls] == ids
    assert [site.wait_for_result(task_id) for task_id in ids] == [key] * 2
    assert sorted(site.runs(key)) == sorted(set(ids))


def test_the_run_of_a_task_from_send_task_drops_a_duplicate(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"app.send_task('work', [{key!r}])")
        site.wait_for(key, "began")
        assert site.send(f"work.delay({key!r})") == task_id
    assert site.wait_for_result(task_id) == key


def test_a_duplicate_during_a_run_gets_the_result_of_that_run(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"work.delay({key!r})")
        site.wait_for(key, "began")
        assert site.send(f"(duplicate := work.delay({key!r}))") == task_id
    assert site.send("duplicate.get(timeout=60)") == key
    assert site.runs(key) == [task_id]


def test_a_run_keeps_its_name_for_longer_than_the_ttl_and_unique_for(expiring, key):
    with expiring.closed_gate(key):
        task_id = expiring.send(f"brief.delay({key!r})")
        expiring.wait_for(key, "began")
        longer_s = max(SHORT_TTL_S, UNIQUE_FOR_S) + 0.5
        until(lambda: any(view.held_for > longer_s for view in expiring.leases(task_id)), "the run outlasts both")
        assert expiring.send(f"brief.delay({key!r})") == task_id
    assert expiring.wait_for_result(task_id) == key
    assert expiring.runs(key) == [task_id]


# Whatever somebody waits for is sent.


@pytest.mark.parametrize("task", ["retry", "autoretry"])
def test_a_retry_runs(site, key, task):
    with site.closed_gate(key):
        task_id = site.send(f"{task}.delay({key!r})")
        site.wait_for(key, "postponed")
        assert site.send(f"{task}.delay({key!r})") == task_id
    assert site.wait_for_result(task_id) == key
    assert [(event.id, event.retries) for event in site.events(key, "began")] == [(task_id, 1)]
    site.wait_until_free(task_id)


def test_a_task_that_waits_for_its_retry_keeps_its_name(site, key):
    task_id = site.send(f"retry.delay({key!r}, 7200)")
    site.wait_for(key, "postponed")
    assert site.send(f"retry.delay({key!r}, 7200)") == task_id
    (reservation,) = site.leases(task_id)
    assert reservation.expires_in > 7200


def test_a_task_queues_its_own_successor(site, key):
    site.send(f"repeat.delay({key!r}, 3)")
    site.wait_for(key, "ended", 3)
    assert len(set(site.runs(key))) == 3
    site.wait_until_free(*site.runs(key))


WORKFLOWS = {
    "chain": "celery.chain(plain.si(0), work.si(KEY), plain.s()).delay()",
    "start of a chain": "celery.chain(work.si(KEY), plain.s()).delay()",
    "chord": "celery.chord([work.si(KEY), plain.si(0)], plain.si(KEY)).delay()",
    "body of a chord": "celery.chord([plain.si(0), plain.si(1)], work.si(KEY)).delay()",
    "group": "celery.group(work.si(KEY), plain.si(0)).delay().results[0]",
    "link": "[(callback := plain.s()).freeze(), work.apply_async([KEY], link=callback)][0]",
    "callback": "[(callback := work.si(KEY)).freeze(), plain.apply_async([0], link=callback)][0]",
    "own ID": "work.apply_async([KEY], task_id=celery.uuid())",
}
"""Each has one `work(KEY)`, and evaluates to a result whose value is the key."""


@pytest.mark.parametrize("workflow", WORKFLOWS)
def test_a_duplicate_in_a_workflow_takes_its_turn(site, key, workflow):
    with site.closed_gate(key):
        first = site.send(f"work.delay({key!r})")
        site.wait_for(key, "began")
        last = site.send(WORKFLOWS[workflow].replace("KEY", repr(key)))
        second = site.wait_for(key, "postponed").id
    assert site.wait_for_result(last) == key
    assert site.runs(key) == [first, second]
    site.wait_until_free(first, second)


def test_a_chain_has_the_same_task_twice(site, key):
    assert site.wait_for_result(site.send(f"celery.chain(work.si({key!r}), work.si({key!r})).delay()")) == key
    assert len(set(site.runs(key))) == 2
    site.wait_until_free(*site.runs(key))


def test_runs_from_send_task_take_turns_and_use_no_retries(site, key):
    with site.closed_gate(key):
        ids = site.send(f"[app.send_task('work', [{key!r}]) for _ in range(3)]")
        site.wait_for(key, "postponed", 3)  # so one of the two has been put back twice
        assert site.wait_for_result(site.send("plain.delay(7)")) == 7
    assert [site.wait_for_result(task_id) for task_id in ids] == [key] * 3
    assert sorted(site.runs(key)) == sorted(ids)
    assert {event.retries for event in site.events(key, "began", "postponed")} == {0}
    site.wait_until_free(*ids)


def test_many_equal_tasks_that_wait_do_not_hold_up_another(make_site, key):
    """Each free process waits for the lock once, however many tasks it puts back."""
    with make_site(concurrency=3, constants={"contention.PAUSE_S": LONG_TTL_S}) as site:
        with site.closed_gate(key):
            first = site.send(f"work.delay({key!r})")
            site.wait_for(key, "began")
            ids = site.send(f"[app.send_task('work', [{key!r}]) for _ in range(30)]")
            assert site.wait_for_result(site.send("plain.delay(7)")) == 7
            until(lambda: {event.id for event in site.events(key, "postponed")} == set(ids), "each is put back")
            waits = Counter(event.pid for event in site.events(key, "queued") if event.id != first)
            assert set(waits.values()) == {1}
        assert {site.wait_for_result(task_id) for task_id in ids} == {key}
        assert sorted(site.runs(key)) == sorted([first, *ids])
        site.wait_until_free()


def test_a_group_of_short_equal_tasks_takes_turns_without_being_put_back(make_site, key):
    """The long wait makes every run a short one, even if the machine stalls."""
    with make_site(concurrency=3, constants={"reservations.TURN_WAIT_S": PATIENCE_S}) as site:
        with site.closed_gate(key):
            with site.paused_worker():  # or the sender's reservations would queue behind those long waits
                ids = site.send(f"celery.group(work.si({key!r}) for _ in range(8)).delay().results")
            until(lambda: sum(view.waiting for view in site.client.leases()) == 2, "the other processes wait")
        assert [site.wait_for_result(task_id) for task_id in ids] == [key] * 8
        assert sorted(site.runs(key)) == sorted(ids)
        assert site.events(key, "postponed") == []
        site.wait_until_free()


# Tasks that do not succeed.


def test_a_failure_frees_the_name(site, key):
    ids = []
    for _ in range(2):
        ids.append(site.send(f"fail.delay({key!r})"))
        assert site.wait_for_result(ids[-1], "FAILURE")["exc_type"] == "ValueError"
        site.wait_until_free(*ids)
    assert site.runs(key) == ids


def test_the_soft_time_limit_frees_the_name(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"work.apply_async([{key!r}], soft_time_limit=1)")
        assert site.wait_for_result(task_id, "FAILURE")["exc_type"] == "SoftTimeLimitExceeded"
    check_runs_again(site, "work", key, task_id)


def test_the_hard_time_limit_frees_the_name(site):
    """Celery kills the child 0.1 s after asking it to exit. On a busy machine, that can come before the release."""

    def is_released() -> bool:
        key = new_key()
        with site.closed_gate(key):  # or the run could still return by itself
            task_id = site.send(f"work.apply_async([{key!r}], time_limit=0.5)")
            assert site.wait_for_result(task_id, "FAILURE")["exc_type"] == "TimeLimitExceeded"
            until(lambda: all(seems_dead(view) for view in site.leases(task_id)), "the child is gone")
            left = site.leases(task_id)
        for view in left:
            site.client.release(view.token)
        check_runs_again(site, "work", key, task_id)
        return not left

    until(is_released, "a child releases its lock in time")


def test_a_revoked_task_keeps_its_name_until_a_worker_discards_it(site, key):
    task_id = site.send(f"work.apply_async([{key!r}], queue='parked-{key}')")
    assert site.send(f"app.control.revoke({task_id!r}, destination=[{site.worker_name!r}], reply=True, timeout=60)")
    site.send(f"work.AsyncResult({task_id!r}).forget()")  # newer versions of Celery record it as revoked at once
    assert site.send(f"work.apply_async([{key!r}], queue='parked-{key}')") == task_id
    site.store.rpoplpush(f"parked-{key}", site.queue)
    check_runs_again(site, "work", key, task_id)
    assert task_id not in site.runs(key)


def test_a_queued_task_that_the_backend_knows_as_revoked_drops_no_call(site, key):
    task_id = site.send(f"work.apply_async([{key!r}], queue='parked-{key}')")
    assert site.send(f"app.control.revoke({task_id!r}, destination=[{site.worker_name!r}], reply=True, timeout=60)")
    site.wait_for_result(task_id, "REVOKED")
    later = site.send(f"work.apply_async([{key!r}], queue='parked-{key}')")
    for _ in (task_id, later):
        assert site.store.rpoplpush(f"parked-{key}", site.queue)
    assert site.wait_for_result(later) == key
    site.wait_until_free(task_id, later)
    assert site.runs(key) == [later]


def test_an_expired_task_frees_its_name(site, key):
    task_id = site.send(f"work.apply_async([{key!r}], countdown=1, expires=0.5)")
    site.wait_for_result(task_id, "REVOKED")
    check_runs_again(site, "work", key, task_id)
    assert task_id not in site.runs(key)


def test_a_task_that_no_worker_reaches_frees_its_name_when_it_expires(site, key):
    check_runs_again(site, "work", key, site.send(f"work.apply_async([{key!r}], queue='parked-{key}', expires=1)"))


def test_a_terminated_task_frees_its_name(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"work.delay({key!r})")
        site.wait_for(key, "began")
        site.send(f"app.control.revoke({task_id!r}, terminate=True)")
        site.wait_for_result(task_id, "REVOKED")
        site.wait_until_free(task_id)
    check_runs_again(site, "work", key, task_id)


# Kills and lost messages.


def test_a_killed_child_frees_the_name_after_the_ttl(expiring, key):
    with expiring.closed_gate(key):
        task_id = expiring.send(f"work.delay({key!r})")
        os.kill(expiring.wait_for(key, "began").pid, signal.SIGKILL)
    check_runs_again(expiring, "work", key, task_id)


def test_a_killed_worker_frees_the_names_of_its_running_and_its_prefetched_task(make_site, key):
    with make_site(ttl_s=SHORT_TTL_S, concurrency=1) as site:
        with site.closed_gate(key):
            running = site.send(f"work.delay({key!r})")
            site.wait_for(key, "began")
            prefetched = site.send(f"brief.delay({key!r})")
            site.wait_for_receipt(prefetched)
            site.kill(site.worker)
        site.start_worker()
        check_runs_again(site, "brief", key, prefetched)
        check_runs_again(site, "work", key, running)


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_task_that_a_killed_worker_had_prefetched_drops_no_calls(make_site, key, pool):
    with make_site(ttl_s=SHORT_TTL_S, concurrency=1, pool=pool) as site:
        with site.closed_gate(busy := new_key()):
            site.send(f"work.delay({busy!r})")
            site.wait_for(busy, "began")
            call = f"work.apply_async([{key!r}], countdown=0.1)"  # gevent would otherwise block in its full pool
            prefetched = site.send(call)
            worker = site.wait_for_signature(prefetched)
            until(lambda: site.client.describe(worker)[0].held_for > SHORT_TTL_S, "the worker renews its lease")
            assert site.send(call) == prefetched
            site.kill(site.worker)
        until(lambda: not site.client.describe(worker), "the worker's lease expires")
        later = site.send(call)
        assert (later != prefetched, site.send(call)) == (True, later)
        site.start_worker()
        assert site.wait_for_result(later) == key


def test_a_task_that_a_worker_returns_at_its_shutdown_still_drops_calls_and_is_signed_again(make_site, key):
    with make_site(ttl_s=SHORT_TTL_S) as site:
        task_id = site.send(call := f"work.apply_async([{key!r}], countdown=600)")
        worker = site.wait_for_signature(task_id)
        site.worker.terminate()
        until(lambda: site.worker.poll() is not None, "the worker exits")
        (lease,) = site.client.describe(worker)
        assert (lease.expires_in > 3000, site.send(call)) == (True, task_id)
        site.start_worker()
        site.wait_for_signature(task_id, other_than=worker)


def test_a_worker_that_has_lost_its_name_takes_it_again(make_site, key):
    with make_site() as site:
        task_id = site.send(call := f"work.apply_async([{key!r}], countdown=600)")
        (lease,) = site.client.describe(worker := site.wait_for_signature(task_id))
        site.client.break_lease(lease.token, "instead of an outage")
        until(lambda: [view for view in site.client.describe(worker) if view.token > lease.token], "it has a new lease")
        assert site.send(call) == task_id


def test_a_call_just_after_a_kill_is_sent_and_runs(site, key):
    with site.closed_gate(key):
        killed = site.send(f"work.delay({key!r})")
        os.kill(site.wait_for(key, "began").pid, signal.SIGKILL)
    (lock,) = until(lambda: [view for view in site.leases(killed) if seems_dead(view)], "the service notices")
    task_id = site.send(f"work.delay({key!r})")
    assert task_id != killed
    assert site.send(f"work.delay({key!r})") == task_id
    assert site.wait_for(key, "postponed").id == task_id
    site.client.break_lease(lock.token, "instead of waiting for its TTL")
    assert site.wait_for_result(task_id) == key
    site.wait_until_free(killed, task_id)


def test_a_task_with_acks_late_is_done_although_its_child_is_killed(expiring, key):
    with expiring.closed_gate(key):
        task_id = expiring.send(f"late.delay({key!r})")
        os.kill(expiring.wait_for(key, "began").pid, signal.SIGKILL)
        assert expiring.wait_for(key, "began", 2).id == task_id
    assert expiring.wait_for_result(task_id) == key
    expiring.wait_until_free(task_id)


@pytest.mark.parametrize("copies", [1, 2])
def test_a_task_that_is_redelivered_during_its_run_runs_once_for_each_delivery(site, key, copies):
    with site.closed_gate(key):
        task_id = site.send(f"late.delay({key!r})")
        site.wait_for(key, "began")
        for count in range(1, copies + 1):
            site.send(f"redeliver({task_id!r})")
            until(lambda n=count: len({event.pid for event in site.events(key, "polled")}) == n, "the copy waits")
        assert site.send(f"late.delay({key!r})") == task_id
    site.wait_for(key, "ended", 1 + copies)
    site.wait_until_free(task_id)
    assert site.wait_for_result(task_id) == key
    assert site.runs(key) == [task_id] * (1 + copies)
    assert site.events(key, "postponed") == []
    assert not any(task_id in message for message in site.store.hvals("unacked")), "it could be delivered again"
    check_runs_again(site, "late", key, task_id)


def test_a_redelivered_copy_does_the_work_if_the_first_run_is_killed(site, key):
    with site.closed_gate(key):
        task_id = site.send(f"late_once.delay({key!r})")
        first = site.wait_for(key, "began")
        site.send(f"redeliver({task_id!r})")
        site.wait_for(key, "polled")
        os.kill(first.pid, signal.SIGKILL)
        (lock,) = until(lambda: [view for view in site.leases(task_id) if seems_dead(view)], "the service notices")
        site.wait_for(key, "polled", len(site.events(key, "polled")) + 2)
        assert site.events(key, "postponed") == []
        site.client.break_lease(lock.token, "instead of waiting for its TTL")
    until(lambda: (site.read_outcome(task_id) or {}).get("result") == key, "the copy succeeds")
    site.wait_until_free(task_id)
    assert [event.kind for event in site.events(key, "began", "ended")] == ["began", "began", "ended"]


def test_the_reservations_that_a_worker_without_unique_leaves_drop_no_calls(make_site, key):
    with make_site(worker_bases=["Task"]) as site:
        ids = []
        for _ in range(5):  # more than a sender asks about
            with site.closed_gate(key):
                ids.append(site.send(f"work.delay({key!r})"))
                assert ids[-1] not in ids[:-1]
                assert site.send(f"work.delay({key!r})") == ids[-1]
            assert site.wait_for_result(ids[-1]) == key
            assert site.leases(ids[-1]), "the worker leaves the reservation"
        assert site.runs(key) == ids


def test_a_lost_message_frees_its_name_after_unique_for(site, key):
    task_id = site.send(f"brief.apply_async([{key!r}], queue='parked-{key}')")
    assert site.store.delete(f"parked-{key}")
    check_runs_again(site, "brief", key, task_id)


# The main cases in other setups. Each setup is one test, so that a sample of the tests starts few workers.


def check_main_cases(site: Site) -> None:
    test_24_equal_calls_at_once_get_one_id_and_one_run(site, new_key())
    test_arguments_are_equal_by_position_by_keyword_and_by_default(site, new_key())
    test_a_duplicate_during_a_run_gets_the_result_of_that_run(site, new_key())
    test_each_tenant_has_its_own_task_also_after_it_has_been_put_back(site, new_key())
    test_the_run_of_a_task_from_send_task_drops_a_duplicate(site, new_key())
    test_a_retry_runs(site, new_key(), "retry")
    test_a_retry_runs(site, new_key(), "autoretry")
    test_a_task_queues_its_own_successor(site, new_key())
    test_a_duplicate_in_a_workflow_takes_its_turn(site, new_key(), "chain")
    test_a_duplicate_in_a_workflow_takes_its_turn(site, new_key(), "chord")
    test_a_failure_frees_the_name(site, new_key())
    test_a_revoked_task_keeps_its_name_until_a_worker_discards_it(site, new_key())
    site.wait_until_free()


@pytest.mark.parametrize("pool", ["threads", "gevent"])
def test_other_pools(make_site, pool):
    with make_site(pool=pool) as site:
        check_main_cases(site)


@pytest.mark.parametrize("bases", ["Unique FlaskTask", "FlaskTask Unique"])
def test_with_the_base_class_of_flask(make_site, key, bases):
    with make_site(bases=bases.split()) as site:
        assert site.wait_for_result(site.send(f"name_flask_app.delay({key!r})")) == "unique_tasks"
        check_main_cases(site)


@pytest.mark.parametrize("bases", ["Unique DjangoTask", "DjangoTask Unique"])
def test_with_the_base_class_of_django(make_site, key, bases):
    with make_site(bases=bases.split()) as site:
        with site.closed_gate(key):
            site.send(f"send_on_commit({key!r})")
            task_id = site.wait_for(key, "began").id
            assert {view.holder for view in site.leases()} == {task_id}
        check_main_cases(site)
        assert site.runs(key) == [task_id]


def test_on_a_local_directory(make_site, tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    try:
        with make_site(f"local:{directory.path}") as site:
            check_main_cases(site)
    finally:
        if directory.is_running():
            directory.stop(retire=True)


def test_through_a_failover(make_site):
    held, queued = new_key(), new_key()
    with running_cluster() as cluster, make_site(cluster.endpoints) as site:
        with site.closed_gate(held):
            ids = {held: site.send(f"work.delay({held!r})")}
            site.wait_for(held, "began")
            with site.paused_worker():
                ids[queued] = site.send(f"work.delay({queued!r})")
                cluster.kill(cluster.wait_for_leader())
                assert site.send(f"work.delay({queued!r})") == ids[queued]
            until(lambda: not any(map(seems_dead, site.leases())), "the worker has reconnected")
            assert site.send(f"work.delay({held!r})") == ids[held]
        for key, task_id in ids.items():
            assert site.wait_for_result(task_id) == key
            assert site.runs(key) == [task_id]
        check_main_cases(site)


def test_on_the_oldest_celery(make_site):
    folder = Path(sys.prefix, "old-celery", OLDEST_CELERY)
    if not folder.is_dir():
        pytest.skip(f"Celery {OLDEST_CELERY} is not installed; run `make old-celery`")
    with make_site(first_on_path=[folder]) as site:
        assert site.send("celery.__version__") == OLDEST_CELERY
        check_main_cases(site)
        test_runs_from_send_task_take_turns_and_use_no_retries(site, new_key())
