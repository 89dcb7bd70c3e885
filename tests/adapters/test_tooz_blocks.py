"""No other thread can take a tooz lock away from a `with` block in silence."""

import operator
from concurrent.futures import ThreadPoolExecutor

import pytest
from tooz import ToozError

from .test_tooz import long_timeout, start  # noqa: F401 - fixtures

# ruff: noqa: F811 - tests take the imported fixture as an argument


def elsewhere(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result(60)


def test_release_leaves_the_block_of_another_thread_alone(start):
    lock = start("a").get_lock(b"x")
    with lock:
        with pytest.raises(ToozError, match="another thread holds it"):
            elsewhere(lock.release)
        assert lock.is_still_owner()
    assert not lock.acquired


def test_an_acquired_lock_can_be_handed_over_and_a_block_can_end_in_another_thread(start):
    lock = start("a").get_lock(b"x")
    assert lock.acquire()
    assert elsewhere(lock.release)
    lock.__enter__()
    elsewhere(lock.__exit__, None, None, None)
    assert not lock.acquired


def test_a_block_may_release_its_lock_and_acquire_it_again(start):
    lock = start("a").get_lock(b"x")
    with lock:
        assert lock.release()
        assert lock.acquire()
    assert not lock.acquired


@pytest.mark.parametrize("method", ["__enter__", "acquire"])
def test_a_block_that_has_released_its_lock_leaves_the_next_holder_alone(start, method):
    lock = start("a").get_lock(b"x")
    with lock:
        assert lock.release()
        elsewhere(getattr(lock, method))
    assert lock.is_still_owner()


@pytest.mark.parametrize("run", [elsewhere, operator.call])
def test_a_block_raises_if_its_coordinator_was_stopped(start, run):
    coordinator = start("a")
    with pytest.raises(ToozError, match="coordinator was stopped"), coordinator.get_lock(b"x"):
        run(coordinator.stop)
