"""`Idempotency-Key`: a request is granted once, however often and through whichever process it is retried."""

import asyncio
import hashlib
import http.client
import json
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.core import limits
from lessor.core.bookkeeping import MARKER_PREFIX, RECORD_PREFIX, WEB_NAMESPACE
from lessor.web.api import idempotency, key_records
from lessor.web.api.key_events import KeyEvents
from lessor.web.api.key_records import KeyRecords
from lessor.web.api.tokens import LeasesByToken
from lessor.web.clients import ClientPool

from ..support.nodes import running_node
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
def test_a_retry_does_not_queue_behind_its_original(
    web: WebClient, other: WebClient, key: str, client: lessor.Client
) -> None:
    with ThreadPoolExecutor(2) as pool:
        with client.lock("x"):
            futures = [pool.submit(post, server, key, BODY | {"timeout": 60}) for server in (web, other)]
            until(lambda: sum(lease.waiting for lease in client.leases(all_namespaces=True)) == 2, "both wait")
        assert {future.result()[1]["token"] for future in futures} == {client.describe("x")[0].token}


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
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 0)
    body = BODY | {"timeout": 60}
    with client.lock("x"):
        connection = start_post(web, key, body)
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        connection.close()
        until(lambda: len(client.describe("x")) == 1, "the request has left the queue")
    assert post(web, key, body)[0] == 201


@pytest.mark.deep
@pytest.mark.parametrize("is_granted", [True, False])
def test_a_claim_that_a_killed_process_never_recorded_is_replaced(
    service: str, web: WebClient, key: str, client: lessor.Client, *, is_granted: bool
) -> None:
    body = BODY | {"timeout": 60}
    with run_web_process(service, "--port", "0") as (process, address):
        held = client.acquire("x")
        connection = start_post(WebClient(int(address.rpartition(":")[2])), key, body)
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        if is_granted:
            process.send_signal(signal.SIGSTOP)
            held.release()
        process.kill()
        process.wait()
        connection.close()
        held.release()
    status, lease = post(web, key, body | {"timeout": 0})
    assert status == 201
    assert [view.token for view in client.leases() if not view.passed_over] == [lease["token"]]
    until(lambda: len(client.leases()) == 1, "the killed process's session has ended")


def test_a_grant_that_another_process_has_released_is_not_reported(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    record, released = KeyRecords.record, []

    async def record_late(self: KeyRecords, aio_client: Any, state: Any, fingerprint: str, lease: Any) -> bool:
        if not released:
            released.append(lease.token)
            await asyncio.to_thread(client.release, lease.token)
        return await record(self, aio_client, state, fingerprint, lease)

    monkeypatch.setattr(KeyRecords, "record", record_late)
    token = post(web, key)[1]["token"]
    assert [lease.token for lease in client.leases()] == [token] != released
    until(lambda: len(client.leases(all_namespaces=True)) == 1, "both locks on the key's register are released")


@pytest.mark.parametrize("mode", mostly_slow(["write", "read", {"limit": 2}]), ids=["write", "read", "units"])
@pytest.mark.parametrize("is_written", mostly_slow([True, False]))
def test_a_retry_settles_an_indefinite_register_write(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, mode: Any, *, is_written: bool
) -> None:
    record, body = KeyRecords.record, BODY | {"mode": mode}

    async def lose_response(*arguments: Any) -> bool:
        if is_written:
            await record(*arguments)
        raise lessor.Unavailable("the leader died", indefinite=True)

    monkeypatch.setattr(idempotency, "ORPHAN_AFTER_S", 0)
    with monkeypatch.context() as patched:
        patched.setattr(KeyRecords, "record", lose_response)
        assert post(web, key, body) == (504, {"error": "the leader died", "code": "unavailable", "indefinite": True})
    (lease,) = client.leases()
    token = post(web, key, body)[1]["token"]
    assert (token == lease.token, [view.token for view in client.leases()]) == (is_written, [token])


def test_the_whole_namespace_can_be_acquired_with_a_key(web: WebClient, key: str) -> None:
    first, replay = [post(web, key, {"path": [], "ttl": 600}) for _ in range(2)]
    assert (first[0], first[1]["token"]) == (201, replay[1]["token"])


@pytest.mark.slow
def test_a_retry_for_the_whole_namespace_does_not_queue_behind_its_original(
    web: WebClient, other: WebClient, key: str, client: lessor.Client
) -> None:
    body = {"path": [], "ttl": 600, "timeout": 60}
    with ThreadPoolExecutor(2) as pool:
        with client.lock("x"):
            futures = [pool.submit(post, server, key, body) for server in (web, other)]
            until(lambda: len(client.describe("x")) == 3, "both wait")
        assert len({future.result()[1]["token"] for future in futures}) == 1


@pytest.mark.parametrize("instances", mostly_slow([1, 2]))
def test_a_wait_that_timed_out_does_not_use_up_the_key(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, instances: int
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600 if instances == 1 else 1.5)
    with client.lock("x"):
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 409
        assert post([web, other][instances - 1], key, BODY | {"name": "y", "timeout": 20})[0] == 201
        until(lambda: len(client.describe("x")) == 1, "the abandoned claim is withdrawn")


@pytest.mark.slow
def test_a_wait_that_disconnected_keeps_its_place(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600)
    idle_looks, follow = [], idempotency._Attempt._follow

    async def note_look(attempt, *args, **kwargs):
        idle_looks.append(attempt.is_idle)
        return await follow(attempt, *args, **kwargs)

    monkeypatch.setattr(idempotency._Attempt, "_follow", note_look)
    with client.lock("x"):
        connection = start_post(web, key, BODY | {"timeout": 60})
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        place = client.describe("x")[1].claim
        connection.close()
        until(lambda: sum(idle_looks) >= 2, "the attempt has lost its request")
    looks = len(idle_looks)
    until(lambda: len(idle_looks) >= looks + 2 or not client.describe("x"), "the attempt has seen its grant")
    assert post(web, key)[1]["claim"] == place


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
def test_waits_with_fresh_keys_do_not_starve_each_other(
    web: WebClient, other: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600)
    with client.lock("x"):
        for number in range(3):
            assert post(web, f"{key}-{number}", BODY | {"timeout": 0.01})[0] == 409
    first = client.describe("x")[0]
    assert post(web, f"{key}-0")[1]["claim"] == first.claim
    client.release(first.token)
    assert post(other, key, BODY | {"timeout": 30})[0] == 201


@pytest.mark.slow
@pytest.mark.parametrize("order", ["here first", "there first"])
def test_abandoned_waits_on_two_instances_do_not_both_keep_their_grants(
    web: WebClient, service: str, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, order: str
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600)
    with run_app(service) as second:
        servers = [web, second, web, second][:: 1 if order == "here first" else -1]
        with client.lock("x"):
            for number, server in enumerate(servers):
                assert post(server, f"{key}-{number}", BODY | {"timeout": 0.01})[0] == 409
        client.release(post(servers[0], f"{key}-0", BODY | {"timeout": 30})[1]["token"])
        assert post(web, key, BODY | {"timeout": 30})[0] == 201


@pytest.mark.slow
@pytest.mark.parametrize("earlier", mostly_deep(["released", "withdrawn", "another name", "another namespace"]))
def test_a_wait_keeps_its_turn_if_no_earlier_wait_is_in_its_way(
    service: str, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, earlier: str
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600)
    name, namespace = "y" if earlier == "another name" else "x", "n" if earlier == "another namespace" else "default"
    first, short = BODY | {"name": name, "namespace": namespace}, {"timeout": 0.01}
    with run_app(service) as web, lessor.connect(service, namespace) as elsewhere:
        blocker = elsewhere.acquire(name)
        assert post(web, f"{key}-0", first | short)[0] == 409
        if earlier == "released":
            blocker.release()
            client.release(post(web, f"{key}-0", first | {"timeout": 30})[1]["token"])
        elif earlier == "withdrawn":
            assert post(web, f"{key}-0", first | {"name": "z"})[0] == 201
            until(lambda: len(client.describe("x")) == 1, "the abandoned claim is withdrawn")
            blocker.release()
        with client.lock("x"):
            assert post(web, key, BODY | short)[0] == 409
            place = client.describe("x")[1].claim
        with client.watch("x") as watch:
            until(lambda: getattr(watch.next(timeout=1), "kind", "") == "renewed", "the grant is kept")
        assert post(web, key)[1]["claim"] == place


@pytest.mark.slow
def test_a_repeated_wait_learns_that_its_key_was_used_on_another_instance(
    web: WebClient, service: str, key: str, client: lessor.Client
) -> None:
    """The long wait keeps its attempt from polling and from watching, so only the short one can find out."""
    with client.lock("x"), closing(start_post(web, key, BODY | {"timeout": 60})):
        until(lambda: len(client.describe("x")) == 2, "the request is queued")
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 409
        # Another instance can record a grant if the service passes over this one's claim for a while.
        path = RECORD_PREFIX, hashlib.sha256(key.encode()).hexdigest()
        with lessor.connect(service, WEB_NAMESPACE) as keys, keys.lock(path) as lock:
            lock.write(key_records.KeyRecord("another request", 0, time.time(), lock.token).encode())
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 422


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


def test_a_failed_lookup_of_a_new_key_is_definite(web: WebClient, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: Any) -> bool:
        raise lessor.Unavailable("the leader died", indefinite=True)

    monkeypatch.setattr(key_records, "_transact", fail)
    assert post(web, key) == (504, {"error": "the leader died", "code": "unavailable", "indefinite": False})


@pytest.mark.slow
def test_a_grant_that_arrives_during_a_look_at_the_queue_is_not_kept(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WEB_PLACE_KEPT_S", 600)
    paused, released, follow = threading.Event(), threading.Event(), idempotency._Attempt._follow

    async def pause(attempt, *args, **kwargs):
        if attempt._key == f"{key}-1" and attempt.is_idle:
            paused.set()
            await asyncio.to_thread(released.wait, 60)
        return await follow(attempt, *args, **kwargs)

    monkeypatch.setattr(idempotency._Attempt, "_follow", pause)
    with client.lock("x"):
        for number in range(2):
            assert post(web, f"{key}-{number}", BODY | {"timeout": 0.01})[0] == 409
        assert paused.wait(60)
    client.release(post(web, f"{key}-0", BODY | {"timeout": 30})[1]["token"])
    released.set()
    assert post(web, key, BODY | {"timeout": 30})[0] == 201


@pytest.mark.slow
def test_a_grant_whose_key_may_have_been_deleted_is_not_released(
    web: WebClient, service: str, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server whose key cannot see a lease takes it for ended, and deletes its record after the retention period."""
    token = post(web, key)[1]["token"]
    with lessor.connect(service, WEB_NAMESPACE) as keys:
        path = max(keys.registers(), key=lambda register: register.version).path
        with keys.lock(path) as lock:
            keys.erase_register(path, lock.token)
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_S", 0)
    for name, seconds in {"ORPHAN_AFTER_S": 0, "POLL_INTERVAL_S": 0.05, "SETTLE_TIMEOUT_S": 0.5}.items():
        monkeypatch.setattr(idempotency, name, seconds)
    assert post(web, key)[0] == 504
    assert client.validate(token)
    until(lambda: len(client.describe("x")) == 1, "the retry's claim is withdrawn")


def test_an_error_is_indefinite_while_the_key_has_a_claim(
    web: WebClient, key: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: Any) -> None:
        raise lessor.Unavailable("no leader", indefinite=False)

    with client.lock("x"), monkeypatch.context() as patched:
        patched.setattr(limits, "WEB_PLACE_KEPT_S", 600)
        assert post(web, key, BODY | {"timeout": 0.01})[0] == 409
        patched.setattr(KeyRecords, "read", fail)
        patched.setattr(KeyRecords, "is_ungranted", fail)
        errors = [post(web, key)[1]]
    assert post(web, key, BODY | {"timeout": 60})[0] == 201
    monkeypatch.setattr(LeasesByToken, "_fetch", fail)
    errors.append(post(web, key)[1])
    assert [(error["code"], error["indefinite"]) for error in errors] == [("unavailable", True)] * 2


def test_a_renewal_describes_the_lease_as_it_is_now(web: WebClient, key: str, client: lessor.Client) -> None:
    token = post(web, key)[1]["token"]
    until(lambda: client.describe("x")[0].held_for > 0, "some time has passed")
    assert call_api(web, "POST", f"/api/leases/{token}/renew")["held_for"] > 0


@pytest.mark.parametrize("invalid", ["", '""', "k" * 256, "schlüssel"])
def test_an_invalid_key_is_rejected(web: WebClient, invalid: str) -> None:
    status, error = post(web, invalid)
    assert (status, error["error"][:20]) == (400, "Idempotency-Key must")


@pytest.mark.slow
def test_only_old_keys_of_ended_grants_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    async def sweep(endpoints: str) -> None:
        clients = ClientPool(endpoints)
        await KeyRecords(clients).sweep(WEB_NAMESPACE)
        await clients.close()

    with running_node() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        held = post(web, "held", BODY | {"name": "y"})[1]["token"]
        client.release(post(web, "ended")[1]["token"])
        asyncio.run(sweep(node.endpoints))
        assert post(web, "ended")[0] == 410
        monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_S", 0)
        asyncio.run(sweep(node.endpoints))
        assert len(client.registers(all_namespaces=True)) == 1
        assert post(web, "ended")[0] == 201
        assert post(web, "held", BODY | {"name": "y"})[1]["token"] == held


@pytest.mark.slow
def test_a_key_is_refused_only_while_the_table_is_full_of_held_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_KEYS_MAX", 1)
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_KEYS_KEPT", 0)
    monkeypatch.setattr(key_records, "SWEEP_INTERVAL_S", 0.05)
    with running_node() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        token = post(web, "first")[1]["token"]
        assert post(web, "first")[0] == 201
        until(lambda: post(web, "second")[0] == 503, "the limit is enforced")
        failures = []

        async def fail(*_: Any) -> bool:
            failures.append(RuntimeError() if len(failures) % 2 else lessor.ServiceBusy("over quota"))
            raise failures[-1]

        with monkeypatch.context() as patched:
            patched.setattr(KeyRecords, "_delete_ended", fail)
            until(lambda: len(failures) > 2, "sweeps go on after any error")
            assert post(web, "second")[0] == 503
        client.release(token)
        until(lambda: not client.registers(all_namespaces=True), "the first key is deleted, without any request")
        assert post(web, "second")[0] == 201


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.slow
def test_the_count_of_an_idle_namespace_is_forgotten(monkeypatch: pytest.MonkeyPatch, fails) -> None:  # P10
    instances, sweep = [], KeyRecords.sweep

    async def note_and_sweep(self: KeyRecords, namespace: str) -> None:
        instances.append(self)
        if fails:
            raise lessor.NotAllowed("the right is gone")
        await sweep(self, namespace)

    monkeypatch.setattr(KeyRecords, "sweep", note_and_sweep)
    monkeypatch.setattr(key_records, "SWEEP_INTERVAL_S", 0.05)
    with running_node() as node, run_app(node.endpoints) as web:
        for key in ("first", "second"):
            instances.clear()
            web.request("DELETE", f"/api/leases/{post(web, key)[1]['token']}")
            until(lambda: bool(instances) and not instances[0].sweeps and not instances[0]._counts, "the sweeps end")


@pytest.mark.slow
def test_a_short_maximum_ttl_in_the_key_namespace_does_no_harm() -> None:
    with running_node() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        client.create_namespace(WEB_NAMESPACE, ttl_max=1)
        assert post(web, "key")[0] == 201


FOREIGN_REGISTERS = {
    ("foreign",): b"not a key",
    (RECORD_PREFIX, "text"): b"\xff",
    (RECORD_PREFIX, "list"): b"[]",
    (RECORD_PREFIX, "types"): b'{"fingerprint": "", "marker": 0, "time": "x", "token": 0}',
    (MARKER_PREFIX, "7"): b"{}",
}


def sweep_records(ages_s: list[float], sweepers: int = 1) -> list[int]:
    """Store keys of an ended lease in this order, sweep from several processes at once, and return those left."""

    async def sweep(endpoints: str) -> None:
        clients = ClientPool(endpoints)
        await KeyRecords(clients).sweep(WEB_NAMESPACE)
        await clients.close()

    async def sweep_together(endpoints: str) -> None:
        await asyncio.gather(*[sweep(endpoints) for _ in range(sweepers)])

    with running_node() as node, lessor.connect(node.endpoints, WEB_NAMESPACE) as client:
        with client.lock(lessor.write()) as lease:
            for path, data in FOREIGN_REGISTERS.items():
                lease.write(data, path)
            for number, age_s in enumerate(ages_s):
                record = key_records.KeyRecord("", 0, time.time() - age_s, lease.token)
                lease.write(record.encode(), (RECORD_PREFIX, str(number)))
        asyncio.run(sweep_together(node.endpoints))
        paths = {register.path for register in client.registers()}
        assert paths >= FOREIGN_REGISTERS.keys()
        return sorted(int(path[1]) for path in paths - FOREIGN_REGISTERS.keys())


@pytest.mark.slow
def test_concurrent_sweeps_leave_the_newest_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_KEYS_KEPT", 20)
    monkeypatch.setattr(key_records, "SWEEP_BATCH_SIZE", 4)
    assert sweep_records([0] * 40, sweepers=3) == list(range(20, 40))


@pytest.mark.slow
def test_each_key_expires_by_its_own_time() -> None:
    """The clocks of the instances may differ."""
    assert sweep_records([0, 2 * limits.WEB_IDEMPOTENCY_S]) == [0]


def test_a_full_table_loses_all_expired_keys_before_any_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_IDEMPOTENCY_KEYS_KEPT", 3)
    assert sweep_records([0, *[2 * limits.WEB_IDEMPOTENCY_S] * 3]) == [0]


@pytest.mark.slow
def test_the_users_of_one_key_do_not_keep_waking_each_other() -> None:
    async def check() -> None:
        events = KeyEvents(None)
        events.watches["lessor-web", "idempotency"] = None  # as if it were running
        state = SimpleNamespace(unchanged=[SimpleNamespace(namespace="lessor-web", path=("idempotency", "1"))])
        first, second = asyncio.Event(), asyncio.Event()
        assert [events.subscribe(state, user.set) for user in (first, second, first)] == [True, False, False]
        assert not first.is_set()

    asyncio.run(check())
