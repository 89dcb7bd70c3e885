"""`ls --work`, `show`, `top` and `doctor` give each spread, job and rate limit the same state."""

import json
import shlex
import threading
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.sansio.work import jobs
from lessor.client.sansio.work.job_record import JobRecord, JobRun, to_record_path
from lessor.client.sync import work_reader
from lessor.client.sync.work_reader import WorkReader
from lessor.core import limits

from ..support.tiers import mostly_deep
from ..support.waiting import until

HOUR_MS = 3_600_000


def make_run(hours_ago, *, token=1, took_ms=5_000, error="", holder="cron-1"):
    return JobRun(holder, token, int(time.time() * 1000 - hours_ago * HOUR_MS), took_ms, error)


def store(client, path, data):
    with client.lock(path) as lease:
        lease.write(data)


def record_job(client, name, **fields):
    record = JobRecord(26 * HOUR_MS, make_run(100).started_ms, **fields)
    store(client, to_record_path((name,)), record.encode())


@contextmanager
def spreading(client, name="feeds", shards=range(4), **options):
    done = threading.Event()
    thread = threading.Thread(
        target=lambda: client.spread(name, shards, lambda shard: shard.sleep(), settle=0, until=done, **options)
    )
    thread.start()
    try:
        until(lambda: len(client.describe((name, "shards"))) == options.get("capacity", len(shards)), "the shards run")
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def crowding(service, monkeypatch, kind):
    """Have calls wait for more rate limits or semaphores than a reading examines."""
    for flavor in ("aio", "sync"):
        monkeypatch.setattr(f"lessor.client.{flavor}.wait_inspector.THROTTLES_MAX", 1)

    def wait(name):
        with suppress(lessor.LessorError), enter(crawler, name):
            pass

    def enter(client, name):
        return client.rate_limit(name, 1, per="1h") if kind == "limit" else client.semaphore(name, 1, ttl=600)

    names = ["site-1", "site-2"]
    threads = [threading.Thread(target=wait, args=(name,)) for name in names]
    with lessor.connect(service) as first, ExitStack() as held, lessor.connect(service) as crawler:
        for name, thread in zip(names, threads, strict=True):
            held.enter_context(enter(first, name))
            thread.start()
        until(lambda: WorkReader(crawler).read().gaps, "the calls wait")
        yield
    for thread in threads:
        thread.join()


@pytest.fixture
def ask(run, service):
    return lambda *arguments: run(*arguments, "--endpoints", service)


@pytest.fixture
def states(ask):
    return lambda: {each["name"]: each["state"] for each in ask("ls", "--work", "--json").json["work"]}


def list_findings(ask):
    result = ask("doctor", "--json", "--request-timeout", "60")
    return result.code, [(each["level"], each["text"]) for each in result.json["findings"] if each["check"] == "work"]


@pytest.mark.parametrize(
    ("fields", "state", "details"),
    [
        (lambda: {"success": make_run(24.5)}, "ok", "last success 1d00h ago"),
        (lambda: {"success": make_run(26.5)}, "overdue", "last success 1d02h ago; no host has recorded a start since"),
        (
            lambda: {"success": make_run(24.5), "failure": make_run(1, error="KeyError"), "failures": 1},
            "failed",
            "last success 1d00h ago; 1 failure since (KeyError)",
        ),
        (
            lambda: {"running": make_run(1, token=99, took_ms=None)},
            "overdue",
            "no success yet; 1 failure (no result)",
        ),
    ],
)
def test_every_view_gives_a_job_the_same_state(client, ask, fields, state, details):
    record_job(client, "report", **fields())
    listed, shown = ask("ls", "--work"), ask("show", "report")
    assert (listed.code, shown.code) == (exit_codes.OK, exit_codes.FAILED)
    assert listed.out.splitlines()[1].split(maxsplit=3) == ["job", "report", state, details]
    assert shown.out.splitlines()[0] == f"job:         {state}: {details}"
    assert [each["state"] for each in ask("show", "report", "--json").json["work"]] == [state]


@pytest.mark.slow
def test_a_run_that_hangs_is_running_until_the_job_is_overdue(client, ask, states):
    with client.lock("report") as lease:
        for hours, state in ((25, "running"), (27, "overdue")):
            running = make_run(3, token=lease.token, took_ms=None)
            record = JobRecord(26 * HOUR_MS, 1, running=running, success=make_run(hours))
            lease.write(record.encode(), to_record_path(("report",)))
            assert states() == {"report": state}
        assert "what to do:  check whether the run on cron-1 hangs" in ask("show", "report").out


@pytest.mark.slow
@pytest.mark.parametrize("option", mostly_deep(["every", "min_hold", None]))
def test_a_host_that_runs_an_overdue_job_without_the_option_is_named(client, ask, monkeypatch, option):
    record_job(client, "report", success=make_run(27))
    if option:
        client.singleton("report", **{option: "20d"})(lambda: None)()
    else:
        client.acquire("report")
    for recording_ms, is_named in ((HOUR_MS, False), (0, True)):  # it may be about to record its start
        monkeypatch.setattr(jobs, "RECORDING_MS", recording_ms)
        assert ("tester has started it without recording the run" in ask("ls", "--work").out) == is_named


@pytest.mark.slow
def test_a_listed_path_that_is_pasted_as_a_name_gets_a_hint(client, ask):
    store(client, to_record_path(("billing", "eu")), JobRecord(1, 1).encode())
    assert "pass --path" in ask("show", ask("ls", "--work").out.split()[5]).err


@pytest.mark.slow
def test_a_narrow_terminal_does_not_cut_the_details(client, ask, monkeypatch):
    record_job(client, "report", success=make_run(27))
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert "ago; no host has recorded a start since" in ask("ls", "--work").out


@pytest.mark.slow
def test_a_spread_is_explained_until_the_printed_command_retires_it(client, ask, run, states):
    with spreading(client, capacity=3):
        until(lambda: " ready " in ask("show", "feeds").out, "the replica has settled")
        until(lambda: "no owner:" in ask("show", "feeds").out, "the replica has named the shard")
        shown = ask("show", "feeds")
        ((unowned,),) = ask("show", "feeds", "--json").json["work"][0]["spread"]["unowned"]
        assert not client.describe(("feeds", "shards", unowned))
        assert shown.out.splitlines()[:6] == [
            "spread:      unowned: 3 of 4 shards owned; 1 replica has capacity for 3",
            "what to do:  add replicas, or raise their `capacity`",
            f"no owner:    {unowned!r}",
            "replicas:    1",
            "  HOLDER  STATE  SHARDS  CAPACITY  FAILING",
            "  tester  ready       3         3  0",
        ]
        assert (shown.code, "below:" in shown.out) == (exit_codes.OK, False)
        assert len(ask("show", "feeds", "--json").json["overlapping"]) == 7  # one has the unowned name
    assert states() == {"feeds": "stopped"}
    command = ask("show", "feeds").out.partition("then use: lessor ")[2].splitlines()[0]
    assert (run(*shlex.split(command)).code, states()) == (exit_codes.OK, {})


def test_a_limit_is_listed_while_calls_wait_for_it_and_a_semaphore_is_not(service, client, ask, states):
    def wait(call):
        with suppress(lessor.LessorError), call():
            pass

    client.acquire(lessor.units("pool", 1, limit=1))
    with lessor.connect(service) as other:
        calls = [lambda: other.rate_limit("geocoder", 2, per="1h")] * 5 + [
            lambda: other.lock(lessor.units("pool", 1, limit=1))
        ]
        threads = [threading.Thread(target=wait, args=(call,)) for call in calls]
        for thread in threads:
            thread.start()
        until(lambda: sum(view.waiting for view in client.leases()) == 4, "the calls wait")
        assert states() == {"geocoder": "throttling"}
        assert ask("show", "geocoder").out.startswith(
            "limit:       throttling: 2 of 2 used; 3 calls waiting, for up to"
        )
    for thread in threads:
        thread.join()


@pytest.mark.slow
def test_doctor_warns_of_work_without_changing_its_exit_code(client, ask):
    code_before, findings = list_findings(ask)
    assert findings == []
    record_job(client, "report", success=make_run(27))
    record_job(client, "fine", success=make_run(1))
    with spreading(client, "retired"):
        pass
    with spreading(client, capacity=3):
        code, findings = list_findings(ask)
    assert [(level, text.partition(":")[0]) for level, text in findings] == [
        ("warning", "the job 'report' in namespace 'default' is overdue"),
        ("warning", "the spread 'feeds' in namespace 'default' is unowned"),
        ("good", "1 spread without replicas"),
    ]
    assert code == code_before


@pytest.mark.slow
def test_every_view_says_when_its_reading_is_incomplete(client, ask, monkeypatch):
    monkeypatch.setattr(work_reader, "WORK_MAX", 1)
    for name in "ab":
        record_job(client, name, success=make_run(1))
    listed = ask("ls", "--work", "--json")
    assert (listed.code, listed.json["complete"], "incomplete" in listed.err) == (exit_codes.OK, False, True)
    assert ["incomplete" in text for _, text in list_findings(ask)[1]] == [True]
    assert until(lambda: "incomplete" in ask("top", "--once").out, "top has polled")


@pytest.mark.slow
@pytest.mark.parametrize("kind", mostly_deep(["limit", "semaphore"]))
def test_omitted_limits_are_mentioned_but_are_no_warning(service, ask, monkeypatch, kind):
    with crowding(service, monkeypatch, kind):
        listed = ask("ls", "--work", "--json")
        assert (listed.json["complete"], "rate limits may be omitted" in listed.err) == (False, True)
        assert until(lambda: "rate limits may be omitted" in ask("top", "--once").out, "top has polled")
        findings = list_findings(ask)[1]
    assert {level for level, _ in findings} == {"good"}
    assert "rate limits may be omitted" in findings[-1][1]


@pytest.mark.slow
def test_a_reader_searches_each_register_once_and_still_finds_new_work(client, monkeypatch):
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 2)
    monkeypatch.setattr(work_reader, "PAGES_MAX", 2)
    for number in range(5):
        store(client, f"unrelated-{number}", b"x")
    record_job(client, "first", success=make_run(1))
    reader = WorkReader(client)
    readings = [reader.read(), reader.read()]
    record_job(client, "second", success=make_run(1))
    with client.lock(to_record_path(("first",))) as lease:
        lease.erase()
    readings.append(reader.read())
    assert [([work.path for work in each.work], len(each.gaps)) for each in readings] == [
        ([], 1),
        ([("first",)], 0),
        ([("second",)], 0),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "data",
    mostly_deep(
        [
            b"",
            b"\xff",
            b"[" * 50_000,
            b'{"lessor_job": 1}',
            json.dumps({"lessor_job": 1, "overdue_after_ms": 1e999, "first_ms": 1, "failures": 0}).encode(),
        ],
        keep=2,
    ),
    ids=range(5),
)
def test_a_damaged_record_breaks_no_view(client, ask, states, data):
    store(client, to_record_path(("report",)), data)
    assert (states(), ask("show", "report").code) == ({}, exit_codes.FAILED)


@pytest.mark.slow
def test_stored_text_stays_text(client, ask):
    name, text = "[bold]'a' $(b)\u202e", "\x1b[31m\n\ud800" + "x" * 10_000
    run = {"holder": text, "token": 1, "started_ms": 1, "error": text}
    record = {"lessor_job": 1, "overdue_after_ms": 1, "first_ms": 1, "failures": 1, "failure": run}
    store(client, to_record_path((name,)), json.dumps(record).encode())
    until(lambda: "overdue" in ask("top", "--once").out, "top has polled")
    for arguments in (("ls", "--work"), ("show", name), ("top", "--once"), ("doctor", "--request-timeout", "60")):
        out = ask(*arguments).out
        assert ("[bold]" in out, out.replace("\n", "").isprintable(), len(out) < 5_000) == (True, True, True), out
    assert ask("ls", "--work", "--json").json["work"][0]["job"]["last_failure"]["holder"] == text.replace("\ud800", "?")


def test_show_gives_the_last_hold_of_a_name_that_nobody_holds(client, ask):
    assert ask("show", "report", "--json").json["last_hold"] is None
    for _ in range(2):
        with client.lock("report") as lease:
            assert "last hold" not in ask("show", "report").out
    with client.lock(("report", "below")):
        pass
    assert f"last hold:   tester (token {lease.token}) for " in ask("show", "report").out
