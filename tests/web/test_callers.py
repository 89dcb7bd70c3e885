"""A lease whose caller gave no holder says how it was taken, and from where."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import pytest

import lessor

from ..support.tiers import mostly_slow
from ..support.waiting import until
from .conftest import WebClient
from .helpers import acquire_lock, call_api


def acquire(web: WebClient, name: str, headers: dict[str, str], **fields: str) -> dict[str, Any]:
    status, _, content = web.request("POST", "/api/leases", {"name": name, "ttl": 600, **fields}, headers)
    assert status == 201, content
    return dict(json.loads(content))


@pytest.mark.parametrize(
    ("forwarded_for", "holder"),
    mostly_slow(
        [
            ("", "HTTP client 127.0.0.1"),
            ("203.0.113.7", "HTTP client 203.0.113.7"),
            ("2001:db8::7", "HTTP client 2001:db8::7"),
            ("<b>\xad</b>", "HTTP client"),
            pytest.param("a" * 300, "HTTP client", id="long"),
        ]
    ),
)
def test_the_default_holder_is_the_callers_address(web: WebClient, forwarded_for: str, holder: str) -> None:
    headers = {"X-Forwarded-For": forwarded_for} if forwarded_for else {}
    assert acquire(web, uuid4().hex, headers)["holder"] == holder
    assert acquire(web, uuid4().hex, headers, holder="cron")["holder"] == "cron"
    with web.websocket(f"namespace={uuid4().hex}", additional_headers=headers) as client:
        lease = call_api(web, "GET", f"/api/leases/{acquire_lock(client)}")
        assert lease["holder"].startswith(f"locktopus {holder.rsplit(maxsplit=1)[-1]}")


def test_a_retry_from_another_address_gets_the_same_lease(web: WebClient) -> None:
    first, second = (
        acquire(web, "retried", {"Idempotency-Key": "roaming", "X-Forwarded-For": f"203.0.113.{n}"}) for n in (1, 2)
    )
    assert (second["token"], second["holder"]) == (first["token"], "HTTP client 203.0.113.1")


@pytest.mark.slow
def test_a_blocker_is_on_the_callers_host(web: WebClient, service: str) -> None:
    acquire(web, "blocking", {"X-Forwarded-For": "203.0.113.7"})
    with ThreadPoolExecutor() as executor, lessor.connect(service) as client:
        executor.submit(client.acquire, "blocking")
        (waiter,) = until(lambda: call_api(web, "GET", "/api/leases?state=waiting")["leases"] or None, "it waits")
        (blocker,) = call_api(web, "GET", f"/api/claims/{waiter['claim']}/blockers")["blockers"]
    assert blocker["host"] == "203.0.113.7"
