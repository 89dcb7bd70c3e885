"""A callback is either run or rejected on registration, never silently dropped (P8)."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

import lessor
from lessor import LeaseState
from lessor.actors.embedded import Embedded
from lessor.client.sansio import held_leases
from lessor.core.wire.commands import EndSession

from ...support.tiers import mostly_slow
from ...support.waiting import until
from ..loops import Client, run_with_client


async def coroutine(*_: object) -> None:
    pytest.fail("the body ran")


def generator(*_: object) -> Iterator[None]:
    yield


async def async_generator(*_: object) -> AsyncIterator[None]:
    yield


class AsyncCallable:
    async def __call__(self, *_: object) -> None:
        pytest.fail("the body ran")


@pytest.mark.parametrize(
    "callback", mostly_slow([coroutine, functools.partial(coroutine, 1), AsyncCallable(), generator, async_generator])
)
def test_the_blocking_client_refuses_callbacks_that_it_cannot_run(client: lessor.Client, callback: Any) -> None:
    with client.lock("held") as lease:
        uses: list[Callable[[], object]] = [
            lambda: client.lock("x", on_lost=callback),
            lambda: client.acquire("x", on_lost=callback),
            lambda: client.resume(lease.ticket(), on_lost=callback),
            lambda: client.recover(on_lost=callback),
            lambda: client.singleton("x", on_lost=callback),
            lambda: client.semaphore("x", 1).acquire(on_lost=callback),
            lambda: client.election("x").campaign(on_lost=callback),
            lambda: client.on_session_end(callback),
            lambda: lease.on_change(callback),
        ]
        for use in uses:
            with pytest.raises(lessor.BadRequest, match=r"the callback .* is a (generator|coroutine function)"):
                use()
    assert client.leases() == []


@pytest.mark.parametrize("callback", [generator, async_generator])
def test_the_asyncio_client_refuses_generators(node: Embedded, callback: Any) -> None:
    with pytest.raises(lessor.BadRequest, match="is a generator"):
        lessor.aio.connect(node.endpoints).lock("x", on_lost=callback)


def test_the_blocking_client_logs_a_coroutine_that_a_callback_returns(
    client: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    lease = client.acquire("x", on_lost=lambda lease: coroutine(lease.name))
    client.break_lease(lease.token, "for a test")
    until(lambda: "returned the coroutine coroutine, which the blocking client cannot run" in caplog.text, "the log")


def test_a_callback_need_not_be_hashable(client: lessor.Client) -> None:
    @dataclass
    class Recorder:
        name: str = ""

        def __call__(self, lease: lessor.Lease) -> None:
            self.name = lease.name

    recorder = Recorder()
    client.break_lease(client.acquire("x", on_lost=recorder).token, "for a test")
    assert until(lambda: recorder.name, "it is called") == "x"


def test_the_asyncio_client_runs_coroutine_callbacks(node: Embedded, client: lessor.Client) -> None:
    async def body(client: Client) -> None:
        calls: asyncio.Queue[str] = asyncio.Queue()

        async def record(name: str, *_: object) -> None:
            await client.revision()
            calls.put_nowait(name)

        client.on_session_end(functools.partial(record, "session"))
        lease = await client.acquire("x", ttl=None, on_lost=functools.partial(record, "lost"))
        lease.on_change(lambda *_: record("change"))
        async with lessor.aio.connect(node.endpoints) as operator:
            await operator._execute(EndSession(lease._record.session))
        await client.try_acquire("y")
        assert {await calls.get() for _ in range(3)} == {"session", "lost", "change"}
        lease.on_change(functools.partial(record, "late"))
        assert await calls.get() == "late"

    run_with_client(node, client.namespace, body)


def test_coroutine_callbacks_run_one_after_another_and_survive_errors(
    node: Embedded, caplog: pytest.LogCaptureFixture
) -> None:
    calls: list[tuple[str, LeaseState]] = []

    async def body(client: Client) -> None:
        go_on = asyncio.Event()

        async def slow(_: object, state: LeaseState) -> None:
            await go_on.wait()
            calls.append(("slow", state))
            raise ZeroDivisionError

        async with client.lock("x") as lease:
            lease.on_change(slow)
            lease.on_change(lambda _, state: calls.append(("plain", state)))
            client._connection.run_step(lambda: held_leases._set_state(lease._record, LeaseState.JEOPARDY))
        assert calls == []
        go_on.set()

    run_with_client(node, "callbacks in order", body)
    states = [LeaseState.JEOPARDY, LeaseState.RELEASED]
    assert [call for call in calls if call[1] in states] == [(name, s) for s in states for name in ("slow", "plain")]
    assert caplog.text.count("a callback failed") == len(calls) // 2


def test_close_waits_for_coroutine_callbacks_and_may_be_called_by_one(node: Embedded) -> None:
    finished: list[LeaseState] = []

    async def main() -> None:
        async def on_change(_: object, state: LeaseState) -> None:
            await client.close()
            await asyncio.to_thread(finished.append, state)

        async with lessor.aio.connect(node.endpoints, "close waits") as client:
            (await client.acquire("x")).on_change(on_change)
        assert finished == [LeaseState.RELEASED]

    asyncio.run(main())
