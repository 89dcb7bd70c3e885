"""A client logs what it is waiting for only while the service is unresponsive."""

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.client import clock
from lessor.client.sansio.calls import Call
from lessor.client.sansio.stalls import STALL_MS
from lessor.client.shared.engine.progress_log import ProgressLog, WatchLog
from lessor.core.wire.commands import OpenSession, Operation, Ping

from ....support.sockets import free_port
from ....support.waiting import until

pytestmark = pytest.mark.progress_messages

REQUEST = OpenSession(b"", 1, "", "")


def client_with(calls: list[Call], *, is_queued: bool = False) -> Any:
    return SimpleNamespace(
        closed=False,
        has_queued_claims=is_queued,
        queue_refusal="",
        endpoints=["tcp://h1:1", "tcp://h2:1"],
        list_calls=lambda: calls,
        explain_delay=lambda _: "",
    )


def sent_call(operation: Operation, sent_ms: int) -> Call:
    call = Call(operation, on_done=lambda _: None)
    call.started_ms = sent_ms
    return call


def logged_after(
    protocol: Any, progress_log: ProgressLog, caplog: pytest.LogCaptureFixture, begin: int, end: int
) -> list[int]:
    """Let time pass; return the seconds after which a message was logged."""
    after = []
    for now_ms in range(begin, end, 250):
        caplog.clear()
        progress_log.poll(protocol, now_ms)
        after += [(now_ms - begin) // 1000 for _ in caplog.records]
    return after


def test_a_long_wait_is_logged_at_growing_intervals(caplog: pytest.LogCaptureFixture) -> None:
    protocol = client_with([sent_call(REQUEST, 10_000), sent_call(REQUEST, 20_000)])
    assert logged_after(protocol, ProgressLog(), caplog, 10_000, 1_100_000) == [1, 5, 25, 125, 425, 725, 1025]


def test_each_wait_is_logged_separately_and_fast_responses_are_not(caplog: pytest.LogCaptureFixture) -> None:
    calls, progress_log = [sent_call(REQUEST, 10_000)], ProgressLog()
    protocol = client_with(calls)
    assert logged_after(protocol, progress_log, caplog, 10_000, 13_000) == [1]
    for second in range(13, 60):
        calls[0] = sent_call(REQUEST, 1_000 * second)
        assert logged_after(protocol, progress_log, caplog, 1_000 * second, 1_000 * second + 1_000) == []
    calls.clear()
    assert logged_after(protocol, progress_log, caplog, 60_000, 70_000) == []
    calls.append(sent_call(REQUEST, 70_000))
    assert logged_after(protocol, progress_log, caplog, 70_000, 77_000) == [1, 5]


def test_background_requests_are_not_logged_as_waits(caplog: pytest.LogCaptureFixture) -> None:
    assert logged_after(client_with([sent_call(Ping(()), 10_000)]), ProgressLog(), caplog, 10_000, 99_000) == []


def test_a_queued_waiter_logs_unanswered_pings(caplog: pytest.LogCaptureFixture) -> None:
    protocol = client_with([sent_call(Ping((7,)), 10_000)], is_queued=True)
    assert logged_after(protocol, ProgressLog(), caplog, 10_000, 40_000) == [1, 5, 25]


def test_a_watch_logs_an_outage_and_its_end_but_not_a_leader_change(caplog: pytest.LogCaptureFixture) -> None:
    watch_log, error = WatchLog("'x'"), lessor.Unavailable("no leader", indefinite=False)
    for failures in (1, 10):
        for started_ms in range(0, 500 * failures, 500):
            watch_log.record_failure(error, started_ms, started_ms + 500)
        watch_log.record_success()
    until(lambda: len(caplog.messages) >= 2, "both messages")
    assert sorted(caplog.messages) == ["cannot watch 'x': no leader; still trying", "watching 'x' again"]


@pytest.mark.parametrize("awaited", [False, True], ids=["blocking", "asyncio"])
def test_waiting_for_an_unreachable_service_logs_its_endpoint(
    caplog: pytest.LogCaptureFixture, *, awaited: bool
) -> None:
    endpoint = f"tcp://127.0.0.1:{free_port()}"

    async def wait_awaited(seconds: float) -> None:
        async with lessor.aio.connect(endpoint, request_timeout=seconds) as client:
            await client.try_acquire("x")

    def wait(seconds: float) -> None:
        with lessor.connect(endpoint, request_timeout=seconds) as client:
            client.try_acquire("x")

    def logged(seconds: float) -> list[tuple[int, str]]:
        caplog.clear()
        with caplog.at_level(logging.WARNING), pytest.raises(lessor.Unavailable):
            asyncio.run(wait_awaited(seconds)) if awaited else wait(seconds)
        records = [record for record in caplog.records if record.name.startswith("lessor.")]
        return [(record.levelno, record.getMessage().partition(": ")[0]) for record in records]

    once = [(logging.WARNING, f"waiting for the lock service at {endpoint} for 1 s")]
    assert once in map(logged, (1.5, 4.5, 4.5)), "again and again, though a stalled client may log late or not at all"


def test_overlapping_calls_that_time_out_count_as_one_wait(caplog: pytest.LogCaptureFixture) -> None:
    calls, progress_log = [], ProgressLog()
    for now_ms in range(10_000, 40_000, 250):
        calls[:] = [*calls[-7:], sent_call(REQUEST, now_ms)]
        progress_log.poll(client_with(calls), now_ms)
    assert [record.args[1] for record in caplog.records] == [1, 5, 25]


@pytest.mark.parametrize(
    ("host", "cause"), [("127.0.0.1", "connection refused"), ("lessor.invalid", "cannot be resolved")]
)
def test_an_error_says_why_an_endpoint_cannot_be_reached(
    host: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lessor.transport.resolver.resolve_host", lambda _: [])

    def is_named() -> bool:
        with pytest.raises(lessor.Unavailable) as caught:
            client.ping()
        return cause in str(caught.value)

    with lessor.connect(f"{host}:{free_port()}", request_timeout=0.2) as client:
        until(is_named, cause)


@pytest.mark.slow
def test_a_stalled_engine_is_not_reported_as_an_outage() -> None:
    def stall() -> None:
        overdue_ms = clock.now_ms() + 100 + 2 * STALL_MS
        until(lambda: clock.now_ms() > overdue_ms, "the request is long overdue")

    async def block() -> None:
        async with lessor.aio.connect(f"127.0.0.1:{free_port()}", request_timeout=0.1) as client:
            asyncio.get_running_loop().call_soon(lambda: client._connection._link.submit(stall))  # in the ping's batch
            with pytest.raises(lessor.Unavailable, match="this process stalled"):
                await client.ping()

    asyncio.run(block())
