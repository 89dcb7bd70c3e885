"""`Idempotency-Key`: a request is granted once, however often and through whichever process it is retried."""

import http.client
import json
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

import lessor
from lessor.client.sansio.extensions import keyed_claims
from lessor.client.sansio.extensions.keyed_claims import KeyedClaims
from lessor.core import limits
from lessor.core.state.tables.idempotency_keys import IdempotencyKeys
from lessor.core.wire.commands import EndSession
from lessor.web.api.tokens import LeasesByToken

from ..support.idempotency import digest, list_register_places, make_register_data
from ..support.sockets import HOST
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .conftest import WebClient, run_app
from .helpers import call_api, run_web_process

BODY = {"name": "x", "ttl": 600, "holder": "cron", "data": "päge"}


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


@pytest.fixture(autouse=True)
def client(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service) as connected:
        yield connected
        while leases := connected.leases():  # a release may grant a claim that has kept its place
            for lease in leases:
                if not lease.waiting:
                    connected.release(lease.token)


@pytest.fixture
def long_grace(monkeypatch):
    """Keep places however long the machine stalls. The node runs in this process."""
    monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 600_000)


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


@pytest.mark.slow
def test_a_retry_returns_the_grant_renewed(web: WebClient, other: WebClient, key: str, client: lessor.Client) -> None:
    status, first = post(web, key)
    assert (status, [resource["path"] for resource in first["resources"]]) == (201, [["x"]])
    until(lambda: client.describe("x")[0].expires_in < 599.9, "some of the ttl has passed")
    for server in (web, other):
        revision = client.revision()
        status, headers, content = server.request("POST", "/api/leases", BODY, {"Idempotency-Key": key})
        replay = json.loads(content)
        assert (status, headers["Idempotent-Replayed"]) == (201, "true")
        assert 0 < replay["expires_in"] <= 600
        times = {"waited": 0, "expires_in": 0, "held_for": 0}
        assert server is other or "renewed" in [event.kind for event in client.events("x", since=revision).events]
        assert replay | times == first | times


@pytest.mark.parametrize("mode", ["write", "read", {"limit": 20}], ids=["write", "read", "units"])
def test_concurrent_retries_get_one_grant(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, mode: Any
) -> None:
    with ThreadPoolExecutor(12) as pool:
        responses = list(pool.map(lambda server: post(server, key, BODY | {"mode": mode}), [web, other] * 6))
    (lease,) = client.leases()
    assert [(status, body.get("token")) for status, body in responses] == [(201, lease.token)] * 12


@pytest.mark.slow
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
    assert (error["code"], error["cause"]) == ("grant_ended", end)
    assert f"token {token}" in error["error"]


@pytest.mark.parametrize(
    "change",
    mostly_slow([{"name": "y"}, {"ttl": 5}, {"mode": "read"}, {"holder": "b"}, {"data": ""}, {"namespace": "n"}]),
    ids=str,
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


@pytest.mark.slow
def test_a_request_that_disconnected_can_be_retried(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 1)
    body = BODY | {"timeout": 60}
    with client.lock("x"):
        connection = start_post(web, key, body)
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        connection.close()
        until(lambda: len(client.describe("x")) == 1, "the request has left the queue")
    assert post(web, key, body)[0] == 201


def test_the_whole_namespace_can_be_acquired_with_a_key(web: WebClient, key: str) -> None:
    first, replay = [post(web, key, {"path": [], "ttl": 600}) for _ in range(2)]
    assert (first[0], first[1]["token"]) == (201, replay[1]["token"])


@pytest.mark.parametrize("instances", mostly_slow([1, 2]))
def test_a_wait_that_timed_out_does_not_use_up_the_key(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, long_grace, instances: int
) -> None:
    with client.lock("x"):
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 409
        assert post([web, other][instances - 1], key, BODY | {"name": "y", "timeout": 20})[0] == 201
        until(lambda: len(client.describe("x")) == 1, "the abandoned claim is withdrawn")


@pytest.mark.parametrize(
    "retry", mostly_deep([BODY | {"holder": "second"}, {name: BODY[name] for name in ("name", "ttl", "data")}])
)
@pytest.mark.slow
def test_an_abandoned_wait_does_not_take_another_holder_for_its_retry(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, retry: dict[str, Any]
) -> None:
    with client.lock("x"):
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 409
        connection = start_post(other, key, retry | {"timeout": 60})
        until(lambda: any(claim.waiting and claim.holder != "cron" for claim in client.describe("x")), "it is queued")
    with closing(connection):
        assert connection.getresponse().status == 201
    assert [lease.holder == "cron" for lease in client.describe("x")] == [False]


@pytest.mark.slow
def test_a_key_outlives_the_process_that_recorded_it(
    service: str, web: WebClient, key: str, client: lessor.Client
) -> None:
    with run_web_process(service, "--port", "0") as (_, address):
        token = post(WebClient(int(address.rpartition(":")[2])), key)[1]["token"]
    assert post(web, key)[1]["token"] == token
    client.release(token)
    revision = client.revision()
    assert (post(web, key)[0], client.events("x", since=revision).events) == (410, ())


@pytest.mark.slow
@pytest.mark.parametrize("target", [{"name": "x"}, {"path": []}], ids=["name", "namespace"])
@pytest.mark.parametrize("ttl", [30, 600])
def test_a_retry_shares_the_place_of_its_original(web, other, key, client, target, ttl):
    body = target | {"ttl": ttl, "timeout": 60}
    with ThreadPoolExecutor(2) as pool:
        with client.lock("x"):
            futures = [pool.submit(post, server, key, body) for server in (web, other)]
            until(lambda: len(client.describe("x")) > 1, "a request waits")
            assert [post(server, key, body | {"timeout": 0.01})[0] for server in (other, web)] == [409, 409]
            (_, waiter) = client.describe("x")
        assert {(body["claim"], body["token"]) for _, body in (future.result() for future in futures)} == {
            (waiter.claim, client.describe("x")[0].token)
        }


@pytest.mark.slow
def test_a_long_wait_outlasts_a_retry_that_has_timed_out(web, other, key, client, monkeypatch):
    with client.lock("x"):
        connection = start_post(web, key, BODY | {"timeout": 60})
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        monkeypatch.setattr(limits, "IDEMPOTENCY_GRACE_MS", 1)
        assert post(other, key, BODY | {"timeout": 0.01})[0] == 409
        monkeypatch.undo()
    with closing(connection):
        assert connection.getresponse().status == 201


@pytest.mark.parametrize("end", mostly_slow(["timeout", "disconnect"]))
def test_a_wait_that_has_stopped_keeps_its_turn(web, key, client, long_grace, end):
    with client.lock("x"):
        with closing(start_post(web, key, BODY | {"timeout": 0.01 if end == "timeout" else 60})) as connection:
            if end == "timeout":
                error = json.load(connection.getresponse())
                assert (error["code"], error["indefinite"]) == ("busy", True)
            until(lambda: len(client.describe("x")) == 2, "the request is queued")
        place = client.describe("x")[1].claim
    assert client.try_acquire("x") is None
    lease = post(web, key)[1]
    assert (lease["claim"], 0 < lease["expires_in"] <= 600) == (place, True)


@pytest.mark.slow
@pytest.mark.parametrize("is_granted", mostly_deep([True, False]))
def test_the_place_is_kept_when_an_instance_is_killed(service, web, key, client, long_grace, is_granted):
    with run_web_process(service, "--port", "0") as (process, address):
        held = client.acquire("x")
        connection = start_post(WebClient(int(address.rpartition(":")[2])), key, BODY | {"timeout": 60})
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        place = client.describe("x")[1].claim
        if is_granted:
            process.send_signal(signal.SIGSTOP)
            held.release()
        process.kill()
        process.wait()
        connection.close()
        held.release()
    lease = post(web, key)[1]
    assert [(view.claim, view.token) for view in client.leases()] == [(place, lease["token"])]


@pytest.mark.slow
def test_a_short_lease_from_the_queue_is_acknowledged(web, key, client, monkeypatch):
    monkeypatch.setattr(limits, "IDEMPOTENCY_NOTICE_KEPT_MS", 600_000)
    acknowledged, acknowledge = [], IdempotencyKeys.acknowledge

    def record(keys, claim):
        acknowledged.append(claim)
        acknowledge(keys, claim)

    monkeypatch.setattr(IdempotencyKeys, "acknowledge", record)
    with client.lock("x"):
        connection = start_post(web, key, BODY | {"ttl": 1, "timeout": 60})
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
    with closing(connection):
        claim = json.load(connection.getresponse())["claim"]
    until(lambda: claim in acknowledged, "the notice is acknowledged")


@pytest.mark.slow
@pytest.mark.parametrize("ttl", [600, 3])
def test_a_grant_whose_notice_is_lost_is_collected(service, key, client, monkeypatch, ttl):
    initialize = KeyedClaims.__init__

    def ignore_notices(claims, protocol):
        initialize(claims, protocol)
        protocol.on_notice = None

    monkeypatch.setattr(KeyedClaims, "__init__", ignore_notices)
    monkeypatch.setattr(keyed_claims, "POLL_INTERVAL_MS", 10)
    with run_app(service) as web:
        with client.lock("x"):
            connection = start_post(web, key, BODY | {"ttl": ttl, "timeout": 60})
            until(lambda: len(client.describe("x")) == 2, "the request is queued")
            place = client.describe("x")[1].claim
        with closing(connection):
            assert json.load(connection.getresponse())["claim"] == place


@pytest.mark.slow
def test_a_wait_keeps_its_place_when_its_session_is_ended(service, key, client, long_grace):
    with run_app(service) as web:
        with client.lock("x"):
            connection = start_post(web, key, BODY | {"timeout": 60})
            until(lambda: len(client.describe("x")) == 2, "the request is queued")
            place = client.describe("x")[1].claim
            client._execute(EndSession(max(session.number for session in client.sessions())))
        with closing(connection):
            assert json.load(connection.getresponse())["claim"] == place


def test_an_error_is_indefinite_while_the_key_has_a_lease(web, key, monkeypatch):
    async def fail(*_):
        raise lessor.Unavailable("no leader", indefinite=False)

    assert post(web, key)[0] == 201
    monkeypatch.setattr(LeasesByToken, "_fetch", fail)
    assert post(web, key) == (504, {"error": "no leader", "code": "unavailable", "indefinite": True})


@pytest.mark.parametrize("index", mostly_slow([0, 1]), ids=["shared", "own"])
def test_a_key_that_0_15_0_has_recorded_is_replayed(service, web, key, client, index):
    fingerprint = digest('["default", [[["x"], 0, 0, 0]], 600000, "cron", "70c3a46765"]')
    token = client.acquire("x", ttl=600, detached=True, auto_renew=False).token
    namespace, path = list_register_places(digest(key))[index]
    with lessor.connect(service, namespace) as old, old.lock(path) as lock:
        lock.write(make_register_data(fingerprint, token, time.time()))
    assert post(web, key)[1]["token"] == token
    assert post(web, key, BODY | {"ttl": 5})[0] == 422
    client.release(token)
    assert post(web, key)[0] == 410


def test_a_renewal_describes_the_lease_as_it_is_now(web: WebClient, key: str, client: lessor.Client) -> None:
    token = post(web, key)[1]["token"]
    until(lambda: client.describe("x")[0].held_for > 0, "some time has passed")
    assert call_api(web, "POST", f"/api/leases/{token}/renew")["held_for"] > 0


@pytest.mark.parametrize("invalid", ["", '""', "k" * 256, "schlüssel"])
def test_an_invalid_key_is_rejected(web: WebClient, invalid: str) -> None:
    status, error = post(web, invalid)
    assert (status, error["error"][:20]) == (400, "Idempotency-Key must")
