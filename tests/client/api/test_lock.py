"""A lock works like those of `threading`: acquire, release from any thread, locked, owned, and clear errors."""

import asyncio
import threading
from collections.abc import Callable

import pytest

import lessor
from lessor import AcquireTimeout, LockMisused, Unavailable
from lessor.actors.embedded import Embedded

from ...support.timeouts import escalating_timeouts
from ...support.waiting import until
from .. import loops


def acquire_result(acquire: Callable[[float], bool]) -> bool:
    """Acquire with a short timeout, and return the result. Try a longer timeout if the service did not respond."""
    outcomes: list[Exception] = []
    for timeout in escalating_timeouts(0.1):
        try:
            return acquire(timeout)
        except (AcquireTimeout, Unavailable) as error:
            outcomes.append(error)
    raise AssertionError(f"there was never a response: {outcomes}")


def test_acquire_release_locked_and_owned(client: lessor.Client) -> None:
    lock, other = client.lock("x", ttl=30), client.lock("x")
    assert (lock.locked(), lock.owned(), lock.lease) == (False, False, None)
    assert lock.acquire() is True
    assert lock.lease is not None
    assert lock.lease.held
    assert (lock.locked(), lock.owned(), other.locked(), other.owned()) == (True, True, True, False)
    assert other.acquire(blocking=False) is False
    assert acquire_result(lambda timeout: other.acquire(timeout=timeout)) is False
    assert other.acquire(True, 0) is False
    lock.release()
    assert (lock.locked(), lock.owned(), lock.lease) == (False, False, None)
    assert other.acquire(blocking=False) is True
    other.release()


def test_any_thread_may_release_it(client: lessor.Client) -> None:
    lock = client.lock("x")
    assert lock.acquire()
    thread = threading.Thread(target=lock.release)
    thread.start()
    thread.join(60)
    assert not lock.owned()
    assert not lock.locked()


def test_threads_sharing_a_lock_object_take_turns(client: lessor.Client) -> None:
    lock, outcomes = client.lock("x"), []
    assert lock.acquire()

    def work() -> None:
        outcomes.append(lock.acquire())
        lock.release()

    thread = threading.Thread(target=work)
    thread.start()
    until(lambda: any(view.waiting for view in client.describe("x")), "the other thread waits")
    assert outcomes == []
    lock.release()
    thread.join(60)
    assert outcomes == [True]
    assert not lock.locked()


def test_releasing_an_unacquired_lock_is_refused(client: lessor.Client) -> None:
    lock = client.lock("x")
    with pytest.raises(LockMisused, match="'x' was not acquired through this lock"):
        lock.release()
    assert lock.acquire()
    lock.release()
    with pytest.raises(RuntimeError, match="or has already been released"):
        lock.release()
    assert lock.acquire()
    assert lock.lease is not None
    lock.lease.release()
    with pytest.raises(LockMisused):
        lock.release()


def test_acquiring_a_held_lock_again_is_refused_instead_of_deadlocking(client: lessor.Client) -> None:
    lock = client.lock("x")
    assert lock.acquire()
    with pytest.raises(LockMisused, match="would wait forever; release it first"):
        lock.acquire()
    assert lock.acquire(blocking=False) is False
    assert acquire_result(lambda timeout: lock.acquire(timeout=timeout)) is False, (
        "another thread could release it meanwhile"
    )
    assert lock.owned()
    lock.release()
    assert not lock.locked()


def test_a_read_lock_can_be_acquired_several_times(client: lessor.Client) -> None:
    lock = client.read_lock("x")
    assert lock.acquire()
    assert lock.acquire()
    assert len(client.describe("x")) == 2
    lock.release()
    assert lock.owned()
    lock.release()
    assert not lock.owned()
    with pytest.raises(LockMisused):
        lock.release()


def test_concurrent_releases_release_one_lease_each(client: lessor.Client) -> None:
    lock, errors = client.read_lock("x"), []
    barrier = threading.Barrier(5)

    def release() -> None:
        barrier.wait(60)
        try:
            lock.release()
        except LockMisused as error:
            errors.append(error)

    for _ in range(4):
        assert lock.acquire()
    threads = [threading.Thread(target=release) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert (len(errors), client.describe("x"), lock.owned()) == (1, [], False)


def test_release_reports_a_lost_lease_and_the_lock_stays_usable(client: lessor.Client) -> None:
    lock = client.lock("x")
    for _ in range(2):
        assert lock.acquire()
        assert lock.lease is not None
        client.break_lease(lock.lease.token, "host h7 is gone")
        until(lambda: not lock.owned(), "the loss is reported")
        with pytest.raises(lessor.LeaseLost, check=lambda error: error.loss is lessor.Loss.BROKEN):
            lock.release()
        with pytest.raises(LockMisused):
            lock.release()
    assert lock.acquire()
    assert lock.lease is not None
    client.break_lease(lock.lease.token, "again")
    until(lambda: not lock.owned(), "the loss is reported")
    assert lock.acquire(), "without a release of what was lost"
    lock.release()
    with pytest.raises(LockMisused):
        lock.release()


def test_a_lease_stays_held_when_its_lock_object_is_dropped(client: lessor.Client) -> None:
    assert client.lock("x", ttl=None).acquire()
    assert [view.waiting for view in client.describe("x")] == [False]
    assert client.lock("x").acquire(blocking=False) is False


def test_with_and_acquire_can_be_combined(client: lessor.Client) -> None:
    lock = client.lock("x")
    with lock as lease:
        assert lock.owned()
        assert lock.lease is lease
        with pytest.raises(LockMisused):
            lock.acquire()
        lock.release()
        assert not lease.held
        with pytest.raises(LockMisused):
            lock.release()
    assert lock.acquire()
    with client.lock("y"):
        lock.release()


@pytest.mark.slow
def test_acquire_uses_the_locks_timeout_and_can_be_cancelled(client: lessor.Client) -> None:
    lock, outcomes = client.lock("x", timeout=0.1), []
    with client.lock("x"):
        assert acquire_result(lambda timeout: lock.acquire(timeout=timeout)) is False
        with pytest.raises((AcquireTimeout, Unavailable)):  # the second if the machine stalls
            lock.acquire()

        def wait() -> None:
            with pytest.raises(lessor.AcquireCancelled):
                lock.acquire(timeout=None)
            outcomes.append("cancelled")

        thread = threading.Thread(target=wait)
        thread.start()
        until(lock.cancel, "somebody waits")
        thread.join(60)
    assert outcomes == ["cancelled"]
    assert lock.acquire(timeout=60)
    lock.release()


@pytest.mark.parametrize(
    ("how", "text"),
    [
        ({"blocking": False, "timeout": 5}, "a timeout requires blocking=True"),
        ({"timeout": -5}, "timeout must be between 0 s and"),
        ({"blocking": "yes"}, "blocking"),
    ],
)
def test_invalid_acquire_arguments_are_refused(client: lessor.Client, how: dict[str, object], text: str) -> None:
    lock = client.lock("x")
    with pytest.raises(lessor.BadRequest, match=text):
        lock.acquire(**how)
    assert not lock.locked()


def test_the_asyncio_lock_has_the_same_methods(node: Embedded) -> None:
    async def use() -> None:
        async with lessor.aio.connect(node.endpoints, "tasks") as client:
            lock, other = client.lock("x"), client.lock("x")
            with pytest.raises(LockMisused):
                await lock.release()
            assert await lock.acquire()
            with pytest.raises(LockMisused):
                await lock.acquire()
            assert await lock.locked()
            assert lock.owned()
            assert not await other.acquire(blocking=False)
            later = asyncio.create_task(lock.acquire())
            await loops.until(client.waiting, "the other task waits")
            await lock.release()
            assert await later
            await lock.release()  # acquired by the other task
            assert not lock.owned()
            with pytest.raises(lessor.BadRequest, match="cancel_on_loss requires `async with`"):
                await client.lock("x", cancel_on_loss=True).acquire()

    asyncio.run(use())


@pytest.mark.parametrize("how", ["lease", "lock", "with"])
def test_a_release_that_does_not_wait_returns_before_the_response(client: lessor.Client, monkeypatch, how) -> None:
    lock = client.lock("x", wait_for_release=how != "with")
    lease = lock.__enter__() if how == "with" else lock.acquire() and lock.lease
    with monkeypatch.context() as patch:
        patch.setattr(client._connection.protocol, "receive", lambda *_: None)  # no response arrives
        patch.setattr(client._connection, "request", None)
        if how == "with":
            lock.__exit__(None, None, None)
        else:
            assert {"lease": lease, "lock": lock}[how].release(wait=False) in (True, None)
        assert (lease.held, lease.state, lock.owned()) == (False, lessor.LeaseState.RELEASED, False)
    assert client.acquire("x", timeout=60).token > lease.token


@pytest.mark.slow
def test_closing_waits_for_the_releases_of_detached_leases(node, client: lessor.Client, monkeypatch) -> None:
    with lessor.connect(node.endpoints, client.namespace) as leaving:
        leases = [leaving.acquire(f"x{number}", ttl=600, detached=True) for number in range(40)]
        monkeypatch.setattr("lessor.client.sansio.send_window.WINDOW", 2)  # the end of the session overtakes the rest
        for lease in leases:
            lease.release(wait=False)
    assert [lease.name for lease in leases if client.describe(lease.name)] == []
