"""Temporarily running out of file descriptors or threads loses neither the client nor its leases.

Running out of memory may lose both, but then every caller is notified.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest import mock

import pytest

import lessor
import lessor.aio
from lessor.actors.embedded import Embedded
from lessor.client.sansio.protocol import Protocol
from lessor.client.sync import connection
from lessor.platforms import native
from lessor.platforms.fd_limits import NoDescriptors
from lessor.transport import sockets

from ...support.nodes import running_node
from ...support.shortages import Panic, refuse_thread

START = "_start_joinable_thread"
"""What `threading.Thread` calls."""


class Shortage:
    """Replaces the function that opens connections and lets the next `left` calls fail."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left = 0
        self._open = sockets.connect_monitored_dealer
        monkeypatch.setattr(sockets, "connect_monitored_dealer", self)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        if self.left:
            self.left -= 1
            raise NoDescriptors("this process has no file descriptors left")
        return self._open(*arguments, **options)


@pytest.mark.slow
def test_the_first_request_waits_for_free_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    shortage = Shortage(monkeypatch)
    with running_node() as node, lessor.connect(node.endpoints) as client:
        shortage.left = 5
        with client.lock("job", ttl=60, timeout=60) as lease:
            assert lease.held
        assert shortage.left == 0


@pytest.mark.slow
def test_a_timeout_for_lack_of_descriptors_names_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    shortage = Shortage(monkeypatch)
    with running_node() as node, lessor.connect(node.endpoints, request_timeout=0.5) as client:
        shortage.left = 10**9
        with pytest.raises(lessor.Unavailable, match="no file descriptors left") as raised:
            client.describe("job")
        assert not raised.value.indefinite
        shortage.left = 0


@pytest.mark.slow
@pytest.mark.parametrize("again", [False, True])
def test_a_client_whose_thread_cannot_start_works_later_and_closes_quietly(
    monkeypatch: pytest.MonkeyPatch, *, again: bool
) -> None:
    """A container may limit the number of threads."""

    with running_node() as node, lessor.connect(node.endpoints) as client:
        with monkeypatch.context() as patched:
            patched.setattr(threading, START, refuse_thread)
            patched.setattr(native, "start_bare_thread", refuse_thread)
            with pytest.raises(RuntimeError, match="can't start new thread"):
                client.acquire("job")
            if not again:
                client.close()
        if again:
            assert client.acquire("job", timeout=60).held


def let_fail(monkeypatch: pytest.MonkeyPatch, protocol: Protocol, error: type[BaseException]) -> None:
    """Let the client fail when it receives something, and lack memory twice when it notifies its callers."""
    fail_all, shortage = protocol.fail_all, iter([MemoryError, MemoryError])

    def fail(cause: lessor.LessorError) -> None:
        for lack in shortage:
            raise lack
        fail_all(cause)

    monkeypatch.setattr(protocol, "fail_all", fail)
    monkeypatch.setattr(protocol, "receive", mock.Mock(side_effect=error))


@pytest.mark.slow
@pytest.mark.parametrize("error", [MemoryError, Panic])
def test_an_out_of_memory_failure_reaches_all_callers_once_memory_is_available(
    client: lessor.Client, monkeypatch: pytest.MonkeyPatch, error: type[BaseException]
) -> None:
    lease = client.acquire("x", ttl=600, timeout=60)
    let_fail(monkeypatch, client._connection.protocol, error)
    with pytest.raises(lessor.Unavailable, match="the client's thread failed"):
        client.describe("x")
    assert lease.lost.wait(60)
    with pytest.raises(lessor.ClientClosed):
        client.describe("x")


def test_callers_do_not_hang_when_the_client_thread_dies_silently(
    client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "ENGINE_CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    monkeypatch.setattr(client._connection.protocol, "fail_all", lambda _: 1 / 0)
    monkeypatch.setattr(client._connection.protocol, "take_output", lambda: 1 / 0)
    for _ in range(2):
        with pytest.raises(lessor.Unavailable, match="thread has failed"):
            client.describe("x")


@pytest.fixture
def no_threads(monkeypatch: pytest.MonkeyPatch) -> Callable[[], AbstractContextManager[None]]:
    """Return a context in which no thread can be started."""

    @contextmanager
    def shortage() -> Iterator[None]:
        with monkeypatch.context() as patched:
            patched.setattr(threading, START, refuse_thread)
            yield

    return shortage


def test_an_asyncio_client_closes_without_a_thread(
    node: Embedded, no_threads: Callable[[], AbstractContextManager[None]]
) -> None:
    async def body() -> None:
        client = lessor.aio.connect(node.endpoints, "closes without a thread")
        lease = await client.acquire("x", ttl=600, timeout=60)
        async with client.watch("x"):
            with no_threads():
                await asyncio.wait_for(client.close(), 60)
        await asyncio.wait_for(client.close(), 60)
        assert not lease.held

    asyncio.run(body())


@pytest.mark.slow
def test_an_asyncio_client_that_fails_without_a_thread_notifies_all_callers(
    node: Embedded,
    monkeypatch: pytest.MonkeyPatch,
    no_threads: Callable[[], AbstractContextManager[None]],
    request: pytest.FixtureRequest,
) -> None:
    async def body() -> None:
        async with lessor.aio.connect(node.endpoints, request.node.name) as client:  # its lease stays behind
            lease = await client.acquire("x", ttl=600, timeout=60)
            let_fail(monkeypatch, client._connection.protocol, Panic)
            with no_threads(), pytest.raises(lessor.Unavailable, match="the client's thread failed"):
                await asyncio.wait_for(client.describe("x"), 60)
            await asyncio.wait_for(lease.lost.wait(), 60)

    asyncio.run(body())


def test_a_watch_closes_without_a_thread(
    client: lessor.Client, no_threads: Callable[[], AbstractContextManager[None]]
) -> None:
    with client.watch("x") as watch, no_threads():
        watch.close()
    assert watch.closed
