"""`singleton(every=...)` starts at most one run in each period."""

import asyncio
import os
import subprocess
import sys
import time
from itertools import chain, repeat
from types import SimpleNamespace
from unittest.mock import DEFAULT, AsyncMock, Mock

import pytest

import lessor
import lessor.recipes.aio
from lessor.cli.app import main as run_command
from lessor.cli.commands.lock import supervisor
from lessor.client.aio.connection import AsyncConnection
from lessor.client.aio.recipes import markers as aio_markers
from lessor.client.shared.marks.periods import SKEW_MS_MAX, Period, early_calls
from lessor.client.sync.connection import BlockingConnection
from lessor.client.sync.inspector import Inspector
from lessor.client.sync.recipes import markers
from lessor.recipes import SKIPPED, singleton

from ...support.tiers import mostly_deep, mostly_slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def endpoints(node) -> str:
    return node.endpoints


@pytest.fixture
def client(endpoints, request):
    with lessor.connect(endpoints, f"n{id(request.node)}") as client:
        yield client


@pytest.fixture(autouse=True)
def wall(monkeypatch):
    """The wall clock of the jobs, which stands still at the start of an hour."""
    clock = SimpleNamespace(ms=500_000 * HOUR_MS, time_ns=lambda: clock.ms * 10**6)
    monkeypatch.setattr("lessor.client.clock.time", clock)
    return clock


def run(client, work=lambda: True, **options):
    return singleton("job", client=client, every="1h", ttl=600, **options)(work)()


def test_unaligned_schedulers_run_once_in_each_period(client, wall):
    results = []
    for _ in range(7):
        results.append(run(client))
        wall.ms += HOUR_MS // 3
    assert results == [True, SKIPPED, SKIPPED] * 2 + [True]
    assert client.leases() == []


@pytest.mark.slow
def test_a_call_whose_period_has_run_leaves_the_lock_to_hosts_in_the_next_period(client, endpoints, monkeypatch):
    monkeypatch.setattr("lessor.client.clock.time", time)
    command = [sys.executable, "-m", "lessor", "lock", "job", "--every", "365d", "--endpoints", endpoints]
    job = singleton("job", client=client, every="365d")(lambda: True)
    assert job()
    before = client.acquire("before").token
    assert job() is SKIPPED
    assert subprocess.call([*command, "--namespace", client.namespace, "--", "true"]) == 120
    assert client.acquire("after").token == before + 1


def test_a_call_with_a_timeout_outwaits_an_outage(client, monkeypatch):
    def fail_once():
        monkeypatch.setattr(markers, "find_mark_age_ms", Mock(side_effect=chain([outage], repeat(DEFAULT)), wraps=find))

    outage, find = lessor.Unavailable("down", indefinite=False), markers.find_mark_age_ms
    fail_once()
    with pytest.raises(lessor.Unavailable):
        run(client)
    fail_once()
    assert run(client, timeout=600)


def test_a_clock_that_is_ahead_does_not_block_the_others(client, wall):
    wall.ms += 24 * HOUR_MS
    assert run(client)
    (mark,) = Inspector(client).marks_below(client.namespace, (), 9).marks
    assert mark.ends_at_ms - mark.since_ms == HOUR_MS + SKEW_MS_MAX
    wall.ms -= 24 * HOUR_MS
    assert run(client)


def test_a_run_that_fails_counts(client, caplog):
    with pytest.raises(ZeroDivisionError):
        run(client, lambda: 1 / 0)
    assert "a retry in the same period will be skipped" in caplog.text
    assert run(client) is SKIPPED


@pytest.mark.parametrize(("timeout", "is_skipped"), [(0, True), ("1m", True), ("1h", False), (None, False)])
def test_a_failure_warns_if_min_hold_will_skip_its_retry(client, caplog, timeout, is_skipped):
    with pytest.raises(ZeroDivisionError):
        singleton("job", client=client, min_hold="1h", timeout=timeout)(lambda: 1 / 0)()
    assert ("a retry within its min_hold will be skipped" in caplog.text) == is_skipped


def test_a_long_run_excludes_the_next_without_using_up_its_period(client):
    lease = client.acquire("job", ttl=600)
    assert run(client) is SKIPPED
    lease.release()
    assert run(client)


@pytest.mark.slow
@pytest.mark.usefixtures("long_grace_periods")
def test_a_call_waits_neither_for_its_periods_run_nor_beyond_its_period(client, wall):
    assert run(client)
    client.acquire("job", ttl=600)
    assert run(client, timeout=None) is SKIPPED
    wall.ms += 2 * HOUR_MS - 1
    assert run(client, timeout=None) is SKIPPED


@pytest.mark.parametrize("step", ["_acquire", "_set_mark"])
@pytest.mark.parametrize(("late_ms", "result"), [(999, True), (1000, SKIPPED)])
def test_a_stalled_call_does_not_take_the_next_period(client, wall, monkeypatch, caplog, step, late_ms, result):
    owner = client if step == "_acquire" else markers
    real, late = getattr(owner, step), wall.ms + HOUR_MS + late_ms

    def stall(*arguments, **options):
        wall.ms = late
        return real(*arguments, **options)

    monkeypatch.setattr(owner, step, stall)
    options = {} if result else {"min_hold": "1d"}
    assert run(client, **options) is result
    assert ("its period ended" in caplog.text) == (not result)
    assert run(client, **options)


def test_a_call_that_one_option_skips_does_not_use_up_the_other(client, wall):
    assert run(client, min_hold="30d")
    wall.ms += HOUR_MS
    assert run(client, min_hold="30d") is SKIPPED
    assert run(client)
    client.release(client.describe("job.started")[0].token)
    assert run(client, min_hold="30d") is SKIPPED
    assert client.describe("job.started") == []


def test_a_full_quota_is_an_error_and_does_not_use_up_the_period(client):
    client.create_namespace(client.namespace, claims_max=2)
    with pytest.raises(lessor.ServiceBusy):
        run(client, min_hold="1h")
    assert run(client)


def test_both_apis_share_a_period_however_it_is_spelled(client, endpoints):
    async def main():
        async with lessor.aio.connect(endpoints, client.namespace) as other:
            job = lessor.recipes.aio.singleton(lambda: "job", client=other, every=3600)(asyncio.sleep)
            return await job(0, "ran"), await job(0, "ran")

    assert asyncio.run(main()) == ("ran", SKIPPED)
    assert run(client) is SKIPPED


@pytest.mark.parametrize("every", [0, -1, "60", "366d", True])
def test_a_bad_period_is_rejected_when_the_job_is_defined(every):
    with pytest.raises(lessor.BadRequest, match="every"):
        singleton("job", every=every)


@pytest.fixture(params=["blocking", "asyncio", "command"])
def has_started(request, client, endpoints, monkeypatch):
    """Calls the hourly job through one entry point, and returns whether it ran."""

    async def in_asyncio():
        async with lessor.aio.connect(endpoints, client.namespace) as other:
            return await other.singleton(lambda: "job", every="1h", ttl=600)(asyncio.sleep)(0, "ran")

    monkeypatch.setattr(supervisor, "ProcessTree", Mock())  # a real one would make this process adopt orphans
    monkeypatch.setattr(supervisor, "_supervise", Mock(return_value=0))
    command = f"lock job --every 1h --ttl 10m --endpoints {endpoints} --namespace {client.namespace} -- true"
    return {
        "blocking": lambda: run(client) is True,
        "asyncio": lambda: asyncio.run(in_asyncio()) == "ran",
        "command": lambda: {0: True, 120: False}[run_command(command.split())],
    }[request.param]


@pytest.mark.parametrize(
    ("early_ms", "age_s", "stall_ms", "waits"),
    mostly_deep(
        mostly_slow(
            [
                (300, 3599, 0, [0.3]),
                (5000, 1801, 0, [5]),
                (300, 3599, 400, [0]),
                (5001, 3594, 0, []),
                (300, 1800, 0, []),
                (60_000, 3599, 59_000, []),
                (300, 1801, 2000, []),
            ]
        ),
        keep=2,
    ),
)
def test_only_an_early_call_waits_for_the_next_period(
    client, wall, monkeypatch, has_started, early_ms, age_s, stall_ms, waits
):
    def find_aged(_client, path, find=markers.find_mark_age_ms):
        wall.ms = next_ms - early_ms + stall_ms
        return None if find(client, path) is None else 1000 * age_s

    assert run(client)
    next_ms, slept = wall.ms + HOUR_MS, []
    for module, connection, mock in (markers, BlockingConnection, Mock), (aio_markers, AsyncConnection, AsyncMock):
        monkeypatch.setattr(module, "find_mark_age_ms", mock(side_effect=find_aged))
        monkeypatch.setattr(connection, "sleep", mock(side_effect=slept.append))
    wall.ms = next_ms - early_ms
    assert (has_started(), slept) == (bool(waits), waits)
    wall.ms = next_ms - early_ms
    assert not has_started(), "a duplicate of the early call"
    wall.ms = next_ms
    assert has_started() == (not waits)


@pytest.fixture
def sleep(client, wall, monkeypatch):
    """Moves to the end of a period whose runs are old, and returns the mock that replaces an early call's wait."""

    def find_aged(_client, path, find=markers.find_mark_age_ms):
        return None if find(client, path) is None else 3_599_000

    assert run(client)
    wall.ms += HOUR_MS - 300
    sleep = Mock()
    for module, connection, mock in (markers, BlockingConnection, Mock), (aio_markers, AsyncConnection, AsyncMock):
        monkeypatch.setattr(module, "find_mark_age_ms", mock(side_effect=find_aged))
        monkeypatch.setattr(connection, "sleep", mock(side_effect=sleep))
    return sleep


def test_other_calls_are_skipped_while_one_waits(client, sleep, has_started):
    others = []
    sleep.side_effect = lambda _: sleep.call_count == 1 and others.extend([has_started(), has_started()])
    assert (run(client), others, sleep.call_count) == (True, [False, False], 1)
    assert not early_calls


def test_each_name_of_a_job_has_its_own_early_call(client, sleep):
    job, others = singleton(lambda name: name, client=client, every="1h", ttl=600)(lambda name: name), []
    assert job("other")
    sleep.side_effect = lambda _: sleep.call_count == 1 and others.append(job("other"))
    assert (job("job"), others) == ("job", ["other"])


@pytest.mark.parametrize("has_started", ["blocking", "asyncio"], indirect=True)
def test_an_early_call_that_is_cancelled_makes_room_for_another(sleep, has_started):
    sleep.side_effect = [asyncio.CancelledError, None]
    with pytest.raises(asyncio.CancelledError):
        has_started()
    assert has_started()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_count_on_the_early_call_of_its_parent(client, sleep):
    def fork(_seconds):
        if not (pid := os.fork()):
            os._exit(len(early_calls))
        assert (len(early_calls), os.waitpid(pid, 0)[1]) == (1, 0)

    sleep.side_effect = fork
    assert (run(client), sleep.call_count) == (True, 1)


def test_a_call_waits_for_at_most_a_tenth_of_a_period():
    assert [Period(0, 4000).find_early_wait_ms(now_ms, now_ms, 3000) for now_ms in (3599, 3600)] == [None, 400]
