"""No other thread can take a tooz lock away from a `with` block in silence."""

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


def test_a_block_that_has_released_its_lock_leaves_the_next_block_alone(start):
    lock = start("a").get_lock(b"x")
    with lock:
        assert lock.release()
        elsewhere(lock.__enter__)
    assert lock.is_still_owner()


def test_a_block_raises_only_if_another_thread_has_stopped_its_coordinator(start):
    first, second = start("a"), start("b")
    with first.get_lock(b"x"):
        first.stop()
    with pytest.raises(ToozError, match="another thread stopped the coordinator"), second.get_lock(b"x"):
        elsewhere(second.stop)
