"""`Idempotency-Key`: a request is granted once, however often and through whichever process it is retried."""

import asyncio
import http.client
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import lessor
from lessor.client.aio.client import Client
from lessor.core import limits
from lessor.web.api import idempotency
from lessor.web.api.idempotency import IdempotencyStore
from lessor.web.clients import ClientPool

from ..support.sockets import HOST
from ..support.waiting import until
from .conftest import WebClient, run_app
from .helpers import run_web_process

BODY = {"name": "x", "ttl": 600, "holder": "cron", "data": "päge"}


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


@pytest.fixture(autouse=True)
def client(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service) as connected:
        yield connected
        for lease in connected.leases():
            if not lease.waiting:
                connected.release(lease.token)


@pytest.fixture(scope="module")
def other(service: str) -> Iterator[WebClient]:
    """A second `lessor web`, in a separate process."""
    with run_web_process(service, "--port", "0") as (_, address):
        yield WebClient(int(address.rpartition(":")[2]))


def post(web: WebClient, key: str, body: dict[str, Any] = BODY) -> tuple[int, dict[str, Any]]:
    status, _, content = web.request("POST", "/api/leases", body, {"Idempotency-Key": key})
    return status, json.loads(content)


def start_post(web: WebClient, key: str, body: dict[str, Any]) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(HOST, web.port, timeout=60)
    connection.request("POST", "/api/leases", json.dumps(body), {"Idempotency-Key": key})
    return connection


def break_key_lock(service: str) -> None:
    """Release the key lock of the in-flight request, as TTL expiry would when `lessor web` stalls or dies."""
    with lessor.connect(service, idempotency.NAMESPACE) as operator:
        for lease in operator.leases():
            operator.release(lease.token)


def test_a_retry_returns_the_grant_with_its_remaining_time(
    web: WebClient, other: WebClient, key: str, client: lessor.Client
) -> None:
    status, first = post(web, key)
    assert (status, [resource["path"] for resource in first["resources"]]) == (201, [["x"]])
    until(lambda: client.describe("x")[0].expires_in < 599.9, "some of the ttl has passed")
    for server in (web, other):
        status, headers, content = server.request("POST", "/api/leases", BODY, {"Idempotency-Key": key})
        replay = json.loads(content)
        assert (status, headers["Idempotent-Replayed"]) == (201, "true")
        assert 0 < replay["expires_in"] < 599.9
        assert replay | {"expires_in": 0, "held_for": 0} == first | {"expires_in": 0, "held_for": 0}


@pytest.mark.parametrize("mode", ["write", "read", {"limit": 20}], ids=["write", "read", "units"])
def test_concurrent_retries_get_one_grant(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, mode: Any
) -> None:
    with ThreadPoolExecutor(12) as pool:
        responses = list(pool.map(lambda server: post(server, key, BODY | {"mode": mode}), [web, other] * 6))
    (lease,) = client.leases()
    assert [(status, body.get("token")) for status, body in responses] == [(201, lease.token)] * 12


def test_a_retry_does_not_queue_behind_its_original(
    web: WebClient, other: WebClient, key: str, client: lessor.Client
) -> None:
    with ThreadPoolExecutor(2) as pool:
        with client.lock("x"):
            futures = [pool.submit(post, server, key, BODY | {"timeout": 60}) for server in (web, other)]
            until(lambda: sum(lease.waiting for lease in client.leases(all_namespaces=True)) == 2, "both wait")
            assert len(client.describe("x")) == 2
        assert {future.result()[1]["token"] for future in futures} == {client.describe("x")[0].token}


@pytest.mark.parametrize("end", ["released", "broken", "expired"])
def test_an_ended_grant_is_an_error(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, end: str
) -> None:
    body = BODY | {"ttl": 0.1 if end == "expired" else 600}
    token = post(web, key, body)[1]["token"]
    if end == "released":
        client.release(token)
    elif end == "broken":
        client.break_lease(token, "the job hangs")
    until(lambda: not client.leases(), "the lease has ended")
    status, error = post(other, key, body)
    assert (status, error["indefinite"], client.leases()) == (410, False, [])
    assert f"token {token}" in error["error"]


@pytest.mark.parametrize(
    "change", [{"name": "y"}, {"ttl": 5}, {"mode": "read"}, {"holder": "b"}, {"data": ""}, {"namespace": "n"}], ids=str
)
def test_a_key_cannot_be_reused_for_another_request(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, change: dict[str, Any]
) -> None:
    token = post(web, key)[1]["token"]
    assert post(other, key, BODY | change)[0] == 422
    assert [lease.token for lease in client.leases()] == [token]


def test_a_retry_may_change_its_timeout_and_spelling(web: WebClient, key: str) -> None:
    token = post(web, key)[1]["token"]
    body = {"timeout": 5, "data": "päge", "holder": "cron", "ttl": 600.0, "path": ["x"]}
    assert post(web, f'"{key}"', body)[1]["token"] == token


def test_another_key_does_not_get_the_grant(web: WebClient, key: str) -> None:
    assert [post(web, request_key)[0] for request_key in (key, f"{key}-2")] == [201, 409]


def test_a_denial_does_not_use_up_the_key(web: WebClient, key: str, client: lessor.Client) -> None:
    with client.lock("x"):
        assert post(web, key)[0] == 409
    assert post(web, key, BODY | {"ttl": 300})[0] == 201


def test_a_request_that_disconnected_can_be_retried(web: WebClient, key: str, client: lessor.Client) -> None:
    body = BODY | {"timeout": 60}
    with client.lock("x"):
        connection = start_post(web, key, body)
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        connection.close()
        until(lambda: len(client.describe("x")) == 1, "the request has left the queue")
    assert post(web, key, body)[0] == 201


@pytest.mark.deep
def test_a_grant_that_a_killed_process_never_recorded_is_replaced(
    service: str, web: WebClient, key: str, client: lessor.Client
) -> None:
    body = BODY | {"timeout": 60}
    with run_web_process(service, "--port", "0") as (process, address), client.lock("x"):
        connection = start_post(WebClient(int(address.rpartition(":")[2])), key, body)
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        process.kill()
        process.wait()
        connection.close()
    break_key_lock(service)
    status, lease = post(web, key, body | {"timeout": 0})
    assert status == 201
    assert [view.token for view in client.leases()] == [lease["token"]]


def test_a_process_that_lost_the_key_lock_reports_no_grant(
    service: str, web: WebClient, key: str, client: lessor.Client
) -> None:
    with ThreadPoolExecutor(1) as pool:
        with client.lock("x"):
            future = pool.submit(post, web, key, BODY | {"timeout": 60})
            until(lambda: len(client.describe("x")) == 2, "the request is queued")
            break_key_lock(service)
        assert future.result()[0] == 504
    assert client.leases() == []
    assert post(web, key)[0] == 201


def test_a_grant_survives_an_indefinite_register_write(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = Client.write_register

    async def lose_response(self: Client, name: Any, data: bytes, token: int) -> Any:
        register = await write(self, name, data, token)
        if json.loads(data)["token"]:
            raise lessor.Unavailable("the leader died", indefinite=True)
        return register

    monkeypatch.setattr(Client, "write_register", lose_response)
    assert post(web, key) == (504, {"error": "the leader died", "indefinite": True})
    (lease,) = client.leases()
    assert post(web, key)[1]["token"] == lease.token


def test_the_whole_namespace_can_be_acquired_with_a_key(web: WebClient, key: str) -> None:
    first, replay = [post(web, key, {"path": [], "ttl": 600}) for _ in range(2)]
    assert (first[0], first[1]["token"]) == (201, replay[1]["token"])


@pytest.mark.parametrize("invalid", ["", '""', "k" * 256, "schlüssel"])
def test_an_invalid_key_is_rejected(web: WebClient, invalid: str) -> None:
    status, error = post(web, invalid)
    assert (status, error["error"][:20]) == (400, "Idempotency-Key must")


def test_only_old_keys_of_ended_grants_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    async def sweep(endpoints: str) -> None:
        clients = ClientPool(endpoints)
        await IdempotencyStore(clients).sweep()
        await clients.close()

    with lessor.embedded() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        held = post(web, "held", BODY | {"name": "y"})[1]["token"]
        client.release(post(web, "ended")[1]["token"])
        asyncio.run(sweep(node.endpoints))
        assert post(web, "ended")[0] == 410
        monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_S", 0)
        asyncio.run(sweep(node.endpoints))
        assert len(client.registers(all_namespaces=True)) == 1
        assert post(web, "ended")[0] == 201
        assert post(web, "held", BODY | {"name": "y"})[1]["token"] == held


def test_keys_are_limited_and_requests_trigger_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_KEYS_MAX", 1)
    monkeypatch.setattr(idempotency, "SWEEP_INTERVAL_S", 0)
    with lessor.embedded() as node, run_app(node.endpoints) as web:
        token = post(web, "first")[1]["token"]
        assert post(web, "first")[0] == 201
        until(lambda: post(web, "second")[0] == 503, "the limit is enforced")
        web.request("DELETE", f"/api/leases/{token}")
        monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_S", 0)
        until(lambda: post(web, "second")[0] == 201, "the first key is deleted")


def test_an_unusable_key_namespace_is_named_in_the_error() -> None:
    with lessor.embedded() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        client.create_namespace(idempotency.NAMESPACE, ttl_max=1)
        status, error = post(web, "key")
        assert (status, client.leases()) == (400, [])
        assert "Idempotency-Key requires locks in namespace 'lessor-web'" in error["error"]
