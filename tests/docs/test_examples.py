"""Runs the Python examples of every page against a node.

A page's examples run in order and share their globals. They may use the names in the `names` fixture without defining
them. A new example needs no change here, unless it cannot run this way; then add it to `RUN_ELSEWHERE`.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.fencing import FencingMiddleware, FileGuard, SqlGuard, TokenGate

from ..support import postgres
from ..support.http_servers import wsgi_server
from ..support.waiting import until
from . import manual
from .manual import Example, example

RUN_ELSEWHERE = (
    "import psycopg",  # below
    "    export()",  # test_migrating.py
    '"local:',  # starts a node in the background; see test_first_lock.py
    "sys.argv",  # tests/transport/test_feed_docs.py
    "def test_",  # tests/testing/test_pytest_plugin.py
    "from tooz ",  # tests/adapters/test_tooz.py
    "from starlette",  # tests/web/test_mounted.py
    "node_id=",  # needs three hosts, so test_types.py only checks its types
    "from my_package ",  # needs the reader's code; likewise
)
"""Snippets of the examples that need a setup of their own. So do those that name a file: see tests/frameworks/."""


def runnable(page: str) -> list[Example]:
    return [
        block
        for block in manual.PAGES[page].examples
        if block.language == "python" and not block.file_name and not any(text in block.text for text in RUN_ELSEWHERE)
    ]


def wsgi_app(environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
    start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", "2")])
    return [b"ok"]


@pytest.fixture
def names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """The names that examples take for granted. The default client and the working directory are the test's own."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)  # an example must not replace the handlers of pytest
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
    monkeypatch.setattr("lessor.client.shared.settings._configured", None)
    monkeypatch.setattr("lessor.client.shared.telemetry.instruments", None)
    with (
        lessor.embedded() as node,
        lessor.connect(node.endpoints, holder="me") as client,
        wsgi_server(FencingMiddleware(wsgi_app, TokenGate())) as address,
    ):
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        names = {"lessor": lessor, "endpoints": node.endpoints, "client": client, "app": wsgi_app, "address": address}
        yield names
        for value in names.values():
            if isinstance(value, lessor.Client | sqlite3.Connection):
                value.close()


def run_page_of(block: Example, names: dict[str, Any]) -> dict[Example, str]:
    return manual.run(runnable(block.page), names, names["endpoints"])


@pytest.mark.parametrize("page", [page.name for page in manual.MANUAL if runnable(page.name)])
def test_examples_run_and_release_their_locks(page: str, names: dict[str, Any]) -> None:
    manual.run(runnable(page), names, names["endpoints"])
    with lessor.connect(names["endpoints"]) as observer:
        # A cached lock releases its lease shortly after its last block.
        until(lambda: all(lease.detached for lease in observer.leases()), "the examples' leases to be released")


@pytest.mark.parametrize(
    ("snippet", "expected"),
    [
        ('lease.write(b"day 5"', "b'day 6'\n"),
        ("election.campaign(", "the leader is at 10.0.0.1:81\nnow None\n"),
        ("client.workers(", "working on 4\n"),
        ("@client.singleton(", "reported and then SKIPPED\n"),
        ("party.join(", "['10.0.0.1:80']\n"),
        ('lease.update(b"half way")', "granted me\namended me\nreleased me\n"),
    ],
)
def test_example_prints_the_documented_output(snippet: str, expected: str, names: dict[str, Any]) -> None:
    block = example(snippet, language="python")
    assert expected in run_page_of(block, names)[block]


def test_outage_examples_fail_skip_and_carry_on(names: dict[str, Any]) -> None:
    fail, skip, carry_on = example("skipping the cleanup").siblings()
    with lessor.embedded() as stopped:
        lessor.configure(stopped.endpoints, request_timeout=0.2)
        lessor.default_client().ping(60)
    assert manual.run([skip, carry_on], names, "") == {skip: "", carry_on: "rendering\n"}
    with pytest.raises((lessor.Unavailable, lessor.AcquireTimeout)):
        manual.run([fail], names, "")


def test_sqlite_example_records_the_token(names: dict[str, Any]) -> None:
    run_page_of(example('sqlite3.connect("app.sqlite3")'), names)
    with closing(sqlite3.connect("app.sqlite3")) as connection:
        assert connection.execute("SELECT day FROM reports").fetchall() == [("2024-05-17",)]
        assert connection.execute("SELECT * FROM lessor_fencing").fetchall() == [
            ("nightly-report", names["lease"].token)
        ]


def test_file_example_records_the_token(names: dict[str, Any]) -> None:
    run_page_of(example('FileGuard("report.csv")'), names)
    assert Path("report.csv").read_bytes() == b"day,total\n2024-05-17,42\n"
    assert FileGuard("report.csv").newest() == names["lease"].token


def test_http_example_requires_a_token_for_writes(names: dict[str, Any]) -> None:
    block = example("token_headers(lease)")
    printed = run_page_of(block, names)[block]
    assert printed == f'{names["lease"].token}; namespace="default"; name="nightly-report"\n'
    statuses: list[str] = []
    for method in ("GET", "PUT"):
        names["app"]({"REQUEST_METHOD": method, "PATH_INFO": "/"}, lambda status, _: statuses.append(status[:3]))
    assert statuses == ["200", "428"]


def test_gate_example_works_with_the_first_token_of_a_cluster(names: dict[str, Any]) -> None:
    block = example("gate.admit(", "lease.token + 1")
    names["lease"] = names["client"].acquire("nightly-report")
    assert manual.run([block], names, names["endpoints"])[block] == "1 was overtaken by 2\n"


@pytest.mark.deep
def test_postgresql_examples_run(names: dict[str, Any], postgres_host: str) -> None:
    psycopg = pytest.importorskip("psycopg")
    dsn = f"host={postgres_host} user={postgres.USER} dbname={postgres.DATABASE}"
    names |= {"SqlGuard": SqlGuard, "dsn": dsn, "lease": names["client"].acquire("nightly-report")}
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("DROP SCHEMA public CASCADE")
        connection.execute("CREATE SCHEMA public")
        blocks = [block for block in manual.examples("python") if "SqlGuard.postgresql()" in block.text]
        manual.run(blocks, names, names["endpoints"])
        assert connection.execute("SELECT total FROM reports").fetchall() == [(42,)]
