"""Requests that another website may have made a browser send are refused."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest
from starlette.datastructures import Headers
from websockets.exceptions import InvalidStatus

from lessor.core.errors import BadRequest
from lessor.web.csrf import Guard, checked_origin

from .conftest import Web


async def nothing(*_: object) -> None:
    """An application that must never be called."""


GUARD = Guard(nothing, ["https://locks.example.com", "http://[::2]:81"])


def refusal(host: str | None, origin: str | None = None) -> str:
    given = {"host": host, "origin": origin}
    return GUARD.refusal(Headers({name: value for name, value in given.items() if value is not None}))


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("127.0.0.1:9009", None),
        ("localhost:9009", "http://localhost:9009"),
        ("LOCALHOST", "http://localhost"),
        ("[::1]:9009", "http://[::1]:9009"),
        ("192.0.2.7", "http://192.0.2.7:80"),
        ("locks.example.com", "https://locks.example.com"),
        ("locks.example.com:443", None),
        ("127.0.0.1:9009", "https://locks.example.com"),
    ],
)
def test_requests_of_own_pages_and_allowed_websites_are_accepted(host: str, origin: str | None) -> None:
    assert refusal(host, origin) == ""


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        (None, None),
        ("", None),
        ("rebound.example", None),
        ("localhost.rebound.example", None),
        ("127.0.0.1.rebound.example:9009", None),
        ("rebound.example:9009", "http://rebound.example:9009"),
        ("user@127.0.0.1", None),
        ("127.0.0.1:9009", "http://other.example"),
        ("127.0.0.1:9009", "null"),
        ("127.0.0.1:9009", ""),
        ("127.0.0.1:9009", "http://127.0.0.1:8000"),
        ("127.0.0.1:9009", "https://locks.example.com.other.example"),
        ("127.0.0.1:9009", "http://locks.example.com"),
        ("127.0.0.1:9009", "file://"),
    ],
)
def test_requests_of_other_websites_and_for_foreign_host_names_are_refused(
    host: str | None, origin: str | None
) -> None:
    assert "allow" in refusal(host, origin) or "may not" in refusal(host, origin)


@pytest.mark.parametrize("text", ["", "locks.example.com", "ftp://x", "http://", "http://x/path", "http://x:y", "*"])
def test_an_invalid_origin_is_refused_at_the_start(text: str) -> None:
    with pytest.raises(BadRequest, match="an origin is like"):
        checked_origin(text)


def test_refused_requests_and_websockets_get_status_403_and_the_reason(web: Web) -> None:
    foreign = {"Origin": "http://other.example"}
    status, _, body = web.ask("GET", "/stats_v1?namespace=x", headers=foreign)
    assert (status, b"the website 'http://other.example' may not ask this" in body) == (403, True)
    assert web.ask("GET", "/stats_v1?namespace=x", headers={"Host": "rebound.example"})[0] == 403
    with pytest.raises(InvalidStatus) as refused, web.socket(additional_headers=foreign):
        pass
    assert refused.value.response.status_code == 403


def test_other_websites_may_link_to_pages_but_not_load_anything() -> None:
    def asked(site: str, mode: str) -> str:
        return GUARD.refusal(Headers({"host": "127.0.0.1", "sec-fetch-site": site, "sec-fetch-mode": mode}))

    assert asked("cross-site", "navigate") == asked("same-origin", "cors") == asked("none", "navigate") == ""
    assert "may not load this" in asked("cross-site", "no-cors")
    assert "may not load this" in asked("same-site", "no-cors")


def test_scripts_of_an_allowed_website_can_read_the_answers(
    serve: Callable[..., "AbstractContextManager[Web]"], service: str
) -> None:
    allowed = {"Origin": "https://locks.example.com"}
    with serve(service, origins=["https://locks.example.com/"]) as web:
        status, headers, _ = web.ask("GET", "/api/nodes", headers=allowed)
        assert (status, headers["Access-Control-Allow-Origin"]) == (200, "https://locks.example.com")
        preflight = allowed | {"Access-Control-Request-Method": "DELETE"}
        assert web.ask("OPTIONS", "/api/leases/1", headers=preflight)[0] == 200
        assert web.ask("GET", "/api/nodes", headers={"Origin": "https://other.example"})[0] == 403
        with web.socket(additional_headers=allowed):
            pass
