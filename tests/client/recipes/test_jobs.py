"""Blocking singleton jobs against a real node: runs never overlap or start early."""

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import pytest

import lessor
from lessor import BadRequest, LeaseLost
from lessor.actors.embedded import Embedded
from lessor.recipes import SKIPPED, job_lease, singleton

from ...support.waiting import until

SOON_S = 60.0


def test_a_singleton_skips_or_waits_while_another_runs(
    one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    started, go = threading.Event(), threading.Event()

    @one.singleton("job")
    def long_job(text: str) -> str:
        started.set()
        assert go.wait(SOON_S)
        return text

    running = background(long_job, "done")
    assert started.wait(SOON_S)
    skipping = other.singleton("job")(lambda: "ran")
    waiting = other.singleton("job", timeout=None)(lambda: "ran")
    assert skipping() is SKIPPED
    assert not SKIPPED
    waited = background(waiting)
    until(lambda: any(view.waiting for view in other.leases()), "it waits")
    go.set()
    assert (running.result(SOON_S), waited.result(SOON_S)) == ("done", "ran")
    assert skipping() == "ran"
    assert long_job.__name__ == "long_job"


def test_min_hold_prevents_a_second_run_by_a_host_with_a_late_clock(one: lessor.Client, node: Embedded) -> None:
    """It holds even after the first host's process has ended."""
    with lessor.connect(node.endpoints, one.namespace) as early:
        assert early.singleton("job", min_hold=3600)(lambda: 1)() == 1
    assert one.singleton("job", min_hold=3600)(lambda: 2)() is SKIPPED


@pytest.mark.slow
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_a_skipped_job_logs_who_holds_it_and_since_when(
    api: str, one: lessor.Client, node: Embedded, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_in_asyncio() -> object:
        async with lessor.aio.connect(node.endpoints, one.namespace) as client:
            return await client.singleton("job", min_hold=3600)(asyncio.sleep)(0)

    def skip() -> str:
        caplog.clear()
        job = one.singleton("job", min_hold=3600)(lambda: "ran")
        assert (job() if api == "blocking" else asyncio.run(run_in_asyncio())) is SKIPPED
        return "".join(record.getMessage() for record in caplog.records if record.levelno == logging.INFO)

    def describe(*_: object, **__: object) -> None:
        requests.append("describe")
        raise lessor.Unavailable("no response", indefinite=False)

    requests: list[str] = []
    caplog.set_level(logging.INFO, "lessor.client.lock")
    for module in ("sync", "aio"):
        monkeypatch.setattr(f"lessor.client.{module}.recipes.singleton.DESCRIBE_TIMEOUT_S", SOON_S)
    with one.lock("job", holder="hung"):
        assert "'job': held by 'hung' since 20" in skip()
    one.singleton("job", min_hold=3600)(lambda: "ran")()
    assert "'job': within min_hold of the run by 'one' at 20" in skip()

    for module in ("sync", "aio"):
        monkeypatch.setattr(f"lessor.client.{module}.lease_client.LeaseClient.describe", describe)
    assert "skipped the job 'job'" in skip()
    caplog.set_level(logging.WARNING, "lessor.client.lock")
    assert (skip(), requests) == ("", ["describe"]), "without the log, a skip costs no request"


def test_min_hold_blocks_only_its_own_job(one: lessor.Client) -> None:
    assert one.singleton("job", min_hold=3600)(lambda: "ran")() == "ran"
    for name in ("job", ("job", "part"), "jobs"):
        one.acquire(name, timeout=0).release()


def test_a_singleton_needs_a_name(one: lessor.Client) -> None:
    with pytest.raises(BadRequest):
        one.singleton(())


@pytest.mark.slow
def test_a_job_runs_again_after_min_hold(one: lessor.Client, other: lessor.Client) -> None:
    job = one.singleton("job", min_hold=0.5)(lambda: 1)
    began = time.monotonic()
    assert job() == 1
    assert other.singleton("job", min_hold=0.5, timeout=SOON_S)(lambda: 2)() == 2
    assert time.monotonic() - began >= 0.5


@pytest.mark.slow
def test_a_job_that_fails_or_loses_its_lease_raises(one: lessor.Client, other: lessor.Client) -> None:
    @one.singleton("job")
    def fail() -> None:
        raise ZeroDivisionError

    notified = threading.Event()

    @one.singleton("job", on_lost=lambda _: notified.set())
    def lose() -> None:
        [view] = other.describe("job")
        other.break_lease(view.token, "a test")
        assert notified.wait(SOON_S)

    with pytest.raises(ZeroDivisionError):
        fail()
    with pytest.raises(LeaseLost):
        lose()
    assert one.singleton("job")(lambda: "ran")() == "ran"


def test_a_job_can_access_its_lease(one: lessor.Client, background: Callable[..., "Future[Any]"]) -> None:
    def inspect_job() -> tuple[str, bool]:
        lease = job_lease()
        return lease.name, lease.held

    @one.singleton("outer")
    def outer() -> list[Any]:
        return [inspect_job(), one.singleton("inner")(inspect_job)(), inspect_job()]

    assert outer() == [("outer", True), ("inner", True), ("outer", True)]
    with pytest.raises(lessor.LockMisused, match="outside a singleton job"):
        job_lease()
    with pytest.raises(lessor.LockMisused):
        one.singleton("job")(lambda: background(job_lease).result(SOON_S))()


def test_a_singleton_without_a_client_connects_by_itself(node: Embedded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)

    @singleton("a job without a client")
    def job() -> str:
        with lessor.connect(node.endpoints) as observer:
            return observer.leases()[-1].name

    assert job() == "a job without a client"
