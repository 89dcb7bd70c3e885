"""Each distinct failure of a handler gets one traceback, and its repetitions are counted."""

import asyncio
import gc
import re
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, ContextVar

import pytest

import lessor
from lessor.client.sansio.spread.problems import REPEAT_MS
from lessor.client.shared.spread import failure_log
from lessor.client.shared.spread.failure_log import FAILURES_MAX, GATHER_MS, QUIET_MS, FailureLog, identify_failure


class Unprintable(Exception):
    def __str__(self):
        raise SystemExit


def caught(error, cause=None):
    try:
        raise error from cause  # noqa: TRY301
    except BaseException:  # noqa: BLE001
        return error


def caught_elsewhere(error):
    try:
        raise error  # noqa: TRY301
    except BaseException:  # noqa: BLE001
        return error


class Rig:
    def __init__(self):
        self.now_ms, self.log = 0, FailureLog("'100%s'", "the handler")

    def add(self, error, shard="a"):
        self.log.add(error, (shard,))

    def advance(self, ms):
        self.now_ms += ms
        self.log.report()


@pytest.fixture
def rig(monkeypatch):
    rig = Rig()
    monkeypatch.setattr(failure_log, "now_ms", lambda: rig.now_ms)
    return rig


def count_tracebacks(caplog):
    return sum(bool(record.exc_info) for record in caplog.records)


def test_repetitions_are_counted_at_a_slow_pace_with_the_latest_message(rig, caplog):
    for shard in "abcb":
        rig.add(caught(OSError(f"%d of {shard}")), shard)
    rig.advance(GATHER_MS)
    rig.add(caught(OSError("two\nlines")))
    rig.advance(REPEAT_MS - 1)
    assert len(caplog.records) == 2
    rig.advance(1)
    rig.advance(REPEAT_MS)
    assert caplog.messages == [
        "spread '100%s': the handler of shard 'a' failed",
        "spread '100%s': the handler failed 3 more times in 2 shards, most recently in shard 'b': OSError: %d of b",
        "spread '100%s': the handler failed 1 more time in shard 'a': OSError: 'two\\nlines'",
    ]
    assert count_tracebacks(caplog) == 1


def test_only_a_failure_that_was_quiet_for_long_gets_another_traceback(rig, caplog):
    for pause_ms, tracebacks in [(0, 1), (QUIET_MS - 1, 1), (QUIET_MS - 1, 1), (QUIET_MS, 2)]:
        rig.advance(pause_ms)
        rig.add(caught(OSError()))
        assert count_tracebacks(caplog) == tracebacks


def test_classes_places_causes_and_members_tell_failures_apart():
    def make(text):
        return [
            caught(OSError(text)),
            caught(KeyError(text)),
            caught_elsewhere(OSError(text)),
            caught(OSError(text), caught(KeyError(text))),
            caught(OSError(text), caught_elsewhere(KeyError(text))),
            caught(ExceptionGroup(text, [caught(OSError()) for _ in text])),
            caught(ExceptionGroup(text, [caught(KeyError()) for _ in text])),
        ]

    identities = [identify_failure(error) for error in make("one")]
    assert len(set(identities)) == len(identities)
    assert [identify_failure(error) for error in make("another")] == identities


def test_an_exception_that_is_raised_again_or_causes_itself_stays_the_same():
    error = OSError()
    assert identify_failure(caught(error, error)) == identify_failure(caught(error, error))


def test_the_memory_is_bounded_holds_no_exception_and_loses_no_count(rig, monkeypatch):
    lines = []  # pytest's log handlers would keep the exceptions
    monkeypatch.setattr(failure_log.log, "error", lambda text, *values, **_: lines.append(text % values))
    references = []
    for index in range(2 * FAILURES_MAX):
        kind = type(f"Error{index}", (Exception,), {})
        for _ in range(2):
            rig.add(caught(kind("x" * 10_000)))
        references.append(weakref.ref(kind))
        rig.advance(0)
    del kind
    gc.collect()
    assert not any(reference() for reference in references)
    assert len(rig.log._failures) == FAILURES_MAX
    rig.log.report(is_final=True)
    assert (len(lines), max(map(len, lines)) < 1000) == (4 * FAILURES_MAX, True)


def test_a_log_filter_sees_the_callers_context_and_cannot_break_a_count(monkeypatch):
    variable, seen = ContextVar("variable"), []
    variable.set("the caller's")
    failures = FailureLog("'feeds'", "the handler")
    for _ in range(2):
        failures.add(caught(OSError()))
    monkeypatch.setattr(failure_log.log, "filters", [lambda _: (seen.append(variable.get()), 1 / 0)])
    Context().run(failures.report, is_final=True)
    assert seen == ["the caller's"]


def test_threads_log_one_traceback_and_are_all_counted(rig, caplog):
    with ThreadPoolExecutor(8) as pool:
        for _ in pool.map(lambda _: rig.add(caught(OSError())), range(500)):
            rig.advance(0)
    rig.log.report(is_final=True)
    assert (len(caplog.records), "499 more times" in caplog.text) == (2, True)


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_a_spread_logs_each_cause_once_and_accounts_for_every_failure(node, client, api, caplog):
    done, calls = threading.Event() if api == "blocking" else asyncio.Event(), []

    def fail(shard):
        calls.append(shard.name)
        if len(set(calls)) == 20:
            done.set()
        raise Unprintable if shard.name else KeyError

    async def fail_async(shard):
        fail(shard)

    async def main():
        async with lessor.aio.connect(node.endpoints, client.namespace) as own:
            await own.spread("feeds", range(20), fail_async, settle=0, until=done)

    client.spread("feeds", range(20), fail, settle=0, until=done) if api == "blocking" else asyncio.run(main())
    assert count_tracebacks(caplog) == 2
    assert 2 + sum(map(int, re.findall(r"(\d+) more time", caplog.text))) == len(calls)


def test_a_list_function_gets_one_traceback_whatever_its_messages_are(client, monkeypatch, caplog):
    monkeypatch.setattr("lessor.client.shared.spread.shard_list.REFRESH_S", 0.01)
    done, errors = threading.Event(), [OSError("port 1"), OSError("port 2"), Unprintable()]

    def list_feeds():
        if errors:
            raise errors.pop(0)
        return ["a"]

    client.spread("feeds", list_feeds, lambda shard: (done.set(), shard.sleep()), settle=0, until=done)
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [OSError, Unprintable]
