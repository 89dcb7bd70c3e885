"""`lessor web` gives no more access than the service behind it."""

import inspect
import logging
import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import MagicMock
from urllib.parse import urlsplit

import pytest
import uvicorn
from starlette.testclient import TestClient
from websockets.exceptions import InvalidStatus

import lessor
from lessor.cli import exit_codes
from lessor.cli.log import CommandLog
from lessor.transport.security.secret import OPERATOR, find_secret
from lessor.web import make_app

from ..cli.commands import CliResult, finish, lessor_process, run_main
from ..support.tiers import mostly_deep
from .browser import Page
from .conftest import WebClient
from .helpers import acquire_lock

TOKEN = "t0ken-of-the-tests"
SECRET = "5f1c9a7e3b8d2046c1e7a9035d8b4f6217c0e9ab3d5f8264a0b7c1d9e3f56842"
REMEDIES = ("--access-token-file", "LESSOR_ACCESS_TOKEN", "--anonymous")


class Outcome(NamedTuple):
    result: CliResult
    status: int | None
    """The response to a caller without a token, or None if the server did not start."""


Start = Callable[..., Outcome]


@pytest.fixture
def start(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Start:
    """Run the command in this process. Instead of serving, it gets one request, which needs no cluster."""
    statuses = []

    def serve(server: uvicorn.Server, sockets: list[socket.socket]) -> None:
        statuses.append(TestClient(server.config.app, "http://localhost").get("/api/openapi.json").status_code)

    def run(*arguments: str) -> Outcome:
        result = run_main(capfd, "web", "--port", "0", *arguments)
        return Outcome(result, statuses.pop() if statuses else None)

    monkeypatch.setattr(uvicorn.Server, "run", serve)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr(CommandLog, "start", lambda *_: None)
    monkeypatch.setattr(logging.Logger, "setLevel", lambda *_: None)
    monkeypatch.setattr("lessor.cli.commands.web.raise_fd_limit", lambda: None)
    monkeypatch.setenv("LESSOR_KEY", "")  # --key sets it
    return run


def bind_to(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make any --host resolve to `address`, which this machine need not have."""
    listener = MagicMock(socket.socket)
    listener.__enter__.return_value = listener
    listener.getsockname.return_value = (address, 9009)
    monkeypatch.setattr("lessor.cli.commands.web.listen", lambda *_, **__: listener)


def pretend_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.cli.commands.web.is_interactive", lambda: True)


def assert_refused(outcome: Outcome, cause: str) -> None:
    assert (outcome.result.code, outcome.status) == (exit_codes.USAGE, None)
    for text in (cause, *REMEDIES):
        assert text in outcome.result.err


def write_private(path: Path, text: str) -> str:
    path.write_text(text)
    path.chmod(0o600)
    return str(path)


@pytest.fixture(
    params="host origin secret secret-file key-line key-variable key-option key-setting local local-variable".split()
)
def cause(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[list[str], str]:
    """Set up one reason to need a token. Return the command's arguments, and the words that name the reason."""
    with monkeypatch.context() as patch:
        patch.setenv("LESSOR_SECRET", SECRET)
        line = find_secret().derive_credentials(OPERATOR).to_line()  # type: ignore[union-attr]
    key = write_private(tmp_path / "web.key", line)
    config = write_private(tmp_path / "lessor.toml", f"key = '{key}'")
    cases: dict[str, tuple[list[str], dict[str, str], str]] = {
        "host": (["--host", "web1"], {}, "192.0.2.7"),
        "origin": (["--origin", "https://locks.example.com"], {}, "--origin"),
        "secret": ([], {"LESSOR_SECRET": SECRET}, "secret"),
        "secret-file": ([], {"LESSOR_SECRET_FILE": write_private(tmp_path / "secret", SECRET)}, "secret"),
        "key-line": ([], {"LESSOR_KEY": line}, "key"),
        "key-variable": ([], {"LESSOR_KEY": key}, "key"),
        "key-option": (["--key", key], {}, "key"),
        "key-setting": (["--config", config], {}, "key"),
        "local": (["--endpoints", f"local:{tmp_path}/locks"], {}, "local directory"),
        "local-variable": ([], {"LESSOR_ENDPOINTS": f"local:{tmp_path}/locks"}, "local directory"),
    }
    arguments, variables, words = cases[request.param]
    request.getfixturevalue("start")  # first, because it resets LESSOR_KEY
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    if request.param == "host":
        bind_to("192.0.2.7", monkeypatch)
    return arguments, words


def test_it_refuses_to_start_without_a_token_that_it_needs(start: Start, cause, monkeypatch) -> None:
    arguments, words = cause
    monkeypatch.setenv("LESSOR_INSECURE", "true")  # the nodes' override
    assert_refused(start(*arguments), words)


def test_a_token_or_the_override_lets_it_start(start: Start, cause, monkeypatch) -> None:
    arguments, _ = cause
    pretend_terminal(monkeypatch)
    anonymous = start(*arguments, "--anonymous")
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", TOKEN)
    protected = start(*arguments)
    assert (anonymous.status, protected.status) == (200, 401)
    for outcome in (anonymous, protected):
        assert re.fullmatch(r"lessor web: listening at \S+\n", outcome.result.err)


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "192.0.2.7", "2001:db8::7", "::ffff:192.0.2.7", "fe80::1%eth0"])
def test_the_bound_address_counts_and_a_terminal_is_no_excuse(start: Start, address: str, monkeypatch) -> None:
    bind_to(address, monkeypatch)
    pretend_terminal(monkeypatch)
    assert_refused(start("--host", "localhost"), "loopback")


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.1.1", "::1", "::ffff:127.0.0.1"])
def test_an_open_cluster_needs_no_token_on_loopback(start: Start, address: str, monkeypatch) -> None:
    bind_to(address, monkeypatch)
    assert start("--host", "web1").status == 200
    pretend_terminal(monkeypatch)
    assert start("--host", "web1").status == 200


def test_the_override_has_a_variable_and_contradicts_a_token(start: Start, monkeypatch) -> None:
    monkeypatch.setenv("LESSOR_SECRET", SECRET)
    monkeypatch.setenv("LESSOR_ANONYMOUS", "true")
    assert start().status == 200
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", TOKEN)
    result, status = start()
    assert (result.code, status) == (exit_codes.USAGE, None)
    assert "LESSOR_ANONYMOUS" in result.err
    assert start("--no-anonymous").status == 401


@pytest.mark.parametrize("arguments", [(), ("--anonymous",)])
def test_an_empty_token_is_neither_ignored_nor_replaced(start: Start, arguments: tuple[str, ...], monkeypatch) -> None:
    monkeypatch.setenv("LESSOR_SECRET", SECRET)
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", "")
    pretend_terminal(monkeypatch)
    result, status = start(*arguments)
    assert (result.code, status) == (exit_codes.USAGE, None)
    assert "LESSOR_ACCESS_TOKEN is empty" in result.err


def test_each_start_in_a_terminal_generates_a_token_and_does_not_log_it(start: Start, monkeypatch, caplog) -> None:
    monkeypatch.setenv("LESSOR_SECRET", SECRET)
    pretend_terminal(monkeypatch)
    with caplog.at_level(logging.DEBUG):
        outcomes = [start(), start()]
    assert [(outcome.status, outcome.result.out) for outcome in outcomes] == [(401, "")] * 2
    printed = {value for outcome in outcomes for value in re.findall("[0-9a-f]{32,}", outcome.result.err)}
    assert len(printed) == 4  # two tokens and two login codes
    assert not any(value in caplog.text for value in printed)


def test_no_token_is_generated_for_a_json_log(start: Start, monkeypatch) -> None:
    monkeypatch.setenv("LESSOR_SECRET", SECRET)
    pretend_terminal(monkeypatch)
    assert_refused(start("--log-format", "json"), "secret")


def test_make_app_says_which_argument_it_needs() -> None:
    assert inspect.signature(make_app).parameters["access_token"].default is inspect.Parameter.empty
    with pytest.raises(TypeError, match=r"access_token=.*None"):
        make_app("127.0.0.1:1")  # type: ignore[call-arg]


# --- in a real terminal -----------------------------------------------------------------------------------------------


class Served(NamedTuple):
    web: WebClient
    url: str
    token: str


@pytest.fixture(scope="module")
def protected_url() -> Iterator[str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LESSOR_SECRET", SECRET)
        node = lessor.embedded()
    with node:
        yield node.endpoints


@contextmanager
def run_in_terminal(*arguments: str, **streams: Any) -> "Iterator[tuple[subprocess.Popen[str], Iterator[str]]]":
    """Yield the process and the lines on its terminal. `streams` are redirected."""
    screen, terminal = os.openpty()
    with open(screen) as lines, open(terminal) as device:  # noqa: PTH123 - file descriptors
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), device) | streams
        process = lessor_process("web", "--port=0", *arguments, env=os.environ | {"LESSOR_SECRET": SECRET}, **streams)
        device.close()  # so that reading fails if the process exits
        try:
            yield process, lines
        finally:
            process.kill()
            process.wait()


@contextmanager
def serve_in_terminal(endpoints: str, *arguments: str) -> Iterator[Served]:
    with run_in_terminal("--endpoints", endpoints, *arguments) as (_, lines):
        url = next(line for line in lines if "#login=" in line).split()[-1]
        yield Served(WebClient(urlsplit(url).port or 0), url, next(lines).split()[-1])


@pytest.mark.parametrize("stream", mostly_deep(["stdin", "stderr"]))
@pytest.mark.slow
def test_no_token_is_generated_if_a_stream_is_redirected(stream: str) -> None:
    with run_in_terminal(**{stream: subprocess.PIPE}) as (process, _):
        result = finish(process)
    assert result.code == exit_codes.USAGE
    assert not re.search("[0-9a-f]{32}", result.err)


def test_a_generated_token_guards_the_api_and_the_websocket(protected_url: str) -> None:
    with serve_in_terminal(protected_url) as (web, url, token):
        code = url.partition("#login=")[2]
        for headers in ({}, {"Authorization": f"Bearer {code}"}):
            for path in ("/api/leases", "/api/events", "/metrics", "/stats_v1?namespace=default"):
                assert web.request("GET", path, headers=headers)[0] == 401
            with pytest.raises(InvalidStatus, match="401"), web.websocket(additional_headers=headers):
                pass
        bearer = {"Authorization": f"Bearer {token}"}
        with web.websocket(additional_headers=bearer) as client:
            assert web.request("DELETE", f"/api/leases/{acquire_lock(client)}", headers=bearer)[0] == 200
        assert token not in url
        statuses = [web.request("POST", "/login", {"token": value})[0] for value in (token, code, code, token)]
        assert statuses == [200, 200, 401, 200]


def assert_logged_in(page: Page, url: str) -> None:
    page.wait_for("#status", "cluster healthy")
    assert page.text("#login") == ""
    assert page.evaluate("location.href") == url.partition("#")[0]
    page.click("#masthead nav a[href=leases]")  # the router writes the URL that it remembers
    page.wait_until("location.pathname.endsWith('/leases')")
    assert "login=" not in str([entry["url"] for entry in page.call("Page.getNavigationHistory")["entries"]])


@pytest.mark.parametrize("arguments", [(), ("--path-prefix", "/locks/")])
@pytest.mark.deep
def test_the_printed_url_logs_a_browser_in_once(protected_url: str, page: Page, arguments: tuple[str, ...]) -> None:
    with serve_in_terminal(protected_url, *arguments) as (_, url, token):
        for _ in range(2):  # the second time, the browser still has its cookie
            page.open("about:blank")
            page.wait_until("location.href === 'about:blank'")
            page.open(url)
            assert_logged_in(page, url)
        page.click("#log-out")
        page.wait_for("#login", "Log in")
        page.open("about:blank")
        page.wait_until("location.href === 'about:blank'")
        page.open(url)
        page.wait_for("#login", "Log in")
        page.type("#login input", token)
        page.press("Enter")
        assert_logged_in(page, url)


@pytest.mark.deep
def test_the_printed_url_works_in_a_tab_that_shows_the_dashboard(protected_url: str, page: Page) -> None:
    with serve_in_terminal(protected_url) as (_, url, _):
        page.open(url.partition("#")[0])
        page.wait_for("#login", "Log in")
        page.open(url)  # only the fragment differs, so the page is not loaded again
        assert_logged_in(page, url)
