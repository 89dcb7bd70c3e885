"""What an HTTP request costs the leader."""

import json
import uuid
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

import lessor
from lessor.client.sansio.session import SessionManager
from lessor.core import limits
from lessor.core.wire import commands

from .conftest import WebClient, run_app
from .helpers import call_api

BODY = {"name": "x", "ttl": 600}
COUNTED = (
    *(commands.Claim, commands.ClaimWithKey, commands.Renew, commands.Release, commands.Transact, commands.Cancel),
    *(commands.Validate, commands.GetRegister, commands.Describe, commands.ListClaims),
)
"""The other requests keep a session or a watch going, or explain a long wait, so their number depends on time."""


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The requests of all clients in this process."""
    operations, call = [], SessionManager.call

    def note_and_call(self: SessionManager, operation: Any, *args: Any, **kwargs: Any) -> Any:
        if isinstance(operation, COUNTED):
            operations.append(operation)
        return call(self, operation, *args, **kwargs)

    monkeypatch.setattr(SessionManager, "call", note_and_call)
    return operations


@pytest.fixture
def web(service: str) -> Iterator[WebClient]:
    """A server that has its session."""
    with run_app(service, "asyncio") as web:
        release(web, post(web, str(uuid.uuid4()))[1])
        yield web


def post(web: WebClient, key: str, **fields: Any) -> tuple[int, dict[str, Any]]:
    status, _, content = web.request("POST", "/api/leases", BODY | fields, {"Idempotency-Key": key} if key else {})
    return status, json.loads(content)


def release(web: WebClient, lease: dict[str, Any]) -> None:
    assert call_api(web, "DELETE", f"/api/leases/{lease['token']}") == {"released": True}


def count(operations: list[Any]) -> dict[str, int]:
    return Counter(type(operation).__name__ for operation in operations)


@pytest.mark.parametrize("timeout", [0, 60])
def test_a_pair(web: WebClient, sent: list[Any], timeout: int) -> None:
    release(web, post(web, "", timeout=timeout)[1])
    assert count(sent) == {"Claim": 1, "Release": 1}
    sent.clear()
    release(web, post(web, f"pair-{timeout}", timeout=timeout)[1])
    assert count(sent) == {"ClaimWithKey": 1, "Release": 1}


def test_a_renewal_looks_up_only_a_lease_that_it_does_not_know(web: WebClient, service: str, sent: list[Any]) -> None:
    with lessor.connect(service) as client:
        own, foreign = post(web, "")[1], client.acquire("y", ttl=600, detached=True, auto_renew=False)
        sent.clear()
        renewals = [call_api(web, "POST", f"/api/leases/{token}/renew") for token in [own["token"], foreign.token] * 3]
        assert count(sent) == {"Renew": 6, "Validate": 1}
        times = {"waited": 0, "expires_in": 0, "held_for": 0}
        for renewal in renewals:
            assert renewal | times == call_api(web, "GET", f"/api/leases/{renewal['token']}") | times
        release(web, own)
        foreign.release()


def test_leases_with_much_data_take_more_of_the_cache(web: WebClient, sent: list[Any], monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_CACHED_LEASES_MAX", 30)
    bodies = [{"name": name, "ttl": 600, "data": "x" * 60_000} for name in ("older", "newer")]
    older, newer = (call_api(web, "POST", "/api/leases", body, 201)["token"] for body in bodies)
    for token in (newer, older):
        call_api(web, "POST", f"/api/leases/{token}/renew")
        call_api(web, "DELETE", f"/api/leases/{token}")
    assert {request.token for request in sent if isinstance(request, commands.Validate)} == {older}
