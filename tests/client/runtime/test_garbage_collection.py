"""Garbage collection cleans up abandoned objects on any thread, including a client's own.

It closes unfinished generators, which exits every `with` block inside them.
"""

import asyncio
import gc
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from typing import Any
from unittest import mock

import pytest

import lessor
import lessor.aio
from lessor.actors.embedded import Embedded
from lessor.core.effects import Role

from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until

Job = Callable[[lessor.Client], Iterator[object]]


def in_with(make: Callable[[lessor.Client], AbstractContextManager[Any]]) -> Job:
    def job(client: lessor.Client) -> Iterator[object]:
        with make(client):
            yield

    return job


def released_manually(client: lessor.Client) -> Iterator[object]:
    lease = client.acquire("x", ttl=600, timeout=60)
    try:
        yield
    finally:
        lease.release()


def lock_released_manually(client: lessor.Client) -> Iterator[object]:
    lock = client.lock("x", ttl=600, timeout=60)
    lock.acquire()
    try:
        yield
    finally:
        lock.release()


def tasks(client: lessor.Client) -> Iterator[object]:
    with client.workers(["x", "y"], 2, ttl=600) as workers:
        yield next(workers)


JOBS: dict[str, Job] = {
    "lock": in_with(lambda client: client.lock("x", ttl=600, timeout=60)),
    "lease": in_with(lambda client: client.acquire("x", ttl=600, timeout=60)),
    "semaphore": in_with(lambda client: client.semaphore("x", 1)),
    "reentrant lock": in_with(lambda client: client.reentrant_lock("x")),
    "cached lock": in_with(lambda client: client.cached_lock("x", ttl=600, idle=0)),
    "leadership": in_with(lambda client: client.election("x").campaign()),
    "released by hand": released_manually,
    "lock released by hand": lock_released_manually,
    "workers": tasks,
}


def end_in_thread_of(client: lessor.Client, job: Iterator[object]) -> threading.Event:
    """End a job as the collector may do it; return what is set afterwards."""
    ended = threading.Event()

    def end() -> None:
        job.close()  # type: ignore[attr-defined]
        ended.set()

    client._connection.run_soon(end)
    return ended


@pytest.mark.parametrize("kind", mostly_slow(JOBS))
def test_what_is_collected_in_the_clients_own_thread_is_released(client: lessor.Client, kind: str) -> None:
    job = JOBS[kind](client)
    next(job)
    assert client.describe("x")
    assert end_in_thread_of(client, job).wait(60), "the client waits for itself"
    until(lambda: client.leases() == [], "all is released")


def test_two_clients_do_not_wait_for_each_other(node: Embedded, client: lessor.Client) -> None:
    with lessor.connect(node.endpoints, "other") as other:
        both = threading.Barrier(2)

        def job(client: lessor.Client) -> Iterator[object]:
            with client.lock("x", ttl=600, timeout=60):
                try:
                    yield
                finally:
                    both.wait(60)

        jobs = [job(client), job(other)]
        for each in jobs:
            next(each)
        ends = [end_in_thread_of(other, jobs[0]), end_in_thread_of(client, jobs[1])]
        assert all(end.wait(60) for end in ends), "each waits for the other"
        until(lambda: client.leases() == other.leases() == [], "all is released")


def test_what_is_collected_in_a_thread_of_the_node_is_released(node: Embedded) -> None:
    """The node could not respond while its own thread waits."""
    with lessor.connect(node.endpoints, "collected", request_timeout=600) as client:
        job = JOBS["lock"](client)
        next(job)
        ended = threading.Event()

        def end(_: object) -> None:
            job.close()  # type: ignore[attr-defined]
            ended.set()

        node._node.request_report(Role.LEARNER, end)
        assert ended.wait(60), "the node waits for itself"
        until(lambda: client.leases() == [], "it is released")


def test_a_request_in_a_clients_own_thread_fails_instead_of_waiting(client: lessor.Client) -> None:
    errors: list[BaseException] = []

    def query() -> None:
        try:
            client.acquire("x")
        except lessor.Unavailable as error:
            errors.append(error)

    with client.acquire("y"):
        client._connection.run_soon(query)
        until(lambda: errors, "the request has failed")
    assert "garbage collector" in str(errors[0])
    assert client.describe("x") == []


def test_a_client_can_be_closed_in_its_own_thread(node: Embedded) -> None:
    client = lessor.connect(node.endpoints)
    lease = client.acquire("closed", ttl=600, timeout=60)

    def job() -> Iterator[object]:
        with client:
            yield

    closing = job()
    next(closing)
    assert end_in_thread_of(client, closing).wait(60)
    until(lambda: not lease.held, "it is released")


class Forgotten:
    """Something that only the collector can free, since its job refers to it. The collector ends its watch first."""

    job: Any


def test_workers_that_are_collected_leave_no_task(client: lessor.Client) -> None:
    def begin() -> None:
        forgotten = Forgotten()

        def job() -> Iterator[object]:
            with client.workers(["x", "y"], 2, ttl=600) as workers:
                yield workers.take(timeout=60), forgotten

        forgotten.job = job()
        assert next(forgotten.job)

    begin()
    gc.collect()
    until(lambda: client.leases() == [], "all is released")


@pytest.mark.slow
def test_workers_of_an_asyncio_client_that_are_collected_leave_no_task(node: Embedded) -> None:
    async def begin(client: lessor.aio.Client) -> None:
        forgotten = Forgotten()

        async def job() -> AsyncIterator[object]:
            async with client.workers(["x", "y"], 2, ttl=600) as workers:
                yield await workers.take(timeout=60), forgotten

        forgotten.job = job()
        assert await anext(forgotten.job)

    async def body() -> None:
        async with lessor.aio.connect(node.endpoints, "collected workers") as client:
            await begin(client)
            gc.collect()
            async with asyncio.timeout(60):
                while await client.leases():
                    pass

    asyncio.run(body())


def test_a_watch_of_an_asyncio_client_can_be_closed_after_its_feed_was_collected(node: Embedded) -> None:
    async def body() -> None:
        async with lessor.aio.connect(node.endpoints, "collected watch") as client, client.watch("x") as watch:
            collected = watch._finalizer
            assert collected is not None
            collected()
            await watch.close()
            assert watch.closed

    asyncio.run(body())


def test_workers_whose_watch_fails_to_close_release_their_tasks(
    client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    workers = client.workers(["x", "y"], 2, ttl=600)
    assert workers.take(timeout=60)
    monkeypatch.setattr(type(workers._watch), "close", mock.Mock(side_effect=RuntimeError("interrupted")))
    with pytest.raises(RuntimeError, match="interrupted"):
        workers.close()
    assert client.leases() == []


LOCKS: dict[str, Callable[[lessor.Client], Any]] = {
    "lock": lambda client: client.lock("x", ttl=600),
    "try_lock": lambda client: client.try_lock("x", ttl=600),
    "lock_any": lambda client: client.lock_any(["x"], ttl=600),
    "semaphore": lambda client: client.semaphore("x", 1, ttl=600),
    "reentrant lock": lambda client: client.reentrant_lock("x", ttl=600),
    "cached lock": lambda client: client.cached_lock("x", ttl=600),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOCKS)
def test_a_lock_that_was_entered_by_hand_stays_held_without_its_object(client: lessor.Client, kind: str) -> None:
    lease = LOCKS[kind](client).__enter__()
    gc.collect(1)
    client.ping()  # its thread has now seen what was collected
    assert client.validate(lease.token)
    assert lease.release()


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*LOCKS, "lease"])
def test_only_a_release_by_the_collector_is_logged(
    client: lessor.Client, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    make = LOCKS.get(kind, lambda client: client.acquire("x", ttl=600))
    with make(client):
        pass
    client.ping()
    assert "garbage collected" not in caplog.text
    ExitStack().enter_context(make(client))
    until(lambda: not client.leases() and "'x' because its block was garbage collected" in caplog.text, "it is logged")


@pytest.fixture
def short_interval(monkeypatch):
    monkeypatch.setattr("lessor.client.shared.engine.loss_log.INTERVAL_MS", 1)


def wait_for_reports(client, caplog):
    """Return once the client has reported everything that was dropped so far."""
    token = client.lock(lessor.read("sentinel"), ttl=600).__enter__().token
    until(
        lambda: gc.collect() >= 0 and client.ping() >= 0 and f"'sentinel' (token {token})" in caplog.text,
        "it is logged",
    )


@pytest.mark.usefixtures("short_interval")
@pytest.mark.parametrize(
    "kept", [pytest.param(0, id="lock", marks=pytest.mark.deep), pytest.param(1, id="lease", marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("kind", LOCKS)
def test_a_lock_that_was_entered_by_hand_is_reported_once_its_lease_is_dropped_too(client, caplog, kind, kept):
    objects = [LOCKS[kind](client)]
    objects.append(objects[0].__enter__())
    del objects[1 - kept]
    wait_for_reports(client, caplog)
    assert "'x'" not in caplog.text
    objects.clear()
    wait_for_reports(client, caplog)
    assert caplog.text.count("'x' (token") == 1
    assert client.describe("x")


@pytest.mark.slow
@pytest.mark.usefixtures("short_interval")
def test_a_lock_that_was_exited_or_is_held_on_purpose_is_not_reported(client, caplog):
    for lock in client.lock("x1", ttl=600, wait_for_release=False), client.cached_lock("x2", idle=600, tenure=600):
        lock.__enter__()
        lock.__exit__(None, None, None)
    del lock
    client.lock("x3", ttl=600).acquire()
    client.lock("x4", ttl=600, detached=True, auto_renew=False).__enter__()
    wait_for_reports(client, caplog)
    assert "'x" not in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("short_interval")
@pytest.mark.parametrize("kind", mostly_deep([*LOCKS, "cancel_on_loss", "exit stack"], keep=2))
def test_an_asyncio_lock_that_was_entered_and_dropped_is_reported(node, client, caplog, kind):
    async def body():
        async with lessor.aio.connect(node.endpoints, client.namespace) as own, asyncio.timeout(60):
            lock = LOCKS[kind](own) if kind in LOCKS else own.lock("x", ttl=600, cancel_on_loss=True)
            await (AsyncExitStack().enter_async_context(lock) if kind == "exit stack" else lock.__aenter__())
            del lock
            while "still holding 'x'" not in caplog.text:
                await own.ping()
                gc.collect()
            assert await own.describe("x")

    asyncio.run(body())


def test_a_cached_lock_that_is_entered_by_hand_returns_the_same_lease_again(client):
    lock, leases = client.cached_lock("x", ttl=600, idle=600, tenure=600), []
    for _ in range(2):
        leases.append(lock.__enter__())
        lock.__exit__(None, None, None)
    assert leases[0] is leases[1]
