"""The asyncio client against a real node in this process: locks, leases, tasks, cancellation, closing."""

import asyncio
import logging
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import Any

import pytest

import lessor
from lessor import BadRequest, ClientClosed, LeaseLost, LeaseState, Loss, Unavailable
from lessor.actors.embedded import Embedded
from lessor.client import clock
from lessor.client.sansio.protocol import Protocol
from lessor.core.limits import LIST_PAGE_MAX
from lessor.core.wire.requests import Request
from lessor.transport import sockets
from lessor.transport.packets import decode_packet

from ...support.sockets import free_port
from ...support.timeouts import Stopwatch, escalating_timeouts, timed_out_async
from ..loops import Body, Client, run_with_client, until


@pytest.fixture
def run(node: Embedded, request: pytest.FixtureRequest) -> Callable[[Body], None]:
    return lambda body: run_with_client(node, request.node.name[:200], body)


def connect_another(node: Embedded, client: Client) -> Client:
    """Another client of the same namespace."""
    return lessor.aio.connect(node.endpoints, client.namespace)


# --- locks and leases ------------------------------------------------------------------------------------------------


def test_a_lock_yields_the_lease_and_releases_it_on_exit(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        async with client.lock("x", ttl=30, data=b"data") as lease:
            assert isinstance(lease, lessor.aio.Lease)
            assert lease.held
            [seen] = await client.describe("x")
            assert (seen.holder, seen.token, seen.data) == (client.holder, lease.token, b"data")
        assert await client.describe("x") == []
        assert (lease.state, lease.lost_reason) == (LeaseState.RELEASED, "")

    run(body)


def test_a_lease_is_released_when_its_async_with_body_raises(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        with pytest.raises(ZeroDivisionError):
            async with await client.acquire("x"):
                _ = 1 / 0
        assert await client.describe("x") == []

    run(body)


@pytest.mark.slow
def test_try_acquire_returns_a_lease_or_none_and_acquire_waits_its_turn(run: Callable[[Body], None]) -> None:  # P7
    async def body(client: Client) -> None:
        lease = await client.try_acquire("x")
        assert lease is not None
        assert await client.try_acquire("x") is None
        await timed_out_async(lambda timeout: client.acquire("x", timeout=timeout))
        later = asyncio.ensure_future(client.acquire("x"))
        await until(lambda: waiting(client, "x"), "it is queued")
        assert await lease.release()
        assert (await later).token > lease.token
        assert await (await later).release()
        assert not await lease.release()

    run(body)


async def waiting(client: Client, name: str) -> int:
    return sum(lease.waiting for lease in await client.describe(name))


def test_a_lease_is_renewed_in_the_background_and_on_request(run: Callable[[Body], None]) -> None:  # P4
    async def body(client: Client) -> None:
        async def survives(ttl: float) -> bool:
            lease = await client.acquire("x", ttl=ttl)
            first = lease.expire_time_unsafe()

            async def outlived() -> bool:
                await client.describe("x")
                return not lease.held or lease.expire_time_unsafe() > first + 1_000 * ttl + 100

            await until(outlived, "it has outlived its ttl")
            return lease.held and await lease.release()

        lived_on = False
        for ttl in escalating_timeouts(0.6):
            lived_on = lived_on or await survives(ttl)
        assert lived_on
        async with client.lock("x") as lease:
            since = Stopwatch()
            await lease.renew(ttl=60)
            assert since.has_remaining(60, lease.remaining)

    run(body)


@pytest.mark.slow
def test_ended_is_set_on_both_release_and_loss(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        released, lost = await client.acquire("x"), await client.acquire("y", ttl=0.3, auto_renew=False)
        ends = [released.ended, lost.ended]
        assert not ends[0].is_set()
        await released.release()
        assert [await end.wait() for end in ends] == [True, True]
        assert [lease.lost.is_set() for lease in (released, lost)] == [False, True]

    run(body)


@pytest.mark.slow
def test_a_loss_sets_the_event_and_calls_the_callbacks(run: Callable[[Body], None]) -> None:  # P8
    async def body(client: Client) -> None:
        notifications: asyncio.Queue[tuple[int, LeaseState]] = asyncio.Queue()
        lost: asyncio.Queue[str] = asyncio.Queue()
        lease = await client.acquire(
            "x", ttl=0.3, auto_renew=False, on_lost=lambda lease: lost.put_nowait(lease.lost_reason)
        )
        lease.on_change(lambda lease, state: notifications.put_nowait((lease.token, state)))
        await lease.lost.wait()
        assert (lease.state, lease.loss, lease.held) == (LeaseState.LOST, Loss.EXPIRED, False)
        assert await notifications.get() == (lease.token, LeaseState.LOST)
        assert (await lost.get()).startswith("it expired"), "possibly while this process was stalled"
        with pytest.raises(LeaseLost) as caught:
            lease.check()
        assert caught.value.loss is Loss.EXPIRED
        with pytest.raises(LeaseLost):
            await lease.renew()
        await client.describe("x")  # a second call of either callback would have been delivered before this response
        assert (notifications.qsize(), lost.qsize()) == (0, 0)

    run(body)


@pytest.mark.slow
def test_a_lock_lost_during_its_block_raises_lease_lost(run: Callable[[Body], None]) -> None:  # P8
    async def body(client: Client) -> None:
        with pytest.raises(LeaseLost, match="before the `with`"):
            async with client.lock("x", ttl=0.2, auto_renew=False) as lease:
                await lease.lost.wait()

    run(body)


def test_a_listing_longer_than_one_page_is_complete(
    run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lessor.core.limits.LIST_PAGE_MAX", 3)
    assert LIST_PAGE_MAX > 3

    async def body(client: Client) -> None:
        names = [f"name {number}" for number in range(8)]
        for name in names:
            await client.acquire(name)
        assert [seen.name for seen in await client.leases()] == names
        assert {seen.name for seen in await client.leases(all_namespaces=True)} >= set(names)

    run(body)


def test_a_release_by_token_reaches_the_holder_at_once(node: Embedded, run: Callable[[Body], None]) -> None:  # P8
    async def body(client: Client) -> None:
        async with connect_another(node, client) as other:
            lease = await client.acquire("x")
            assert await other.release(lease.token)
            await lease.lost.wait()
            assert lease.loss is Loss.ENDED

    run(body)


# --- many tasks ------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_many_tasks_are_served_in_fifo_order(run: Callable[[Body], None]) -> None:  # P3, P5, P7
    async def body(client: Client) -> None:
        served: list[tuple[int, int]] = []

        async def work(number: int) -> None:
            async with client.lock("x", timeout=50) as lease:
                served.append((number, lease.token))

        await asyncio.gather(*[work(number) for number in range(200)])
        assert [number for number, _ in served] == list(range(200))
        assert [token for _, token in served] == sorted(token for _, token in served)

    run(body)


@pytest.mark.slow
@pytest.mark.parametrize("wakeup_between_tasks", [False, True])
def test_concurrent_requests_travel_in_one_packet(
    node: Embedded, run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch, *, wakeup_between_tasks: bool
) -> None:
    monkeypatch.setattr(
        "lessor.client.sansio.requests.RESPONSE_TIMEOUT_MS", 60_000
    )  # a slow machine must not cause retries
    monkeypatch.setattr("lessor.client.aio.loop_link.LATE_MS", 60_000)  # nor make the loop look blocked
    connected, handle_connect = [], Protocol.handle_connect

    def record_connect(protocol: Protocol, *arguments: Any) -> None:
        connected.append(protocol)
        handle_connect(protocol, *arguments)

    monkeypatch.setattr(Protocol, "handle_connect", record_connect)

    async def body(unused: Client) -> None:
        async with lessor.aio.connect(node.endpoints, unused.namespace, session_timeout=600) as client:
            await client.describe("x")
            pump = client._connection._engine._pump
            # ZeroMQ may report the connection after its first response. The next request then goes alone, as a probe.
            while pump.protocol not in connected:
                await client.describe("x")
            await client.describe("x")
            sent: list[int] = []
            original = pump.send

            def send(packets: Any) -> Any:
                sent.extend(requests(packet.frame) for packet in packets)
                return original(packets)

            with monkeypatch.context() as patched:
                patched.setattr(pump, "send", send)
                tasks = [asyncio.create_task(client.describe(f"name {number}")) for number in range(3)]
                if wakeup_between_tasks:
                    asyncio.get_running_loop().call_soon(client._connection._engine.wake)
                await asyncio.gather(*tasks, *[client.describe(f"name {number}") for number in range(3, 100)])
            assert sent == [100], "all in one packet"

    run(body)


@pytest.mark.deep
def test_the_engine_reads_all_responses_when_zmq_signals_only_once(
    node: Embedded, run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "lessor.client.sansio.requests.RESPONSE_TIMEOUT_MS", 600_000
    )  # an unread response is not requested again

    async def body(unused: Client) -> None:
        async with lessor.aio.connect(node.endpoints, unused.namespace, session_timeout=600) as client:
            await query_in_many_packets(client)

    async def query_in_many_packets(client: Client) -> None:
        await client.describe("x")
        pump = client._connection._engine._pump  # type: ignore[union-attr]
        at_a_time = sockets.receive
        sent: list[int] = []
        original = pump.send

        def send(packets: Any) -> Any:
            sent.extend(requests(packet.frame) for packet in packets)
            return original(packets)

        async def query(number: int) -> None:
            for _ in range(number):
                await asyncio.sleep(0)  # so that each request and each response gets its own packet
            await client.describe("x")

        with monkeypatch.context() as slow:
            slow.setattr(sockets, "receive", lambda socket: at_a_time(socket, 1))
            slow.setattr("lessor.core.limits.RECEIVE_BURST", 1)
            slow.setattr(pump, "send", send)
            queries = asyncio.gather(*[query(number) for number in range(100)])
            slow.setattr(pump, "wait_ms", lambda: None)  # no timer helps
            while sum(sent) < 100:  # noqa: ASYNC110 - it counts turns of the loop
                await asyncio.sleep(0)
            threading.Event().wait(0.3)  # the loop is blocked while many responses arrive
            await queries
        assert sum(sent) == 100

    run(body)


def requests(frame: bytes) -> int:
    return sum(isinstance(message, Request) for message in decode_packet(frame))


# --- a body that is cancelled when its lease is lost -----------------------------------------------------------------


@pytest.mark.slow
def test_cancel_on_loss_cancels_the_body(run: Callable[[Body], None]) -> None:  # P8
    async def body(client: Client) -> None:
        with pytest.raises(LeaseLost) as caught:
            async with client.lock("x", ttl=0.3, auto_renew=False, cancel_on_loss=True):
                await asyncio.Event().wait()
        assert caught.value.loss is Loss.EXPIRED
        assert isinstance(caught.value.__cause__, asyncio.CancelledError)
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0
        await client.describe("x")  # later calls are not cancelled

    run(body)


@pytest.mark.slow
def test_a_simultaneous_cancellation_from_outside_is_not_swallowed(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        async def work() -> None:
            async with client.lock("x", ttl=0.3, auto_renew=False, cancel_on_loss=True) as lease:
                lease.on_change(lambda *_: task.cancel())
                try:
                    await asyncio.Event().wait()
                finally:
                    while task.cancelling() < 2:  # noqa: ASYNC110 - the second comes in the next turn
                        await asyncio.sleep(0)

        task = asyncio.create_task(work())
        with pytest.raises(asyncio.CancelledError):
            await task
        assert task.cancelled()

    run(body)


@pytest.mark.slow
def test_a_body_that_swallows_its_cancellation_still_raises_lease_lost(run: Callable[[Body], None]) -> None:  # P8
    async def body(client: Client) -> None:
        with pytest.raises(LeaseLost, match="before the `with`"):  # noqa: PT012 - it is the end of the body that raises
            async with client.lock("x", ttl=0.3, auto_renew=False, cancel_on_loss=True):
                try:
                    await asyncio.Event().wait()
                except asyncio.CancelledError:
                    pass
        await client.describe("x")

    run(body)


@pytest.mark.slow
def test_an_error_raised_during_cancellation_on_loss_is_kept(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        with pytest.raises(ZeroDivisionError):  # noqa: PT012 - it is the end of the body that raises
            async with client.lock("x", ttl=0.3, auto_renew=False, cancel_on_loss=True):
                try:
                    await asyncio.Event().wait()
                finally:
                    _ = 1 / 0
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0

    run(body)


@pytest.mark.slow
def test_nested_cancel_on_loss_scopes_cancel_only_for_their_own_lease(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        async with client.lock("outer", ttl=30, cancel_on_loss=True) as outer:
            with pytest.raises(LeaseLost, match="'inner'"):
                async with client.lock("inner", ttl=0.3, auto_renew=False, cancel_on_loss=True):
                    await asyncio.Event().wait()
            outer.check()
            await client.describe("outer")

    run(body)


@pytest.mark.slow
def test_losing_the_outer_lease_cancels_through_an_inner_scope(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        with pytest.raises(LeaseLost, match="'outer'"):
            async with (
                client.lock("outer", ttl=0.4, auto_renew=False, cancel_on_loss=True),
                client.lock("inner", cancel_on_loss=True),
            ):
                await asyncio.Event().wait()
        await until(lambda: free(client, "inner"), "nobody holds it")

    run(body)


def test_releasing_a_lease_early_cancels_nothing(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        async with client.lock("x", cancel_on_loss=True) as lease:
            await lease.release()
            await client.describe("x")

    run(body)


# --- the engine ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_suspended_machine_loses_its_leases_on_resume(
    node: Embedded, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:  # P8
    async def main() -> None:
        client = lessor.aio.connect(node.endpoints, "suspended by a loop", session_timeout=300)
        lease = await client.acquire("x", ttl=300)  # without the suspend, nothing would be due for a minute
        protocol = client._connection.protocol
        while (protocol.wake_at_ms() or 0) < clock.now_ms() + 20_000:  # noqa: ASYNC110 - so that nothing is due
            await asyncio.sleep(0)
        original = clock._read_ns
        monkeypatch.setattr(clock, "_read_ns", lambda: original() + 3_600_000_000_000)
        assert not lease.held, "the state changes immediately"
        async with asyncio.timeout(50):
            await lease.lost.wait()
        assert lease.loss is Loss.SUSPENDED
        assert "suspended for 3600" in caplog.text
        await client.close()

    asyncio.run(main())


def test_an_error_in_a_callback_is_logged_and_the_others_still_run(
    run: Callable[[Body], None], caplog: pytest.LogCaptureFixture
) -> None:
    async def body(client: Client) -> None:
        notifications: list[LeaseState] = []
        lease = await client.acquire("x")
        lease.on_change(lambda *_: 1 / 0)
        lease.on_change(lambda _, state: notifications.append(state))
        await lease.release()
        await asyncio.sleep(0)
        assert notifications == [LeaseState.RELEASED]

    with caplog.at_level(logging.ERROR):
        run(body)
    assert "ZeroDivisionError" in caplog.text


def test_a_failing_engine_fails_all_calls_and_loses_its_leases(
    node: Embedded, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:  # P8
    async def body(unused: Client) -> None:
        client = lessor.aio.connect(node.endpoints, unused.namespace, session_timeout=600)
        lease = await client.acquire("x", ttl=600)  # so that the only response to come is the one requested here
        monkeypatch.setattr(client._connection.protocol, "receive", lambda *_: 1 / 0)
        with pytest.raises(Unavailable, match="division by zero") as caught:
            await client.describe("x")
        assert caught.value.indefinite
        assert lease.loss is Loss.FAILED
        assert "the client's thread failed" in caplog.text
        with pytest.raises(ClientClosed):
            await client.describe("x")
        async with connect_another(node, client) as other:
            assert await other.release(lease.token), "it is left to end by itself"

    run_with_client(node, "engine failed", body)


async def free(client: Client, name: str) -> bool:
    return not await client.describe(name)


def test_close_releases_leases_and_fails_waiting_calls(node: Embedded, run: Callable[[Body], None]) -> None:
    async def body(other: Client) -> None:
        client = connect_another(node, other)
        lease = await client.acquire("x")
        held = await other.acquire("y")
        later = asyncio.ensure_future(client.acquire("y"))
        await until(lambda: waiting(other, "y"), "it is queued")
        await asyncio.gather(client.close(), client.close())
        await client.close()
        with pytest.raises(ClientClosed):
            await later
        assert await other.describe("x") == []
        assert len(await other.describe("y")) == 1
        assert (lease.held, held.held, lease.state) == (False, True, LeaseState.RELEASED)
        with pytest.raises(ClientClosed):
            await client.acquire("z")

    run(body)


def test_a_cancelled_close_still_finishes(node: Embedded, run: Callable[[Body], None]) -> None:
    async def body(other: Client) -> None:
        client = connect_another(node, other)
        await client.acquire("x")
        closing, other_s = asyncio.create_task(client.close()), asyncio.create_task(client.close())
        await asyncio.sleep(0)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        await other_s
        await until(lambda: free(other, "x"), "it is released anyway")
        await client.close()

    run(body)


def test_a_client_belongs_to_the_loop_that_first_used_it(node: Embedded) -> None:
    unused = lessor.aio.connect(node.endpoints)
    asyncio.run(unused.close())
    client = lessor.aio.connect(node.endpoints)
    with asyncio.Runner() as first:
        first.run(client.describe("x"))
        with pytest.raises(ClientClosed, match="another event loop"):
            asyncio.run(client.describe("x"))
        first.run(client.close())


@pytest.mark.slow
def test_an_unreachable_service_raises_unavailable_with_a_definite_outcome() -> None:  # P9
    async def body() -> None:
        async with lessor.aio.connect(f"tcp://127.0.0.1:{free_port()}", request_timeout=0.3) as client:
            for query in (client.acquire("x", timeout=0.2), client.try_acquire("x"), client.describe("x")):
                with pytest.raises(Unavailable) as caught:
                    await query
                assert not caught.value.indefinite
            with pytest.raises(BadRequest):
                await client.acquire("")

    asyncio.run(body())


def test_a_loop_other_than_asyncios_is_refused_with_a_remedy() -> None:
    """Under trio, also through anyio, no asyncio loop runs."""
    step = lessor.aio.connect(f"tcp://127.0.0.1:{free_port()}").try_acquire("x")
    with pytest.raises(
        RuntimeError, match=r"no running event loop: .* run the blocking client \(lessor.connect\) in a thread"
    ):
        step.send(None)


@pytest.mark.slow
def test_the_blocking_client_does_not_import_asyncio() -> None:
    program = (
        "import sys, lessor; lessor.connect; print('asyncio' in sys.modules, 'lessor.client.aio.client' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split()[1] == "False"
    bare = "import sys, zmq, logging, cbor2, socket, threading; print('asyncio' in sys.modules)"
    baseline_run = subprocess.run([sys.executable, "-c", bare], capture_output=True, text=True, check=True)
    assert done.stdout.split()[0] == baseline_run.stdout.strip(), "only if zmq itself loads it"
