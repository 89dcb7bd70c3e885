"""Real handlers and lists that are stuck, as `lessor ls --work --json` describes them."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress

import pytest

import lessor
from lessor.client.ops.work import serialize_work
from lessor.client.sansio.spread import failing, shards
from lessor.client.sansio.spread.formats import Paths
from lessor.client.shared.spread import shard_list
from lessor.client.sync.work_reader import WorkReader

from ....support.tiers import mostly_deep, mostly_slow
from ....support.waiting import until

APIS = {"blocking": lessor, "asyncio": lessor.aio}


@pytest.fixture(autouse=True)
def _hurry(monkeypatch):
    monkeypatch.setattr(failing, "REPORT_MS", 20)
    monkeypatch.setattr(shard_list, "REFRESH_S", 0.01)


@pytest.fixture
def replica(node, client):
    """Run a spread whose handlers call `step`, and report progress if that returns true."""

    @contextmanager
    def run(api, names, step, **options):
        done = threading.Event()
        options |= {"settle": 0, "ttl": 3600}

        def follow(shard):
            while shard.active:
                if step(shard.name):
                    shard.lease.progress()
                shard.sleep(0.01)

        async def follow_async(shard):
            while shard.active:
                if await asyncio.to_thread(step, shard.name):
                    shard.lease.progress()
                await shard.sleep(0.01)

        def main():
            with lessor.connect(node.endpoints, client.namespace, holder="host-1") as own:
                own.spread("feeds", names, follow, until=done, **options)

        async def main_async():
            async with lessor.aio.connect(node.endpoints, client.namespace, holder="host-1") as own:
                task = asyncio.create_task(own.spread("feeds", names, follow_async, **options))
                await asyncio.to_thread(done.wait)
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(main) if APIS[api] is lessor else pool.submit(asyncio.run, main_async())
            try:
                yield
            finally:
                done.set()
        result.result()

    return run


def wait_for(client, state, condition=lambda _: True):
    def read():
        found = [serialize_work(work) for work in WorkReader(client, client.namespace).read().work]
        return next((work for work in found if work["state"] == state and condition(work)), None)

    return until(read, f"the spread to be {state}")


@pytest.mark.parametrize(
    ("fault", "api"),
    mostly_deep(mostly_slow([(fault, api) for fault in ("hang", "timeouts", "swallowed") for api in APIS])),
)
def test_a_stuck_handler_is_reported_and_then_clears(client, replica, monkeypatch, caplog, api, fault):
    monkeypatch.setattr(failing, "RECOVERY_MS", 0)  # as if each run had waited out a long timeout
    monkeypatch.setattr(shards, "RETRY_MS_MAX", 1)
    is_cured = threading.Event()

    def step(name):
        if name == "sports" and fault == "timeouts" and not is_cured.is_set():
            raise TimeoutError
        return name == "news" or is_cured.wait(60 if fault == "hang" else 0)

    with replica(api, ["news", "sports"], step, overdue_after=0.5):
        try:
            work = wait_for(client, "failing", lambda it: it["spread"]["failing"] == 1 and "sports" in it["details"])
            until(lambda: "within `overdue_after`" in caplog.text, "the warning")
        finally:
            is_cured.set()
        wait_for(client, "ok")
    (owner,) = work["spread"]["replicas"]
    assert (owner["example"]["error"], owner["example"]["shard"]) == ("no progress", ["sports"])
    assert (owner["shards"], owner["list_failure"], "host-1" in work["remedy"]) == (2, None, True)


@pytest.mark.parametrize(
    ("error", "api"),
    mostly_deep(mostly_slow([(error, api) for error in ("OSError", "BadRequest", "no return") for api in APIS])),
)
def test_a_failing_list_is_reported_and_then_clears(client, replica, monkeypatch, api, error):
    is_broken, is_cured = threading.Event(), threading.Event()

    def list_feeds():
        if not is_broken.is_set() or is_cured.wait(60 if error == "no return" else 0):
            return ["news"]
        if error == "OSError":
            raise OSError("the password is hunter2")
        return None

    with replica(api, list_feeds, bool):
        wait_for(client, "ok")
        if error == "no return":
            monkeypatch.setattr(shard_list, "HANG_MS", 100)
        is_broken.set()
        try:
            work = wait_for(client, "failing")
        finally:
            is_cured.set()
        wait_for(client, "ok")
    (owner,) = work["spread"]["replicas"]
    assert (work["spread"]["failing"], owner["failing"], owner["example"]) == (0, 0, None)
    assert (owner["list_failure"]["error"], "hunter2" in str(work), "host-1" in work["remedy"]) == (error, False, True)
    assert "list's function" in work["details"]


@pytest.mark.slow
def test_a_list_that_fails_from_the_start_is_reported_with_its_error(client, replica):
    is_cured = threading.Event()
    with replica("blocking", lambda: ["news"] if is_cured.is_set() else 1 / 0, bool):
        work = wait_for(client, "failing")
        assert ("ZeroDivisionError" in work["details"], "host-1" in work["remedy"]) == (True, True)
        is_cured.set()
        wait_for(client, "ok")


def test_the_warnings_about_a_slow_list_are_not_failures(monkeypatch):
    monkeypatch.setattr(shard_list, "SLOW_MS", 0)
    monkeypatch.setattr(shard_list, "REPEAT_MS", 0)
    reports, ended = [], threading.Event()

    def list_slowly():
        for _ in range(5):
            follower.warn_if_slow()
        ended.set()
        return []

    follower = shard_list.ShardList(list_slowly, Paths(("feeds",)), ended=ended, report=reports.append)
    follower.follow(len, print, nullcontext)
    assert not any(reports)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "advice"), [({}, "`shard.sleep()`"), ({"overdue_after": "1h"}, "progress()`")])
def test_a_handler_that_returns_is_told_what_to_call(client, caplog, options, advice):
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(client.spread, "feeds", ["closed"], lambda _: None, settle=0, until=done, **options)
        try:
            until(lambda: "nothing left to do" in caplog.text, "the warning")
        finally:
            done.set()
    assert advice in caplog.text


@pytest.mark.parametrize("value", [0, -1, "soon", "400d", True])
def test_an_invalid_allowance_is_refused(client, value):
    with pytest.raises(lessor.BadRequest, match="overdue_after"):
        client.spread("feeds", ["news"], lambda _: None, overdue_after=value)
