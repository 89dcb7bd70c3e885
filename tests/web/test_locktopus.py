"""The Locktopus protocol as documented, exercised with a minimal test client."""

import json
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection

import lessor
from lessor.core import limits
from lessor.testing import Cluster

from ..support.missed_notices import miss_notices
from ..support.names import UNICODE_NAME
from ..support.sockets import free_port
from ..support.waiting import until
from .conftest import WebClient

LONG_TIMEOUT = "namespace=default&abandon-timeout-ms=600000"
ZERO_TIMEOUT = "namespace=default&abandon-timeout-ms=0"


def send_action(client: ClientConnection, action: str, *resources: tuple[str, list[str]]) -> None:
    message: dict[str, Any] = {"action": action}
    if resources:
        message["resources"] = [{"type": kind, "path": path} for kind, path in resources]
    client.send(json.dumps(message))


def receive(client: ClientConnection) -> dict[str, Any]:
    response: dict[str, Any] = json.loads(client.recv(timeout=60))
    return response


def lock(client: ClientConnection, *resources: tuple[str, list[str]]) -> str:
    send_action(client, "lock", *resources)
    response = receive(client)
    assert response["action"] == "lock"
    return str(response["state"])


def release(client: ClientConnection) -> str:
    send_action(client, "release")
    response = receive(client)
    while response["action"] == "lock":  # ignore a grant that raced with the release
        response = receive(client)
    return str(response["state"])


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"], indirect=True)  # `make test` covers both loops here
def test_a_connection_can_acquire_and_release_locks_repeatedly(web: WebClient) -> None:
    with web.websocket() as client:
        for _ in range(2):
            send_action(client, "lock", ("write", ["group_x", "entity_a"]), ("read", ["group_y"]))
            response = receive(client)
            assert (response["action"], response["state"]) == ("lock", "acquired")
            assert response["id"].isdigit()
            send_action(client, "release")
            assert receive(client) == {"id": response["id"], "action": "release", "state": "ready"}


def test_a_waiting_client_gets_the_grant_under_the_same_id(web: WebClient) -> None:
    with web.websocket() as first, web.websocket() as second:
        send_action(first, "lock", ("write", ["x"]))
        held = receive(first)
        send_action(second, "lock", ("write", ["x"]))
        enqueued = receive(second)
        assert enqueued == {"id": enqueued["id"], "action": "lock", "state": "enqueued"}
        assert int(enqueued["id"]) > int(held["id"])
        assert release(first) == "ready"
        acquired = receive(second)
        assert acquired["token"] > held["token"]
        assert acquired == enqueued | {"state": "acquired", "token": acquired["token"]}
        release(second)


def test_readers_share_and_a_later_reader_waits_behind_a_writer(web: WebClient) -> None:
    with ExitStack() as stack:
        readers = [stack.enter_context(web.websocket()) for _ in range(2)]
        writer, later = stack.enter_context(web.websocket()), stack.enter_context(web.websocket())
        assert [lock(reader, ("read", ["users"])) for reader in readers] == ["acquired"] * 2
        assert lock(writer, ("W", ["users", "42"])) == "enqueued"
        assert lock(later, ("R", ["users"])) == "enqueued"
        for reader in readers:
            release(reader)
        assert receive(writer)["state"] == "acquired"
        release(writer)
        assert receive(later)["state"] == "acquired"
        release(later)


def test_several_resources_are_granted_together_in_the_order_of_the_queue(web: WebClient) -> None:
    with web.websocket() as holder, web.websocket() as both, web.websocket() as other:
        assert lock(holder, ("write", ["a"])) == "acquired"
        assert lock(both, ("write", ["a"]), ("write", ["b"])) == "enqueued"
        assert lock(other, ("write", ["b"])) == "enqueued"
        release(holder)
        assert receive(both)["state"] == "acquired"
        release(both)
        assert receive(other)["state"] == "acquired"
        release(other)


def test_a_release_before_the_grant_removes_the_claim_from_the_queue(web: WebClient) -> None:
    with web.websocket() as holder, web.websocket() as canceller, web.websocket() as waiter:
        assert lock(holder, ("write", ["x"])) == "acquired"
        assert lock(canceller, ("write", ["x"]), ("write", ["y"])) == "enqueued"
        assert lock(waiter, ("write", ["y"])) == "enqueued"
        assert release(canceller) == "ready"
        assert receive(waiter)["state"] == "acquired"
        release(waiter)
        release(holder)


@pytest.mark.slow
def test_the_lock_of_a_broken_connection_is_kept_for_its_abandon_timeout(web: WebClient, service: str) -> None:
    with lessor.connect(service) as client:
        with web.websocket("namespace=default&abandon-timeout-ms=1500") as broken:
            assert lock(broken, ("write", ["x"])) == "acquired"
            (held,) = client.describe("x")
            broken.socket.shutdown(socket.SHUT_RDWR)
        with client.lock("x", timeout=60) as lease:
            assert lease.token > held.token
        events = [event for event in client.events("x", since=0).events if event.token == held.token]
        events = [event for event in events if event.kind != "renewed"]  # possible if the machine stalls
        assert [event.kind for event in events] == ["granted", "released"]
        assert events[1].clock_ms - events[0].clock_ms >= 1_500


def test_a_timeout_of_0_releases_the_lock_with_the_connection(web: WebClient, service: str, monkeypatch) -> None:
    monkeypatch.setattr("lessor.core.limits.WEB_TTL_MS_MIN", 600_000)  # outlasts a stall, and the wait below
    with lessor.connect(service) as client:
        with web.websocket(ZERO_TIMEOUT) as holder:
            assert lock(holder, ("write", ["x"])) == "acquired"
        until(lambda: not client.describe("x"), "the lock is free")


def test_a_waiting_connection_that_closes_leaves_the_queue_immediately(web: WebClient, service: str) -> None:
    with lessor.connect(service) as client, client.lock("x"):
        with web.websocket(LONG_TIMEOUT) as waiter:
            assert lock(waiter, ("write", ["x"])) == "enqueued"
            assert len(client.describe("x")) == 2
        until(lambda: len(client.describe("x")) == 1, "the queue is empty")


@pytest.mark.slow
def test_an_empty_path_locks_the_whole_namespace(web: WebClient) -> None:
    with web.websocket() as whole, web.websocket() as part, web.websocket("namespace=other") as other_namespace:
        assert lock(whole, ("write", [])) == "acquired"
        assert lock(part, ("write", ["x"])) == "enqueued"
        assert lock(other_namespace, ("write", ["x"])) == "acquired"
        release(whole)
        assert receive(part)["state"] == "acquired"
        release(part)
        release(other_namespace)


def test_field_names_may_be_capitalized(web: WebClient) -> None:
    """Go's JSON decoder accepts them, and the TypeScript client sends `Resources`."""
    with web.websocket() as client:
        client.send('{"action": "lock", "Resources": [{"Type": "WRITE", "Path": ["x"]}]}')
        assert receive(client)["state"] == "acquired"
        release(client)


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ("{", "the message is not valid JSON"),
        ("[" * 60_000, "the message is not valid JSON"),
        ("[1]", "the message must be a JSON object"),
        ('{"action": "steal"}', "invalid action: 'steal'"),
        ('{"action": "release"}', "invalid action [release] in state [ready]"),
        ('{"action": "lock"}', "nothing to lock"),
        ('{"action": "lock", "resources": []}', "nothing to lock"),
        ('{"action": "lock", "resources": [{"type": "x", "path": ["a"]}]}', "invalid lock type: 'x'"),
        ('{"action": "lock", "resources": [{"type": "r", "path": "a"}]}', "path must be a list of strings"),
        ('{"action": "lock", "resources": [{"type": "r", "path": [1]}]}', "path must be a list of strings"),
        (b"\xff\x00", "the message is not valid JSON"),
    ],
)
def test_an_invalid_message_gets_an_error_and_closes_the_connection(
    web: WebClient, message: str | bytes, reason: str
) -> None:
    with web.websocket() as client:
        client.send(message)
        assert client.recv(timeout=60).startswith(f"communication error: {reason}")  # type: ignore[arg-type]
        with pytest.raises(ConnectionClosed):
            client.recv(timeout=60)
        assert client.close_code == 3000


def test_a_second_lock_on_a_connection_is_an_error_and_the_first_one_is_kept(web: WebClient, service: str) -> None:
    with web.websocket(LONG_TIMEOUT) as client:
        assert lock(client, ("write", ["x"])) == "acquired"
        send_action(client, "lock", ("write", ["y"]))
        assert client.recv(timeout=60) == "communication error: invalid action [lock] in state [acquired]"
    with lessor.connect(service) as operator:
        (lease,) = operator.describe("x")
        assert lease.holder.startswith("locktopus 127.0.0.1:")
        operator.release(lease.token)


def test_breaking_a_lock_closes_its_connection_with_the_reason(web: WebClient, service: str) -> None:
    with web.websocket(LONG_TIMEOUT) as client, lessor.connect(service) as operator:
        send_action(client, "lock", ("write", ["x"]))
        operator.break_lease(receive(client)["token"], "host h7 is gone")
        response = client.recv(timeout=60)
        assert response == "communication error: the lock was lost: an operator broke it: host h7 is gone"


def test_a_release_that_reveals_a_loss_is_not_confirmed(web: WebClient, service: str, monkeypatch) -> None:
    miss_notices(monkeypatch)
    with web.websocket(LONG_TIMEOUT) as client, lessor.connect(service) as operator:
        send_action(client, "lock", ("write", ["x"]))
        operator.break_lease(receive(client)["token"], "host h7 is gone")
        send_action(client, "release")
        assert client.recv(timeout=60).startswith("communication error: the lock was lost: ")


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("", "URL parameter 'namespace' is required"),
        ("namespace=", "URL parameter 'namespace' is required"),
        ("namespace=x&abandon-timeout-ms=-1", "abandon-timeout-ms must be an integer between 0 and 86400000, got '-1'"),
        ("namespace=x&abandon-timeout-ms=86400001", "abandon-timeout-ms must be"),
        (f"namespace={'x' * 300}", "a namespace"),
    ],
)
def test_invalid_parameters_are_rejected_with_status_400(web: WebClient, query: str, reason: str) -> None:
    with pytest.raises(InvalidStatus) as excinfo, web.websocket(query):
        pass
    assert excinfo.value.response.status_code == 400
    assert excinfo.value.response.body.decode().startswith(reason)


@pytest.mark.slow
def test_statistics_count_held_and_waiting_claims(web: WebClient) -> None:
    assert web.request("GET", "/stats_v1")[0] == 400
    assert web.request("GET", "/stats_v1?namespace=unused")[0] == 404
    with web.websocket("namespace=counted") as holder, web.websocket("namespace=counted") as waiter:
        lock(holder, ("write", ["a", "b"]), ("read", ["c"]))
        lock(waiter, ("write", ["a"]))
        status, _, body = web.request("GET", "/stats_v1?namespace=counted")
        stats = json.loads(body)
        assert status == 200
        assert stats.pop("LastGroupID") >= 2
        assert stats == {
            "GroupsPending": 1,
            "GroupsAcquired": 1,
            "LocksPending": 1,
            "LocksAcquired": 2,
            "LockrefCount": 3,
            "TokensTotal": 4,
            "TokensUnique": 3,
            "PathCount": 3,
        }
        release(waiter)
        release(holder)


@pytest.mark.slow
def test_locks_outlive_the_web_server_for_their_abandon_timeout(
    serve: Callable[..., "AbstractContextManager[WebClient]"], service: str
) -> None:
    with lessor.connect(service) as client:
        with serve(service) as web:
            websocket = web.websocket(LONG_TIMEOUT).__enter__()
            send_action(websocket, "lock", ("write", ["x"]))
            token = receive(websocket)["token"]
        with pytest.raises(ConnectionClosed):
            websocket.recv(timeout=60)
        (lease,) = client.describe("x")
        assert lease.token == token
        assert lease.expires_in > 600
        client.release(token)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("loop", "connections"),
    [("asyncio", 100), ("uvloop", 100), pytest.param("uvloop", 1_000, marks=pytest.mark.deep)],
    indirect=["loop"],
    scope="module",
)
def test_many_connections_get_a_lock_in_the_order_of_their_ids(serve, service, monkeypatch, connections: int) -> None:
    # The node shares this process's GIL with two threads per connection, so it can be silent for a long time.
    with ExitStack() as stack:
        web = stack.enter_context(serve(service))
        clients = [stack.enter_context(web.websocket(ZERO_TIMEOUT)) for _ in range(connections)]
        for client in clients:
            send_action(client, "lock", ("write", ["one"]))
        responses = sorted([(client, receive(client)) for client in clients], key=lambda entry: int(entry[1]["id"]))
        assert [response["state"] for _, response in responses] == ["acquired"] + ["enqueued"] * (connections - 1)
        last_token = 0
        for client, response in responses:
            acquired = response if response["state"] == "acquired" else receive(client)
            assert acquired["token"] > last_token
            last_token = acquired["token"]
            release(client)


@pytest.mark.deep
def test_a_client_is_notified_of_a_lost_lock_if_no_node_responds(
    serve: Callable[..., "AbstractContextManager[WebClient]"], tmp_path: Path
) -> None:
    """P3: once the TTL expires, the service may grant the lock to another client."""
    port = free_port()
    node = lessor.embedded(tmp_path, port)
    try:
        with serve(node.endpoints) as web, web.websocket(ZERO_TIMEOUT) as client:
            assert lock(client, ("write", ["x"])) == "acquired"
            node.stop()
            response = client.recv(timeout=limits.WEB_TTL_MS_MIN / 1000 + 60)
            assert str(response).startswith("communication error: the lock was lost: ")
            node = lessor.embedded(tmp_path, port)  # otherwise the web server's shutdown would wait for it
    finally:
        node.stop()


@pytest.mark.deep
def test_locks_and_queue_positions_survive_leader_failover(
    serve: Callable[..., "AbstractContextManager[WebClient]"], monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a slow machine, an election can take longer than the default timeouts.
    connect = partial(lessor.aio.connect, session_timeout=120)
    monkeypatch.setattr("lessor.web.clients.connect", connect)
    with Cluster(3) as cluster, serve(cluster.endpoints) as web, web.websocket() as holder, web.websocket() as waiter:
        assert lock(holder, ("write", ["x"])) == "acquired"
        assert lock(waiter, ("write", ["x"])) == "enqueued"
        cluster.kill_leader()
        assert release(holder) == "ready"
        assert receive(waiter)["state"] == "acquired"


@pytest.mark.slow
def test_a_segment_may_have_invisible_characters(web: WebClient) -> None:
    with web.websocket() as first, web.websocket() as second:
        assert lock(first, ("write", [UNICODE_NAME])) == "acquired" or receive(first)["state"] == "acquired"
        assert lock(second, ("write", [UNICODE_NAME])) == "enqueued"
        assert (release(second), release(first)) == ("ready", "ready")  # a disconnect would keep the lock for a while
