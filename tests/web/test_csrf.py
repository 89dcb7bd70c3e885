"""Protection against cross-site request forgery and DNS rebinding."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest
from starlette.datastructures import Headers
from websockets.exceptions import InvalidStatus

from lessor.core.errors import BadRequest
from lessor.web.csrf import CsrfMiddleware, normalize_origin

from .conftest import WebClient


async def unreachable_app(*_: object) -> None:
    """An application that must never be called."""


MIDDLEWARE = CsrfMiddleware(unreachable_app, ["https://locks.example.com", "http://[::2]:81"])


def rejection_reason(host: str | None, origin: str | None = None) -> str:
    headers = {"host": host, "origin": origin}
    return MIDDLEWARE.rejection_reason(Headers({name: value for name, value in headers.items() if value is not None}))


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
def test_same_origin_and_allowed_origin_requests_are_accepted(host: str, origin: str | None) -> None:
    assert rejection_reason(host, origin) == ""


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
def test_other_origins_and_unknown_hosts_are_rejected(host: str | None, origin: str | None) -> None:
    assert "is not allowed" in rejection_reason(host, origin)


@pytest.mark.parametrize("text", ["", "locks.example.com", "ftp://x", "http://", "http://x/path", "http://x:y", "*"])
def test_an_invalid_origin_is_rejected_at_startup(text: str) -> None:
    with pytest.raises(BadRequest, match="invalid origin"):
        normalize_origin(text)


def test_rejected_requests_and_websockets_get_403_with_a_reason(web: WebClient) -> None:
    cross_origin = {"Origin": "http://other.example"}
    status, _, body = web.request("GET", "/stats_v1?namespace=x", headers=cross_origin)
    assert (status, b"origin 'http://other.example' is not allowed" in body) == (403, True)
    assert web.request("GET", "/stats_v1?namespace=x", headers={"Host": "rebound.example"})[0] == 403
    with pytest.raises(InvalidStatus) as excinfo, web.websocket(additional_headers=cross_origin):
        pass
    assert excinfo.value.response.status_code == 403


def test_other_websites_may_link_to_pages_but_not_embed_them() -> None:
    def reason_for(site: str, mode: str) -> str:
        return MIDDLEWARE.rejection_reason(
            Headers({"host": "127.0.0.1", "sec-fetch-site": site, "sec-fetch-mode": mode})
        )

    assert (
        reason_for("cross-site", "navigate")
        == reason_for("same-origin", "cors")
        == reason_for("none", "navigate")
        == ""
    )
    assert "but not embed it" in reason_for("cross-site", "no-cors")
    assert "but not embed it" in reason_for("same-site", "no-cors")


@pytest.mark.slow
def test_an_allowed_origin_gets_cors_headers(
    serve: Callable[..., "AbstractContextManager[WebClient]"], service: str
) -> None:
    allowed = {"Origin": "https://locks.example.com"}
    with serve(service, origins=["https://locks.example.com/"]) as web:
        status, headers, _ = web.request("GET", "/api/nodes", headers=allowed)
        assert (status, headers["Access-Control-Allow-Origin"]) == (200, "https://locks.example.com")
        preflight = allowed | {"Access-Control-Request-Method": "DELETE"}
        assert web.request("OPTIONS", "/api/leases/1", headers=preflight)[0] == 200
        assert web.request("GET", "/api/nodes", headers={"Origin": "https://other.example"})[0] == 403
        with web.websocket(additional_headers=allowed):
            pass
