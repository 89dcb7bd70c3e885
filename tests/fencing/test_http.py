"""Fencing over HTTP: the header, and the responses to rejected requests, with WSGI and ASGI."""

import asyncio
import json
import sqlite3
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from lessor.client.sync.client import Lease
from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.fencing import (
    TOKEN_HEADER,
    AsyncFencingMiddleware,
    FencingMiddleware,
    FileGate,
    Gate,
    GuardBusy,
    Presented,
    SqlGate,
    SqlGuard,
    StaleToken,
    TokenGate,
    parse_token,
    token_headers,
)

from ..support.http_servers import asgi_server, wsgi_server
from ..support.names import UNICODE_NAME
from .conftest import Overtake

WRITE = """
import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

def write(lease, address):
    try:
        urlopen(Request(address, b"%d" % lease.token, token_headers(lease), method="PUT")).close()
    except HTTPError as error:
        with error:
            body = json.loads(error.read())
        assert (error.code, body["error"]) == (412, "stale_token"), body
        raise StaleToken(body["name"], body["token"], body["newest"])
"""


@dataclass
class App:
    """A WSGI and ASGI application that stores the requests that it received."""

    written: list[tuple[bytes, Any]] = field(default_factory=list)

    def wsgi(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        self.written.append((body, environ.get("lessor.token")))
        start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", "2")])
        return [b"ok"]

    async def asgi(self, scope: Any, receive: Any, send: Any) -> None:
        event = await receive()
        self.written.append((event["body"], scope.get("lessor.token")))
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"2")]})
        await send({"type": "http.response.body", "body": b"ok"})

    @contextmanager
    def serve(self, kind: str, gate: Gate, **options: Any) -> Iterator[str]:
        """Serve the application behind the middleware, and yield its address."""
        if kind == "wsgi":
            with wsgi_server(FencingMiddleware(self.wsgi, gate, **options)) as address:
                yield address
        else:
            with asgi_server(AsyncFencingMiddleware(self.asgi, gate, **options)) as address:
                yield address


def send_request(address: str, headers: dict[str, str], method: str = "PUT") -> tuple[int, Any]:
    """Send a request, and return the status and the body of the response."""
    try:
        with urlopen(Request(address, b"x", headers, method=method), timeout=60) as response:
            return response.status, response.read()
    except HTTPError as error:
        with error as response:
            body = json.loads(response.read()) if response.headers["Content-Type"] == "application/json" else None
            return response.code, body


def make_headers(token: int, name: str = "job", namespace: str = "default") -> dict[str, str]:
    return token_headers(Presented(namespace, name, token))


@pytest.fixture(params=["wsgi", "asgi"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture(params=["memory", "file", "sqlite"])
def gate(request: pytest.FixtureRequest, tmp_path: Path) -> Gate:
    if request.param == "memory":
        return TokenGate()
    if request.param == "file":
        return FileGate(tmp_path / "tokens")
    with closing(sqlite3.connect(tmp_path / "tokens.sqlite3")) as connection:
        SqlGuard.sqlite().create_table(connection)
    return SqlGate(SqlGuard.sqlite(), lambda: sqlite3.connect(tmp_path / "tokens.sqlite3"))


# --- the header ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("namespace", ["default", "a/b", "Ä", "%2F", 'a"; name="x'])
@pytest.mark.parametrize("name", ["nightly-report", "reports/nightly", "Ü\n\r\0\\", " ", "日" * 341])
@pytest.mark.parametrize("token", [1, 7, 2**63 - 1])
def test_the_header_round_trips(namespace: str, name: str, token: int) -> None:
    lease = Presented(namespace, name, token)
    (header, value), *rest = token_headers(lease).items()
    assert header == TOKEN_HEADER
    assert rest == []
    assert value.isascii()
    assert value.isprintable()
    assert parse_token(value) == lease


@pytest.mark.parametrize(
    "value",
    [
        "",
        "7",
        "seven",
        '7; namespace="default"',
        '7; name="job"; namespace="default"',
        "7; namespace=default; name=job",
        '7; namespace=""; name="job"',
        '0; namespace="default"; name="job"',
        '-7; namespace="default"; name="job"',
        '07; namespace="default"; name="job"',
        '7; namespace="default"; name="job";',
        '7; namespace="default"; name="job", 8; namespace="default"; name="job"',
        '7; namespace="default"; name="%"',
        '7; namespace="default"; name="%FF"',
        '7; namespace="default"; name="job"\n',
        '\N{ARABIC-INDIC DIGIT SEVEN}; namespace="default"; name="job"',
        '7; namespace="default"; name="jöb"',
        f'{2**63}; namespace="default"; name="job"',
        f'{"9" * 5000}; namespace="default"; name="job"',
        f'7; namespace="default"; name="{"x" * (limits.NAME_BYTES_MAX + 1)}"',
        f'7; namespace="{"x" * (limits.NAMESPACE_BYTES_MAX + 1)}"; name="job"',
        f'7; namespace="default"; name="{"%20" * 100_000}"',
    ],
)
def test_invalid_headers_are_refused(value: str) -> None:
    """P11: hostile input is refused."""
    with pytest.raises(BadRequest):
        parse_token(value)


# --- refused requests ------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_a_holder_that_was_paused_is_refused_over_http(overtake: Overtake, app: App, kind: str, gate: Gate) -> None:
    """P3, P5, for each kind of gate."""
    with app.serve(kind, gate) as address:

        def write_as_second(lease: Lease) -> None:
            assert send_request(address, token_headers(lease)) == (200, b"ok")

        outcome = overtake(WRITE, address, write_as_second=write_as_second)
    assert outcome.refused
    assert [presented.token for _, presented in app.written] == [outcome.first, outcome.second]


def test_an_old_token_gets_412_with_both_tokens(app: App, kind: str, gate: Gate) -> None:
    with app.serve(kind, gate) as address:
        assert send_request(address, make_headers(7)) == (200, b"ok")
        status, body = send_request(address, make_headers(6))
        assert send_request(address, make_headers(7)) == (200, b"ok")
    assert (status, body.pop("detail")) == (412, "token 6 for 'default/job' is stale: the newest one is 7")
    assert body == {"error": "stale_token", "namespace": "default", "name": "job", "token": 6, "newest": 7}
    assert app.written == [(b"x", Presented("default", "job", 7))] * 2


def test_each_name_and_namespace_has_its_own_newest_token(app: App, kind: str) -> None:
    with app.serve(kind, TokenGate()) as address:
        for headers in (
            make_headers(7),
            make_headers(3, "other"),
            make_headers(2, "job", "test"),
            make_headers(1, "é"),
        ):
            assert send_request(address, headers) == (200, b"ok")


@pytest.mark.parametrize("method", ["PUT", "POST", "PATCH", "DELETE"])
def test_a_write_without_a_token_gets_428(app: App, kind: str, method: str) -> None:
    with app.serve(kind, TokenGate()) as address:
        status, body = send_request(address, {}, method)
    assert (status, body["error"], app.written) == (428, "token_required", [])


def test_a_read_needs_no_token_but_an_old_one_is_refused(app: App, kind: str) -> None:
    with app.serve(kind, TokenGate()) as address:
        assert send_request(address, {}, "GET") == (200, b"ok")
        assert send_request(address, make_headers(7), "GET") == (200, b"ok")
        assert send_request(address, make_headers(6), "GET")[0] == 412


def test_tokens_can_be_optional(app: App, kind: str) -> None:
    with app.serve(kind, TokenGate(), required=False) as address:
        assert send_request(address, {}) == (200, b"ok")
        assert send_request(address, make_headers(7)) == (200, b"ok")
        assert send_request(address, make_headers(6))[0] == 412


def test_an_invalid_header_gets_400(app: App, kind: str) -> None:
    """P11: hostile input is refused."""
    with app.serve(kind, TokenGate()) as address:
        status, body = send_request(address, {TOKEN_HEADER: "seven"})
    assert (status, body["error"], app.written) == (400, "bad_token", [])


def test_the_server_can_decide_which_lease_protects_a_request(app: App, kind: str) -> None:
    """Then a client cannot get past the check by naming another lease."""

    def lease_of(method: str, path: str) -> tuple[str, str] | None:
        return ("default", "job") if (method, path) == ("PUT", "/report") else None

    gate = TokenGate()
    with app.serve(kind, gate, lease_of=lease_of) as address:
        assert send_request(address, make_headers(7)) == (200, b"ok")
        status, body = send_request(address, make_headers(9, "other"))
        assert (status, body["error"]) == (400, "wrong_lease")
        assert send_request(address, {})[0] == 428
        assert send_request(address, make_headers(6))[0] == 412
        assert send_request(address, make_headers(6), "GET") == (200, b"ok")
    assert gate.newest("default/job") == 7
    assert gate.newest("default/other") == 0


def test_a_request_is_refused_if_the_gate_cannot_check_it(app: App, kind: str) -> None:
    class Busy:
        def admit(self, name: str, token: int) -> None:
            raise GuardBusy("the lock is in use")

    with app.serve(kind, Busy()) as address:
        status, body = send_request(address, make_headers(7))
    assert (status, body["error"], app.written) == (503, "guard_unavailable", [])


@pytest.mark.deep
def test_many_clients_end_with_the_highest_token(app: App, kind: str, gate: Gate) -> None:
    with app.serve(kind, gate) as address, ThreadPoolExecutor(8) as pool:
        tokens = [token * 37 % 101 for token in range(1, 101)]
        statuses = list(pool.map(lambda token: send_request(address, make_headers(token))[0], tokens))
    assert set(statuses) == {200, 412}
    assert statuses[tokens.index(100)] == 200
    with pytest.raises(StaleToken) as raised:
        gate.admit("default/job", 1)
    assert raised.value.newest == 100


# --- only ASGI -------------------------------------------------------------------------------------------------------


def http_scope(*headers: tuple[bytes, bytes]) -> dict[str, Any]:
    return {"type": "http", "method": "PUT", "path": "/", "headers": headers}


def make_asgi_header(token: int) -> tuple[bytes, bytes]:
    return b"x-lessor-token", make_headers(token)[TOKEN_HEADER].encode()


def test_a_slow_gate_does_not_block_the_event_loop() -> None:
    """The gate waits for an event that only the event loop can set."""
    entered, resume = threading.Event(), threading.Event()

    class Slow:
        def admit(self, name: str, token: int) -> None:
            entered.set()
            assert resume.wait(60)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await send("passed")

    async def run() -> list[Any]:
        sent: list[Any] = []

        async def send(event: Any) -> None:
            sent.append(event)

        async def unblock() -> None:
            await asyncio.to_thread(entered.wait)
            resume.set()

        middleware = AsyncFencingMiddleware(app, Slow())
        await asyncio.gather(middleware(http_scope(make_asgi_header(7)), None, send), unblock())  # type: ignore[arg-type]
        return sent

    assert asyncio.run(run()) == ["passed"]


def test_two_token_headers_are_refused() -> None:
    async def run() -> int:
        sent: list[Any] = []

        async def send(event: Any) -> None:
            sent.append(event)

        middleware = AsyncFencingMiddleware(App().asgi, TokenGate())
        await middleware(http_scope(make_asgi_header(7), make_asgi_header(8)), None, send)  # type: ignore[arg-type]
        return int(sent[0]["status"])

    assert asyncio.run(run()) == 400


@pytest.mark.parametrize("type_", ["lifespan", "websocket"])
def test_scopes_other_than_http_pass_unchanged(type_: str) -> None:
    scopes = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        scopes.append(scope)

    scope = {"type": type_}
    asyncio.run(AsyncFencingMiddleware(app, TokenGate())(scope, None, None))  # type: ignore[arg-type]
    assert scopes == [scope]
    assert scopes[0] is scope


def test_lease_of_gets_the_full_decoded_path() -> None:
    """PEP 3333 passes UTF-8 as Latin-1, and splits the path in two."""
    calls = []

    def lease_of(method: str, path: str) -> None:
        calls.append((method, path))

    environ = {"REQUEST_METHOD": "PUT", "SCRIPT_NAME": "/app", "PATH_INFO": "/é".encode().decode("latin-1")}
    app = SimpleNamespace(app=lambda environ, start_response: [b"ok"]).app
    assert FencingMiddleware(app, TokenGate(), lease_of=lease_of)(environ, lambda *_: None) == [b"ok"]
    assert calls == [("PUT", "/app/é")]


def test_the_header_carries_a_name_with_invisible_characters() -> None:
    presented = Presented("default", UNICODE_NAME, 7)
    (value,) = token_headers(presented).values()
    assert value.isascii()
    assert parse_token(value) == presented
