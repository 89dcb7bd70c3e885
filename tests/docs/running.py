"""Says which Python examples can run in the test's own process, and what they may take for granted."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.fencing import FencingMiddleware, TokenGate

from ..support.http_servers import wsgi_server
from ..support.nodes import running_node
from ..support.waiting import until
from . import manual
from .manual import Example

RUN_ELSEWHERE = (
    "import psycopg",  # test_migrating.py, with PostgreSQL
    "    export()",  # test_migrating.py
    "export.delay(",  # tests/frameworks/test_celery.py
    'print("fencing token:"',  # the quick starts, which use a local directory; see test_first_lock.py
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


@contextmanager
def provide_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """Yield the names that examples take for granted, with the test's own default client and working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)  # an example must not replace the handlers of pytest
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    monkeypatch.setattr("lessor.client.shared.telemetry.instruments", None)
    with (
        running_node() as node,
        lessor.connect(node.endpoints, holder="me") as client,
        wsgi_server(FencingMiddleware(wsgi_app, TokenGate())) as address,
    ):
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        names = {"lessor": lessor, "endpoints": node.endpoints, "client": client, "app": wsgi_app, "address": address}
        yield names
        for value in names.values():
            if isinstance(value, lessor.Client | sqlite3.Connection):
                value.close()


def wait_for_releases(endpoints: str) -> None:
    with lessor.connect(endpoints) as observer:
        # A cached lock releases its lease shortly after its last block.
        until(lambda: all(lease.detached for lease in observer.leases()), "the examples' leases to be released")
