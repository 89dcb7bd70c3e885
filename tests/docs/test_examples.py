"""Runs the Python examples of every page against a node.

A page's examples run in order and share their globals. They may use the names in the `names` fixture without defining
them. A new example needs no change here, unless it cannot run this way; then add it to `running.RUN_ELSEWHERE`.

An example that prints must be followed by an `output` block. `output.matches` says what may differ from a real run.
"""

import re
import sqlite3
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.fencing import FileGuard, SqlGuard

from ..support import postgres
from ..support.nodes import running_node
from ..support.waiting import until
from . import manual
from .manual import Example, example
from .output import matches
from .running import provide_names, runnable, wait_for_releases


@pytest.fixture
def names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    with provide_names(tmp_path, monkeypatch) as provided:
        yield provided


def run_page_of(block: Example, names: dict[str, Any]) -> dict[Example, str]:
    return manual.run(runnable(block.page), names, names["endpoints"], patient=True)


@pytest.mark.parametrize("page", [page.name for page in manual.MANUAL if runnable(page.name)])
def test_examples_print_what_is_shown_and_release_their_locks(page: str, names: dict[str, Any]) -> None:
    differences = [
        f"{page}:{block.line} printed:\n{printed}but the page shows:\n{block.output or 'no output block'}"
        for block, printed in manual.run(runnable(page), names, names["endpoints"], patient=True).items()
        if not matches(block.output, printed)
    ]
    assert not differences, "\n".join(differences)
    wait_for_releases(names["endpoints"])


def test_every_program_that_prints_shows_its_output() -> None:
    """This includes the programs that other tests run. A file's output follows a later command that runs it."""

    def is_shown(block: Example) -> bool:
        commands = [other for other in block.section() if other.line > block.line and other.language == "sh"]
        return bool(block.output or (block.file_name and any(command.output for command in commands)))

    programs = manual.examples("python") + manual.examples("js")
    printing = [block for block in programs if re.search(r"\b(print|console\.log|stdout\.write)\(", block.text)]
    assert [f"{block.page}:{block.line}" for block in printing if not is_shown(block)] == []


def test_only_tokens_and_ellipses_may_differ() -> None:
    shown = "4 held, token 1798675501261007, by …\n"
    assert matches(shown, "4 held, token 1, by me\n")
    for printed in ("5 held, token 1, by me\n", "4 held, token None, by me\n", "4 held, token 1, by me\nmore\n", ""):
        assert not matches(shown, printed)
    assert not matches("", "unexpected\n")


@pytest.mark.deep
def test_outage_examples_fail_skip_and_carry_on(names: dict[str, Any]) -> None:
    fail, skip, carry_on, _ = runnable(example("skipping the cleanup").page)
    with running_node() as stopped:
        lessor.configure(stopped.endpoints, request_timeout=0.2)
        lessor.default_client().ping(60)
    assert manual.run([skip, carry_on], names, "") == {skip: "", carry_on: "rendering\n"}
    with pytest.raises((lessor.Unavailable, lessor.AcquireTimeout)):
        manual.run([fail], names, "")


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["gap", "loss"])
def test_the_deadline_loop_finishes_under_a_new_lease(names: dict[str, Any], trouble: str) -> None:
    sent: list[tuple[int, int]] = []

    def send(_: str, invoice: int) -> None:
        lease = names["lease"]
        sent.append((invoice, lease.token))
        if len(sent) == 1 and trouble == "gap":
            times = [lease.expire_time_with_safety_gap(0) + timedelta(hours=1)]  # beyond any renewal
            names["datetime"] = SimpleNamespace(now=lambda zone: times.pop() if times else datetime.now(zone))
        elif len(sent) == 1:
            names["client"].break_lease(lease.token, "test")
            assert lease.lost.wait(60)

    names["print"] = send
    manual.run([example("< lease.expire_time_with_safety_gap")], names, "")
    invoices, tokens = zip(*sent, strict=True)
    assert invoices == (41, 42, 43)
    assert tokens[0] < tokens[1] == tokens[2]


@pytest.mark.slow
def test_a_busy_user_does_not_hold_up_the_others(names: dict[str, Any]) -> None:
    manual.run([example("def ask(user, call_model)")], names, "")
    finish = threading.Event()
    with ThreadPoolExecutor(13) as pool:
        try:
            calls = [pool.submit(names["ask"], "alice", finish.wait) for _ in range(12)]
            until(lambda: len(names["client"].leases()) == 14, "two calls to run, and ten to wait")
            assert pool.submit(names["ask"], "bob", lambda: "answer").result(60) == "answer"
        finally:
            finish.set()
    assert all(call.result() for call in calls)


@pytest.mark.slow
def test_a_pause_holds_up_every_call_until_it_ends(names: dict[str, Any]) -> None:
    run_page_of(example("def pause("), names)
    paused_at = time.monotonic()
    names["pause"]("1")  # a header is text
    with ThreadPoolExecutor(5) as pool:
        assert min(pool.map(names["call_after_pause"], [time.monotonic] * 5)) >= paused_at + 1


@pytest.mark.slow
def test_sqlite_example_records_the_token(names: dict[str, Any]) -> None:
    run_page_of(example("guard.create_table(connection)"), names)
    with closing(sqlite3.connect("app.sqlite3")) as connection:
        assert connection.execute("SELECT day FROM reports").fetchall() == [("2024-05-17",)]
        assert connection.execute("SELECT * FROM lessor_fencing").fetchall() == [
            ("nightly-report", names["lease"].token)
        ]


@pytest.mark.slow
def test_file_example_records_the_token(names: dict[str, Any]) -> None:
    manual.run([example('FileGuard("report.csv")')], names, "")
    assert Path("report.csv").read_bytes() == b"day,total\n2024-05-17,42\n"
    assert FileGuard("report.csv").newest() == names["lease"].token


def test_http_example_requires_a_token_for_writes_and_for_the_holders_reads(names: dict[str, Any]) -> None:
    block = example("token_headers(lease)")
    printed = run_page_of(block, names)[block]
    assert printed == f'{names["lease"].token}; namespace="default"; name="nightly-report"\n'
    statuses: list[str] = []
    for method, path in (("GET", "/published/1"), ("PUT", "/published/1"), ("GET", "/"), ("PUT", "/")):
        names["app"]({"REQUEST_METHOD": method, "PATH_INFO": path}, lambda status, _: statuses.append(status[:3]))
    assert statuses == ["200", "428", "428", "428"]


@pytest.mark.deep
def test_the_guard_for_postgresql_works_like_that_for_sqlite(names: dict[str, Any], postgres_host: str) -> None:
    psycopg = pytest.importorskip("psycopg")
    dsn = f"host={postgres_host} user={postgres.USER} dbname={postgres.DATABASE}"
    guard, lease = SqlGuard.postgresql(), names["client"].acquire("nightly-report")
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("DROP SCHEMA public CASCADE")
        connection.execute("CREATE SCHEMA public")
        with psycopg.connect(dsn) as writer:
            guard.create_table(writer)
            with guard.transaction(writer, "nightly-report", lease.token) as cursor:
                cursor.execute("CREATE TABLE IF NOT EXISTS reports (day TEXT PRIMARY KEY, total INTEGER)")
                cursor.execute("INSERT INTO reports VALUES (%s, %s)", ("2024-05-17", 42))
        assert connection.execute("SELECT total FROM reports").fetchall() == [(42,)]
