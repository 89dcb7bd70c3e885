"""All Python code in docs/fencing.md runs, and does what the page says."""

import doctest
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import lessor.fencing
from lessor.actors.embedded import Embedded
from lessor.fencing import FencingMiddleware, FileGuard, SqlGuard, TokenGate, gate, http

from ..support import postgres
from ..support.http_servers import wsgi_server
from ..support.project import ROOT

PAGE = "docs/fencing.md"
BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def blocks(*, postgresql: bool) -> Iterator[Any]:
    """Return the code blocks of the page, compiled so that a failure names the line on the page."""
    text = (ROOT / PAGE).read_text(encoding="utf-8")
    for match in BLOCK.finditer(text):
        if ("psycopg" in match[1]) is postgresql:
            line = text[: match.start(1)].count("\n")
            yield compile("\n" * line + match[1], PAGE, "exec")


@pytest.fixture
def names(node: Embedded, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """The names that the page uses: a client, a lease, an application; and an empty directory to work in."""
    monkeypatch.chdir(tmp_path)

    def app(environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", "2")])
        return [b"ok"]

    token_gate = TokenGate()
    with wsgi_server(FencingMiddleware(app, token_gate)) as address, lessor.connect(node.endpoints) as client:
        with client.lock("nightly-report") as lease:
            pass
        yield {"client": client, "lease": lease, "app": app, "address": address, "token_gate": token_gate}


def test_the_code_on_the_page_runs(names: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    count = 0
    for block in blocks(postgresql=False):
        exec(block, names)
        count += 1
    assert count == 9
    names["connection"].close()
    statuses: list[str] = []
    for method in ("GET", "PUT"):
        names["app"]({"REQUEST_METHOD": method, "PATH_INFO": "/"}, lambda status, _: statuses.append(status))
    assert [status[:3] for status in statuses] == ["200", "428"], "as in the table of the page"
    token = names["lease"].token
    with closing(sqlite3.connect("app.sqlite3")) as connection:
        assert connection.execute("SELECT total FROM reports").fetchall() == [(44,)]
        assert connection.execute("SELECT * FROM lessor_fencing").fetchall() == [("nightly-report", token)]
    assert Path("report.csv").read_bytes() == b"day,total\n2024-05-17,42\n"
    assert FileGuard("report.csv").newest() == token
    assert names["token_gate"].newest("default/nightly-report") == token
    assert capsys.readouterr().out.splitlines() == [
        f'{token}; namespace="default"; name="nightly-report"',
        f"{token} was overtaken by {token + 1}",
    ]


def test_the_last_example_runs_with_the_first_token_of_a_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    *_, last = blocks(postgresql=False)
    exec(last, {"lease": SimpleNamespace(token=1)})
    assert capsys.readouterr().out == "1 was overtaken by 2\n"


@pytest.mark.deep
def test_the_postgresql_code_on_the_page_runs(
    names: dict[str, Any], open_postgres: Callable[..., Any], postgres_host: str
) -> None:
    names |= {"SqlGuard": SqlGuard, "dsn": f"host={postgres_host} user={postgres.USER} dbname={postgres.DATABASE}"}
    count = 0
    for block in blocks(postgresql=True):
        exec(block, names)
        count += 1
    assert count == 1
    with open_postgres() as connection:
        assert connection.execute("SELECT total FROM reports").fetchall() == [(42,)]


@pytest.mark.parametrize("module", [lessor.fencing, gate, http])
def test_the_docstring_examples_are_correct(module: Any) -> None:
    outcome = doctest.testmod(module)
    assert outcome.attempted > 0
    assert outcome.failed == 0


def test_the_page_names_every_public_name() -> None:
    text = (ROOT / PAGE).read_text(encoding="utf-8")
    exempt = {
        "Gate",
        "LeaseValidator",
        "Presented",
        "TOKEN_HEADER",
        "parse_token",
    }  # only needed to write a new gate or client
    assert [name for name in lessor.fencing.__all__ if name not in text and name not in exempt] == []
