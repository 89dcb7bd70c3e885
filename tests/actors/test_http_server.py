"""The monitoring HTTP server: its responses, and that stalled clients cannot block it."""

import socket
from collections.abc import Iterator
from contextlib import suppress

import pytest

from lessor.actors.monitoring import http_server
from lessor.actors.monitoring.http_server import CONNECTIONS_MAX, REQUEST_BYTES_MAX, MonitoringServer
from lessor.actors.monitoring.page import Page
from lessor.transport.ports import listen

from ..support.http_client import get
from ..support.sockets import HOST, is_free
from ..support.waiting import until


def fail() -> Page:
    raise ValueError("on purpose")


@pytest.fixture
def server() -> Iterator[MonitoringServer]:
    pages = {"/page": lambda: Page(b"text"), "/failing": fail, "/large": lambda: Page(bytes(20_000_000))}
    with MonitoringServer(listen(HOST, 0, ""), pages) as server:
        yield server


def server_port(server: MonitoringServer) -> int:
    return int(server.url.rpartition(":")[2])


def send_raw(server: MonitoringServer, request: bytes) -> bytes:
    with socket.create_connection((HOST, server_port(server)), timeout=60) as connection:
        connection.sendall(request)
        return connection.makefile("rb").read()


def test_pages_are_served_to_get_and_head_only(server: MonitoringServer) -> None:
    assert get(f"{server.url}/page") == get(f"{server.url}/page?x=1") == (200, b"text")
    assert get(f"{server.url}/page", "HEAD") == (200, b"")
    assert get(f"{server.url}/other") == (404, b"available pages: /page, /failing, /large\n")
    for method in ("POST", "DELETE", "OPTIONS"):
        assert get(f"{server.url}/page", method)[0] == 405
    assert b"\r\nAllow: GET, HEAD\r\n" in send_raw(server, b"PUT /page HTTP/1.1\r\n\r\n")


@pytest.mark.parametrize("request_", [b"\r\n\r\n", b"GET\r\n\r\n", b"GET /page\r\n\r\n", b"\xff\x00 \x01 \x02\r\n\r\n"])
def test_invalid_http_requests_are_refused(server: MonitoringServer, request_: bytes) -> None:
    assert send_raw(server, request_).startswith(b"HTTP/1.1 400 Bad Request\r\n")


def test_unterminated_headers_are_rejected(server: MonitoringServer) -> None:
    with socket.create_connection((HOST, server_port(server)), timeout=60) as connection:
        connection.sendall(b"GET /page HTTP/1.1\r\nx: " + b"x" * REQUEST_BYTES_MAX)
        assert connection.recv(12) == b"HTTP/1.1 400"


def test_a_failing_page_is_logged_and_other_pages_still_work(
    server: MonitoringServer, caplog: pytest.LogCaptureFixture
) -> None:
    assert get(f"{server.url}/failing") == (500, b"internal error; see the node's log\n")
    assert "failed to render /failing" in caplog.text
    assert get(f"{server.url}/page") == (200, b"text")


@pytest.mark.slow
def test_hanging_clients_do_not_block_others(server: MonitoringServer) -> None:
    hanging = [socket.create_connection((HOST, server_port(server)), timeout=60) for _ in range(3 * CONNECTIONS_MAX)]
    for connection in hanging[-3:]:
        connection.sendall(b"GET /large HTTP/1.1\r\n\r\n")  # and never read the response
    assert get(f"{server.url}/page") == (200, b"text")
    for connection in hanging:
        connection.close()


def test_a_request_that_takes_too_long_is_aborted(server: MonitoringServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "REQUEST_TIMEOUT_S", 0.05)
    with suppress(ConnectionError):  # the server may close the connection before the request arrives
        assert send_raw(server, b"GET /page HTTP/1.1\r\n") == b""


def test_closing_the_server_waits_for_no_client_and_frees_the_port(server: MonitoringServer) -> None:
    with socket.create_connection((HOST, server_port(server)), timeout=60) as connection:
        connection.sendall(b"GET /page HTTP/1.1\r\n")
        server.close()
        with suppress(ConnectionError):
            assert connection.recv(1) == b""
    server.close()
    until(lambda: is_free(server_port(server)), "the port to be free")
