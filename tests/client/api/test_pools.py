"""`lock_any` for several names, and nested in other locks."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, DeadlockDetected, LockMisused

from ...support.waiting import until
from .test_conformance import api, call, outcome, scenario  # noqa: F401 - `api` is a fixture

# ruff: noqa: F811 - tests take the imported fixture as an argument

GPUS = [("gpu", str(number)) for number in range(500)]


def list_paths(lease):
    return [resource.path for resource in lease.resources]


def use(lock):
    with lock as lease:
        return list_paths(lease)


def count_waiters(client):
    return sum(view.waiting for view in client.leases())


@contextmanager
def waiting(client, lock):
    before = count_waiters(client)
    with ThreadPoolExecutor(1) as threads:
        waiter = threads.submit(use, lock)
        try:
            until(lambda: waiter.done() or count_waiters(client) > before, "it waits")
            yield waiter
        finally:
            lock.cancel()


@scenario
async def test_several_names_are_taken_together_or_not_at_all(api):
    lock = pickle.loads(pickle.dumps(api.module.lock_any(GPUS[:3], count=2, timeout=0)))
    with api.observer.lock(GPUS[0]):
        assert not await call(lock.locked)
        assert await api.inside(lock, list_paths) == GPUS[1:3]
        with api.observer.lock(GPUS[1]):
            assert await call(lock.locked)
            assert await outcome(api.inside, lock) is AcquireTimeout
            assert len(api.observer.leases()) == 2


@pytest.mark.parametrize(("size", "count"), [(2, 0), (2, 3), (2, True), (2, 1.0), (100, 65), (1025, 2)])
def test_a_count_that_could_not_work_is_refused_at_once(size, count):
    with pytest.raises(BadRequest, match="count"):
        lessor.lock_any([("gpu", number) for number in range(size)], count=count)


def test_a_holder_hears_of_a_waiter_that_no_try_overtakes(client):  # P7
    with client.lock_any(GPUS[:2]) as lease, waiting(client, client.lock_any(GPUS[:2], count=2)) as waiter:
        assert lease.contended.wait(60)
        assert not client.lock_any(GPUS[:2]).acquire(False)
        lease.release()
        assert waiter.result(60) == GPUS[:2]


def test_nesting_is_refused_only_if_too_few_names_remain(client):
    pair = client.lock_any(GPUS[:3], count=2)
    with pair:
        assert use(client.lock_any(GPUS[:3]))
        for inner in (pair, client.lock_any(GPUS[:3], count=2)):
            with pytest.raises(LockMisused):
                use(inner)


@pytest.mark.parametrize("inner", ["lock_all", "lock_any"])
@pytest.mark.parametrize("ahead", ["lock_all", "lock_any"])
def test_nesting_behind_a_waiter_that_needs_the_outer_lock_is_refused(client, ahead, inner):
    both = client.lock_all(GPUS[:2]) if ahead == "lock_all" else client.lock_any(GPUS[:2], count=2)
    with client.lock(GPUS[0]), waiting(client, both), pytest.raises(LockMisused, match="is ahead"):
        use(getattr(client, inner)(GPUS[1:2]))


@pytest.mark.parametrize(("ahead", "inner"), [("lock_any", "lock_all"), ("lock_all", "lock_any")])
def test_a_nested_wait_with_a_way_out_goes_on(client, monkeypatch, ahead, inner):
    def check_and_free(*arguments):
        other._release_in_background()
        return check(*arguments)

    leases = lessor.client.shared.task_leases.EnclosingLeases
    other, check = client.acquire([lessor.write(*name) for name in GPUS[1:3]]), leases.find_deadlock
    monkeypatch.setattr(leases, "find_deadlock", check_and_free)
    with client.lock(GPUS[0]), waiting(client, getattr(client, ahead)(GPUS[:2])):
        assert GPUS[2] in use(getattr(client, inner)(GPUS[1:3]))


def test_a_wait_for_a_pool_takes_part_in_deadlock_detection(node, client):
    def take_in_reverse():
        with own.lock("gpu"), own.lock("disk", timeout=60):
            pass

    own = lessor.connect(node.endpoints, client.namespace, detect_deadlocks=True)
    with own, ThreadPoolExecutor(1) as threads, own.lock("disk"):
        threads.submit(take_in_reverse)
        until(lambda: count_waiters(client), "the other thread waits")
        with pytest.raises(DeadlockDetected):
            use(own.lock_any(GPUS[:20], timeout=60))
