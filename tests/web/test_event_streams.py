"""Whoever waits or watches with a team's key is told when that key or the cluster is lost."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import takewhile
from pathlib import Path

import pytest

import lessor
from lessor.client.shared.connection import BaseConnection
from lessor.web.api import events

from ..support.keyed import Keyed, keyed
from ..support.waiting import until
from .conftest import run_app


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyed]:
    with keyed(tmp_path_factory.mktemp("streams"), 1) as started:
        started.wait_for_upgrade()
        yield started


@pytest.fixture
def operator(cluster: Keyed) -> Iterator[lessor.Client]:
    with lessor.connect(cluster.connect_to, key=cluster.key("alice")) as client:
        yield client


@pytest.fixture(autouse=True)
def quick_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "KEEPALIVE_INTERVAL_S", 0.05)


def admit(cluster: Keyed, operator: lessor.Client, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the web server a key that may hold names in the default namespace."""
    key: Path = cluster.make_unknown_key(name)
    operator.allow_key(name, key.with_suffix(".pub").read_text().split()[0], right="hold", namespace="default")
    monkeypatch.setenv("LESSOR_KEY", str(key))


def read_error(stream: bytes) -> str:
    """Return the text of the error that a stream ends with."""
    kind, data = stream.decode().strip().split("\n\n")[-1].split("\n")
    assert kind == "event: error"
    return json.loads(data.removeprefix("data: "))["error"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "scope", "cause"),
    [("ann", {"right": "hold", "namespace": "default"}, "may not"), ("ben", {}, "rejected the key")],
    ids=["the right", "the key"],
)
def test_a_revocation_ends_streams_and_waits(
    cluster: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch, name: str, scope: dict, cause: str
) -> None:
    admit(cluster, operator, name, monkeypatch)
    with (
        ThreadPoolExecutor() as pool,
        operator.lock("job"),
        run_app(cluster.connect_to) as web,
        run_app(cluster.connect_to) as other_web,
        closing(HTTPConnection(web.address, timeout=60)) as reader,
    ):
        for query in ("namespace=other", "namespace=other&since=0"):
            assert "may not see" in json.loads(web.request("GET", f"/api/events?{query}")[2])["error"]
        reader.request("GET", "/api/events?name=job")
        stream = reader.getresponse()
        wait = pool.submit(other_web.request, "POST", "/api/leases", {"name": "job", "ttl": 60, "timeout": 60})
        until(lambda: len(operator.describe("job")) == 2 or wait.done(), "the waiter")
        operator.revoke_key(name, **scope)
        assert cause in json.loads(wait.result()[2])["error"]
        error = read_error(stream.read())
        if cause not in error:  # its read was already in the log, behind the revocation, so the reconnect must tell
            assert "may not see" in error
            until(lambda: cause in json.loads(web.request("GET", "/api/events?name=job")[2])["error"], "the cause")


def test_a_stream_sends_no_heartbeat_during_an_outage(
    cluster: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    admit(cluster, operator, "cy", monkeypatch)
    with run_app(cluster.connect_to) as web, closing(HTTPConnection(web.address, timeout=60)) as reader:
        reader.request("GET", "/api/events?name=quiet")
        stream = reader.getresponse()
        assert b": nothing new\n" in iter(stream.readline, b"")
        monkeypatch.setattr(BaseConnection, "request_deadline_ms", lambda self: self.protocol.now_ms + 200)
        cluster.stop()
        try:
            assert read_error(stream.read())
        finally:
            monkeypatch.undo()
            cluster.start()


@pytest.mark.slow
def test_a_stream_warns_about_a_slash_and_announces_that_it_starts_over(
    cluster: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    admit(cluster, operator, "di", monkeypatch)
    operator.acquire("account/43").release()
    with run_app(cluster.connect_to) as web, closing(HTTPConnection(web.address, timeout=60)) as reader:
        reader.request("GET", "/api/events?name=account/43&since=1000000")
        lines = takewhile(lambda line: b'"released"' not in line, reader.getresponse())
        _, warning, *kinds = [line.strip() for line in lines if line.startswith((b": warning", b"event"))]
    assert warning.startswith(b": warning: 'account/43' is treated as a plain name")
    assert kinds == [b"event: reset", b"event: event", b"event: event"]
