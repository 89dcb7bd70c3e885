"""How `lessor web` handles a failed client, a bug in a route, and unreachable nodes."""

import json
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from functools import partial
from http.client import HTTPConnection
from typing import Any

import pytest
from websockets.exceptions import InvalidStatus

import lessor
from lessor.client.aio.client import Client, connect
from lessor.client.aio.inspector import Inspector
from lessor.client.shared.engine.sockets import Pump
from lessor.web import clients

from ..cli.commands import DEAD_ENDPOINT
from ..support.waiting import until
from .conftest import WebClient

Serve = Callable[..., AbstractContextManager[WebClient]]


@pytest.mark.slow
def test_a_failed_client_is_replaced(serve: Serve, service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise RuntimeError("a bug in the client")

    with serve(service) as web, closing(HTTPConnection(web.address, timeout=60)) as reader:
        token = json.loads(web.request("POST", "/api/leases", {"name": "x", "ttl": 600})[2])["token"]
        reader.request("GET", "/api/events?name=y")
        stream = reader.getresponse()
        with monkeypatch.context() as patched:
            patched.setattr(Pump, "step", fail)
            assert web.request("GET", "/api/leases")[0] == 504
        assert json.loads(web.request("DELETE", f"/api/leases/{token}")[2]) == {"released": True}
        assert stream.read().startswith(b": watching\nid: ")  # the stream ends, so the subscriber reconnects


@pytest.mark.parametrize("error", [KeyError("a secret"), lessor.ClientClosed("the client is closed")], ids=repr)
def test_the_exception_behind_a_500_is_logged(
    web: WebClient, error: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr(Inspector, "search", fail)
    status, _, content = web.request("GET", "/api/leases")
    assert (status, json.loads(content)["indefinite"]) == (500, isinstance(error, KeyError))
    assert b"secret" not in content
    (record,) = [record for record in caplog.records if record.name == "lessor.web.errors"]
    assert record.getMessage() == "GET '/api/leases' failed"
    assert record.exc_info is not None
    assert record.exc_info[1] is error


def test_the_exception_behind_a_failed_websocket_is_logged(
    web: WebClient, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(Client, "revision", lambda _: 1 / 0)
    with pytest.raises(InvalidStatus, match="500"), web.websocket("namespace=failing"):
        pass
    assert until(
        lambda: [record for record in caplog.records if record.name == "lessor.web.errors"], "the error is logged"
    )


@pytest.mark.slow
def test_an_event_stream_returns_504_if_the_nodes_are_unreachable(
    serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "connect", partial(connect, request_timeout=0.1))
    with serve(DEAD_ENDPOINT) as web:
        for query in ("", "?name=x", "?since=3"):
            status, headers, _ = web.request("GET", f"/api/events{query}")
            assert (status, headers["Content-Type"]) == (504, "application/json")


def test_a_reconnect_in_an_outage_gets_a_stream_that_ends(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    """With any other status, an `EventSource` would not try again."""
    monkeypatch.setattr(clients, "connect", partial(connect, request_timeout=0.1))
    with serve(DEAD_ENDPOINT) as web:
        status, headers, content = web.request("GET", "/api/events?name=x", headers={"Last-Event-ID": "7"})
        assert (status, headers["Content-Type"]) == (200, "text/event-stream; charset=utf-8")
        assert json.loads(content.removeprefix(b"id: 7\nevent: error\ndata: "))["code"] == "unavailable"
        assert web.request("GET", "/api/events?name=", headers={"Last-Event-ID": "7"})[0] == 400
