"""The protocol of Locktopus as its documentation describes it, with a client written for these tests."""

import json
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection

import lessor
from lessor.core import limits
from lessor.testing import Cluster

from ..support.sockets import free_port
from ..support.waiting import until
from .conftest import Web

LONG = "namespace=default&abandon-timeout-ms=600000"
AT_ONCE = "namespace=default&abandon-timeout-ms=0"


def tell(client: ClientConnection, action: str, *resources: tuple[str, list[str]]) -> None:
    said: dict[str, Any] = {"action": action}
    if resources:
        said["resources"] = [{"type": kind, "path": path} for kind, path in resources]
    client.send(json.dumps(said))


def hear(client: ClientConnection) -> dict[str, Any]:
    told: dict[str, Any] = json.loads(client.recv(timeout=60))
    return told


def lock(client: ClientConnection, *resources: tuple[str, list[str]]) -> str:
    tell(client, "lock", *resources)
    told = hear(client)
    assert told["action"] == "lock"
    return str(told["state"])


def release(client: ClientConnection) -> str:
    tell(client, "release")
    told = hear(client)
    while told["action"] == "lock":  # a grant that was sent at the same time is ignored
        told = hear(client)
    return str(told["state"])


def test_a_connection_can_acquire_and_release_locks_repeatedly(web: Web) -> None:
    with web.socket() as client:
        for _ in range(2):
            tell(client, "lock", ("write", ["group_x", "entity_a"]), ("read", ["group_y"]))
            told = hear(client)
            assert (told["action"], told["state"]) == ("lock", "acquired")
            assert told["id"].isdigit()
            tell(client, "release")
            assert hear(client) == {"id": told["id"], "action": "release", "state": "ready"}


def test_a_waiting_client_gets_the_grant_under_the_same_id(web: Web) -> None:
    with web.socket() as first, web.socket() as second:
        tell(first, "lock", ("write", ["x"]))
        held = hear(first)
        tell(second, "lock", ("write", ["x"]))
        enqueued = hear(second)
        assert enqueued == {"id": enqueued["id"], "action": "lock", "state": "enqueued"}
        assert int(enqueued["id"]) > int(held["id"])
        assert release(first) == "ready"
        acquired = hear(second)
        assert acquired["token"] > held["token"]
        assert acquired == enqueued | {"state": "acquired", "token": acquired["token"]}
        release(second)


def test_readers_share_and_a_later_reader_waits_behind_a_writer(web: Web) -> None:
    with ExitStack() as stack:
        readers = [stack.enter_context(web.socket()) for _ in range(2)]
        writer, later = stack.enter_context(web.socket()), stack.enter_context(web.socket())
        assert [lock(reader, ("read", ["users"])) for reader in readers] == ["acquired"] * 2
        assert lock(writer, ("W", ["users", "42"])) == "enqueued"
        assert lock(later, ("R", ["users"])) == "enqueued"
        for reader in readers:
            release(reader)
        assert hear(writer)["state"] == "acquired"
        release(writer)
        assert hear(later)["state"] == "acquired"
        release(later)


def test_several_resources_are_granted_together_in_the_order_of_the_queue(web: Web) -> None:
    with web.socket() as one, web.socket() as both, web.socket() as other:
        assert lock(one, ("write", ["a"])) == "acquired"
        assert lock(both, ("write", ["a"]), ("write", ["b"])) == "enqueued"
        assert lock(other, ("write", ["b"])) == "enqueued"
        release(one)
        assert hear(both)["state"] == "acquired"
        release(both)
        assert hear(other)["state"] == "acquired"
        release(other)


def test_a_release_before_the_grant_removes_the_claim_from_the_queue(web: Web) -> None:
    with web.socket() as holder, web.socket() as hasty, web.socket() as patient:
        assert lock(holder, ("write", ["x"])) == "acquired"
        assert lock(hasty, ("write", ["x"]), ("write", ["y"])) == "enqueued"
        assert lock(patient, ("write", ["y"])) == "enqueued"
        assert release(hasty) == "ready"
        assert hear(patient)["state"] == "acquired"
        release(patient)
        release(holder)


def test_the_lock_of_a_broken_connection_is_kept_for_its_abandon_timeout(web: Web, service: str) -> None:
    with lessor.connect(service) as client:
        with web.socket("namespace=default&abandon-timeout-ms=1500") as broken:
            assert lock(broken, ("write", ["x"])) == "acquired"
            (held,) = client.describe("x")
            broken.socket.shutdown(socket.SHUT_RDWR)
        with client.lock("x", timeout=60) as lease:
            assert lease.token > held.token
        events = [event for event in client.events("x", since=0).events if event.token == held.token]
        events = [event for event in events if event.kind != "renewed"]  # it is, if the machine stalls
        assert [event.kind for event in events] == ["granted", "released"]
        assert events[1].clock_ms - events[0].clock_ms >= 1_500


def test_a_timeout_of_0_releases_the_lock_with_the_connection(web: Web, service: str) -> None:
    with lessor.connect(service) as client:
        with web.socket(AT_ONCE) as brief:
            assert lock(brief, ("write", ["x"])) == "acquired"
        until(lambda: not client.describe("x"), "it is free")


def test_a_waiting_connection_that_closes_leaves_the_queue_at_once(web: Web, service: str) -> None:
    with lessor.connect(service) as client, client.lock("x"):
        with web.socket(LONG) as gone:
            assert lock(gone, ("write", ["x"])) == "enqueued"
            assert len(client.describe("x")) == 2
        until(lambda: len(client.describe("x")) == 1, "nobody waits any more")


def test_an_empty_path_locks_the_whole_namespace(web: Web) -> None:
    with web.socket() as whole, web.socket() as part, web.socket("namespace=other") as elsewhere:
        assert lock(whole, ("write", [])) == "acquired"
        assert lock(part, ("write", ["x"])) == "enqueued"
        assert lock(elsewhere, ("write", ["x"])) == "acquired"
        release(whole)
        assert hear(part)["state"] == "acquired"
        release(part)
        release(elsewhere)


def test_field_names_may_be_capitalized(web: Web) -> None:
    """Go's JSON decoder accepts them, and the TypeScript client sends `Resources`."""
    with web.socket() as client:
        client.send('{"action": "lock", "Resources": [{"Type": "WRITE", "Path": ["x"]}]}')
        assert hear(client)["state"] == "acquired"
        release(client)


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ("{", "the message is no JSON"),
        ("[" * 60_000, "the message is no JSON"),
        ("[1]", "a message is an object"),
        ('{"action": "steal"}', "invalid action: 'steal'"),
        ('{"action": "release"}', "invalid action [release] in state [ready]"),
        ('{"action": "lock"}', "nothing to lock"),
        ('{"action": "lock", "resources": []}', "nothing to lock"),
        ('{"action": "lock", "resources": [{"type": "x", "path": ["a"]}]}', "invalid lock type: 'x'"),
        ('{"action": "lock", "resources": [{"type": "r", "path": "a"}]}', "a path is a list of texts"),
        ('{"action": "lock", "resources": [{"type": "r", "path": [1]}]}', "a path is a list of texts"),
        (b"\xff\x00", "the message is no JSON"),
    ],
)
def test_a_bad_message_is_answered_with_the_reason_and_closes_the_connection(
    web: Web, said: str | bytes, why: str
) -> None:
    with web.socket() as client:
        client.send(said)
        assert client.recv(timeout=60).startswith(f"communication error: {why}")  # type: ignore[arg-type]
        with pytest.raises(ConnectionClosed):
            client.recv(timeout=60)
        assert client.close_code == 3000


def test_a_second_lock_on_a_connection_is_an_error_and_the_first_one_is_kept(web: Web, service: str) -> None:
    with web.socket(LONG) as client:
        assert lock(client, ("write", ["x"])) == "acquired"
        tell(client, "lock", ("write", ["y"]))
        assert client.recv(timeout=60) == "communication error: invalid action [lock] in state [acquired]"
    with lessor.connect(service) as operator:
        (left,) = operator.describe("x")
        assert left.holder.startswith("locktopus 127.0.0.1:")
        operator.release(left.token)


def test_breaking_a_lock_closes_its_connection_with_the_reason(web: Web, service: str) -> None:
    with web.socket(LONG) as client, lessor.connect(service) as operator:
        tell(client, "lock", ("write", ["x"]))
        operator.break_lease(hear(client)["token"], "host h7 is gone")
        told = client.recv(timeout=60)
        assert told == "communication error: the lock is lost: an operator broke it: host h7 is gone"


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("", "URL parameter 'namespace' is required"),
        ("namespace=", "URL parameter 'namespace' is required"),
        ("namespace=x&abandon-timeout-ms=-1", "abandon-timeout-ms must be a whole number from 0 to 86400000, got '-1'"),
        ("namespace=x&abandon-timeout-ms=86400001", "abandon-timeout-ms must be"),
        (f"namespace={'x' * 300}", "a namespace"),
    ],
)
def test_invalid_parameters_are_refused_with_status_400(web: Web, query: str, why: str) -> None:
    with pytest.raises(InvalidStatus) as refused, web.socket(query):
        pass
    assert refused.value.response.status_code == 400
    assert refused.value.response.body.decode().startswith(why)


def test_statistics_count_held_and_waiting_claims(web: Web) -> None:
    assert web.ask("GET", "/stats_v1")[0] == 400
    assert web.ask("GET", "/stats_v1?namespace=unused")[0] == 404
    with web.socket("namespace=counted") as holder, web.socket("namespace=counted") as waiter:
        lock(holder, ("write", ["a", "b"]), ("read", ["c"]))
        lock(waiter, ("write", ["a"]))
        status, _, body = web.ask("GET", "/stats_v1?namespace=counted")
        told = json.loads(body)
        assert status == 200
        assert told.pop("LastGroupID") >= 2
        assert told == {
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


def test_locks_outlive_the_web_server_for_their_abandon_timeout(
    serve: Callable[..., "AbstractContextManager[Web]"], service: str
) -> None:
    with lessor.connect(service) as client:
        with serve(service) as web:
            client_of_web = web.socket(LONG).__enter__()
            tell(client_of_web, "lock", ("write", ["x"]))
            token = hear(client_of_web)["token"]
        with pytest.raises(ConnectionClosed):
            client_of_web.recv(timeout=60)
        (left,) = client.describe("x")
        assert left.token == token
        assert left.expires_in > 600
        client.release(token)


@pytest.mark.parametrize(
    ("loop", "connections"),
    [("asyncio", 100), ("uvloop", 100), pytest.param("uvloop", 1_000, marks=pytest.mark.deep)],
    indirect=["loop"],
    scope="module",
)
def test_many_connections_get_a_lock_in_the_order_of_their_ids(web: Web, connections: int) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(web.socket(AT_ONCE)) for _ in range(connections)]
        for client in clients:
            tell(client, "lock", ("write", ["one"]))
        told = sorted(
            [(int(answer["id"]), client, answer) for client in clients for answer in [hear(client)]], key=first
        )
        assert [answer["state"] for _, _, answer in told] == ["acquired"] + ["enqueued"] * (connections - 1)
        last = 0
        for _, client, answer in told:
            acquired = answer if answer["state"] == "acquired" else hear(client)
            assert acquired["token"] > last
            last = acquired["token"]
            release(client)


def first(entry: tuple[int, Any, Any]) -> int:
    return entry[0]


@pytest.mark.deep
def test_a_client_learns_in_time_that_its_lock_is_lost_if_no_node_answers(
    serve: Callable[..., "AbstractContextManager[Web]"], tmp_path: Path
) -> None:
    """P3: once the ttl is over, the service may grant the lock to another client."""
    port = free_port()
    node = lessor.embedded(tmp_path, port)
    try:
        with serve(node.endpoints) as web, web.socket(AT_ONCE) as client:
            assert lock(client, ("write", ["x"])) == "acquired"
            node.stop()
            told = client.recv(timeout=limits.WEB_TTL_MS_MIN / 1000 + 60)
            assert str(told).startswith("communication error: the lock is lost: ")
            node = lessor.embedded(tmp_path, port)  # the end of the web server would wait for it
    finally:
        node.stop()


def test_locks_and_queue_places_survive_the_death_of_the_leader(
    serve: Callable[..., "AbstractContextManager[Web]"],
) -> None:
    with Cluster(3) as cluster, serve(cluster.endpoints) as web, web.socket() as holder, web.socket() as waiter:
        assert lock(holder, ("write", ["x"])) == "acquired"
        assert lock(waiter, ("write", ["x"])) == "enqueued"
        cluster.kill_leader()
        assert release(holder) == "ready"
        assert hear(waiter)["state"] == "acquired"
