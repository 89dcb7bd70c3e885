"""With an access token, only those who know it can use the web application."""

import logging
import time
from collections.abc import Iterator
from http.cookies import SimpleCookie
from pathlib import Path

import pytest
from starlette.datastructures import Headers
from starlette.routing import Route, WebSocketRoute
from websockets.exceptions import InvalidStatus

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.web import make_app
from lessor.web.auth import VARIABLE, Access, checked_token, read_token

from .browser import CHROMIUM, browsing
from .conftest import Web, serving

TOKEN = "t0ken-of-the-tests"
BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture(scope="module")
def closed(service: str) -> Iterator[Web]:
    with serving(service, access_token=TOKEN, origins=["https://locks.example.com"]) as web:
        yield web


def cookie_of(web: Web) -> str:
    status, headers, _ = web.ask("POST", "/login", {"token": TOKEN})
    assert status == 200
    return headers["Set-Cookie"].partition(";")[0]


def test_every_call_and_websocket_needs_the_token(closed: Web, service: str) -> None:
    routes = make_app(service).routes
    asked = [
        (method, route.path.replace("{token:int}", "1"))
        for route in routes
        if isinstance(route, Route) and not route.path.startswith("/static/") and route.path not in ("/", "/lock")
        for method in route.methods or ()
    ]
    assert len(asked) > 10
    assert [route.path for route in routes if isinstance(route, WebSocketRoute)] == ["/v1"]
    for method, path in [*asked, ("GET", "/unknown")]:
        status, headers, body = closed.ask(method, path)
        assert (status, headers["WWW-Authenticate"]) == (401, "Bearer"), (method, path)
        assert method == "HEAD" or b"this needs the access token" in body
    with pytest.raises(InvalidStatus) as refused, closed.socket():
        pass
    assert refused.value.response.status_code == 401
    assert b"this needs the access token" in refused.value.response.body


def test_the_token_opens_calls_and_websockets(closed: Web) -> None:
    status, _, body = closed.ask("GET", "/api/leases", headers=BEARER)
    assert (status, body) == (200, b'{"leases":[],"total":0}')
    with closed.socket(additional_headers=BEARER) as client:
        client.send('{"action": "lock", "resources": [{"type": "write", "path": ["x"]}]}')
        assert '"acquired"' in str(client.recv(timeout=60))
        client.send('{"action": "release"}')
        assert '"ready"' in str(client.recv(timeout=60))


@pytest.mark.parametrize(
    "given",
    ["", "Bearer", "Bearer ", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", TOKEN, f"Basic {TOKEN}", "Bearer \xe9"],
)
def test_a_wrong_token_is_refused(closed: Web, given: str) -> None:
    status, _, body = closed.ask("GET", "/api/leases", headers={"Authorization": given})
    assert (status, b"this is not the access token" in body) == (401, True)


def test_a_browser_logs_in_once_and_its_scripts_cannot_read_the_cookie(closed: Web) -> None:
    assert closed.ask("GET", "/")[0] == closed.ask("GET", "/static/common.js")[0] == 200  # they are not secret
    for wrong, expected in (
        ({"token": "t0ken-of-others-too"}, 401),
        ({"token": "\ud800é"}, 401),
        ({}, 400),
        (b"[]", 400),
    ):
        status, headers, _ = closed.ask("POST", "/login", wrong)
        assert (status, headers["Set-Cookie"]) == (expected, None)
    told = closed.ask("POST", "/login", {"token": TOKEN})[1]["Set-Cookie"]
    (cookie,) = SimpleCookie(told).values()
    assert (cookie["httponly"], cookie["samesite"].lower(), cookie["path"]) == (True, "strict", "")
    assert TOKEN not in told
    given = {"Cookie": cookie_of(closed)}
    assert closed.ask("GET", "/api/overview", headers=given)[0] == 200
    with closed.socket(additional_headers=given):
        pass
    assert closed.ask("GET", "/api/overview", headers=given | {"Origin": "https://other.example"})[0] == 403


def test_logging_out_removes_the_cookie_and_shows_the_overview(closed: Web) -> None:
    cookie = cookie_of(closed)
    status, headers, _ = closed.ask("POST", "/logout", headers={"Cookie": cookie})
    assert (status, headers["Location"]) == (303, "./")
    (removed,) = SimpleCookie(headers["Set-Cookie"]).items()
    assert (removed[0], removed[1].value, removed[1]["max-age"], removed[1]["path"]) == (
        cookie.partition("=")[0],
        "",
        "0",
        "",
    )
    assert closed.ask("GET", "/logout", headers={"Cookie": cookie})[0] == 404  # no link can log anybody out
    assert closed.ask("POST", "/logout", headers={"Origin": "https://other.example"})[0] == 403


def test_only_with_a_token_there_is_a_button_to_log_out(closed: Web, web: Web) -> None:
    for page in ("/", "/lock"):
        assert b"Log out</button>" in closed.ask("GET", page)[2]
        assert b"log out" not in web.ask("GET", page)[2].lower()


def test_wrong_tokens_are_counted_and_logged_now_and_then(
    service: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrong = {"Authorization": "Bearer wr0ng-token-of-the-tests"}
    monkeypatch.setattr("lessor.web.auth.WARNING_EVERY_S", 3_600.0)
    with caplog.at_level(logging.WARNING, "lessor.web.access"), serving(service, access_token=TOKEN) as web:
        assert web.ask("GET", "/api/leases")[0] == 401  # none is not a wrong one
        assert web.ask("GET", "/api/leases", headers=BEARER)[0] == 200
        assert caplog.messages == []
        assert web.ask("GET", "/api/leases", headers=wrong)[0] == 401
        assert web.ask("POST", "/login", {"token": "wr0ng-token-of-the-tests"})[0] == 401
        with pytest.raises(InvalidStatus), web.socket(additional_headers=wrong):
            pass
        monkeypatch.setattr("lessor.web.auth.WARNING_EVERY_S", 0.0)
        assert web.ask("GET", "/api/leases", headers=wrong)[0] == 401
    assert caplog.messages == [
        "127.0.0.1 sent a wrong access token; wrong ones since the start: 1",
        "127.0.0.1 sent a wrong access token; wrong ones since the start: 4",
    ]


def test_a_cookie_ends_in_time_and_with_its_token_and_cannot_be_forged() -> None:
    now = [time.time()]
    access = Access(TOKEN, lambda: now[0])
    until = int(now[0]) + limits.WEB_LOGIN_S_MAX
    name = access._cookie
    signature = access._signed(f"login until {until}")

    def allowed(value: str, asked: Access = access) -> bool:
        return asked.allows(Headers({"cookie": f"other=1; {name}={value}"}))

    assert allowed(f"{until}.{signature}")
    for forged in (
        "",
        ".",
        f"{until + 1}.{signature}",
        f"{until}.",
        f"{until}",
        f".{access._signed('name')}",
        signature,
    ):
        assert not allowed(forged)
    assert not allowed(f"{until}.{signature}", Access(TOKEN + "2"))
    now[0] += limits.WEB_LOGIN_S_MAX + 1
    assert not allowed(f"{until}.{signature}")


def test_scripts_of_an_allowed_website_may_send_the_token(closed: Web) -> None:
    allowed = {"Origin": "https://locks.example.com"}
    preflight = allowed | {"Access-Control-Request-Method": "GET", "Access-Control-Request-Headers": "authorization"}
    status, headers, _ = closed.ask("OPTIONS", "/api/nodes", headers=preflight)
    assert (status, headers["Access-Control-Allow-Headers"]) == (200, "authorization")
    assert closed.ask("GET", "/api/nodes", headers=allowed)[0] == 401
    assert closed.ask("GET", "/api/nodes", headers=allowed | BEARER)[0] == 200


@pytest.mark.parametrize("text", ["", "short", "x" * 1_001, "with a space in it", "with-\xe9-in-the-text", "=" * 20])
def test_an_invalid_token_is_refused_without_showing_it(text: str) -> None:
    with pytest.raises(BadRequest, match="an access token must have 16 to 1000 letters") as refused:
        checked_token(text)
    assert not text or text not in str(refused.value)


def test_the_token_comes_from_a_private_file_or_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)
    assert read_token(None) is None
    monkeypatch.setenv(VARIABLE, TOKEN)
    assert read_token(None) == TOKEN
    monkeypatch.setenv(VARIABLE, "")
    with pytest.raises(BadRequest, match="LESSOR_ACCESS_TOKEN is empty; unset it"):
        read_token(None)
    file = tmp_path / "token"
    with pytest.raises(BadRequest, match=r"cannot read the access token .*: No such file"):
        read_token(str(file))
    file.write_text("a-token-from-a-file\r\n")
    file.chmod(0o644)
    with pytest.raises(BadRequest, match="every user of this machine can read the access token"):
        read_token(str(file))
    file.chmod(0o600)
    assert read_token(str(file)) == "a-token-from-a-file"
    file.write_text("x" * 5_000)
    with pytest.raises(BadRequest, match="must have 16 to"):
        read_token(str(file))


@pytest.mark.skipif(CHROMIUM is None, reason="there is no chromium here")
def test_the_dashboard_asks_for_the_token_and_then_works(closed: Web, tmp_path: Path) -> None:
    with browsing(tmp_path) as page:

        def send(token: str) -> None:
            page.run(f"document.querySelector('#login input').value = {token!r}")
            page.run("document.querySelector('#login button').click()")

        page.open(f"http://{closed.address}/lock?path=x")
        page.wait_for("#login", "Log in")
        send("not-the-right-token")
        page.wait_for("#login .bad", "this is not the access token")
        send(TOKEN)
        page.wait_for("#why", "Yes, it is free.")
        page.open(f"http://{closed.address}/")
        page.wait_for("#state", "node 1 leads")
        assert page.text("#login") == ""
        assert page.run("document.cookie") == ""
        page.run("document.querySelector('#log-out').click()")
        page.wait_for("#login", "Log in")
