"""A `with` block never loses its tooz lock in silence, whether to another thread or to another holder."""

import operator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from tooz import ToozError

from lessor import LeaseLost

from ..support.waiting import until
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


@contextmanager
def in_exit_stack(lock):
    with ExitStack() as stack:
        yield stack.enter_context(lock)


BLOCKS = {
    "plain": lambda lock: lock,
    "called": lambda lock: lock(),
    "nonblocking": lambda lock: lock(blocking=False),
    "timeout": lambda lock: lock(60),
    "shared": lambda lock: lock(shared=True),
    "exit stack": in_exit_stack,
}


def break_lock(start, lock, *, noticed=True):
    assert start("operator").get_lock(lock.name).break_()
    if noticed:
        until(lambda: not lock.is_still_owner(), "the holder to notice its loss")


@pytest.mark.parametrize("noticed", [True, False])
@pytest.mark.parametrize("form", BLOCKS)
def test_a_block_raises_if_its_lock_was_lost(start, form, noticed):
    lock = start("a").get_lock(b"x")
    with pytest.raises(ToozError, match="was lost") as raised, BLOCKS[form](lock):
        break_lock(start, lock, noticed=noticed)
    assert isinstance(raised.value.__cause__, LeaseLost)
    assert not lock.acquired
    with BLOCKS[form](lock):  # the loss does not carry over
        assert lock.is_still_owner()


def test_a_decorated_function_raises_if_its_lock_was_lost(start):
    """tooz has no decorator of its own, so projects build theirs on a block."""
    lock = start("a").get_lock(b"x")

    @in_exit_stack(lock(blocking=True))
    def resize():
        break_lock(start, lock)

    with pytest.raises(ToozError, match="was lost"):
        resize()


def test_a_loss_does_not_mask_the_error_of_the_block(start):
    lock = start("a").get_lock(b"x")
    with pytest.raises(KeyError), lock:  # noqa: PT012
        break_lock(start, lock)
        raise KeyError
    assert not lock.acquired


@pytest.mark.parametrize("acquires_again", [False, True])
def test_a_block_cannot_hide_a_loss_by_releasing_its_lock(start, acquires_again):
    lock = start("a").get_lock(b"x")
    with pytest.raises(ToozError, match="was lost"), lock:  # noqa: PT012
        break_lock(start, lock)
        assert not lock.release()
        assert not acquires_again or lock.acquire()
    assert not lock.acquired


def test_a_block_raises_if_it_loses_the_lock_that_it_has_acquired_again(start):
    lock = start("a").get_lock(b"x")
    with pytest.raises(ToozError, match="was lost"), lock:  # noqa: PT012
        assert lock.release()
        assert lock.acquire()
        break_lock(start, lock)


def test_a_block_that_has_lost_its_lock_leaves_the_next_holder_alone(start):
    lock = start("a").get_lock(b"x")
    with pytest.raises(ToozError, match="was lost"), lock:  # noqa: PT012
        break_lock(start, lock)
        elsewhere(lock.__enter__)
    assert lock.is_still_owner()
    lock.__exit__(None, None, None)
    assert not lock.acquired
