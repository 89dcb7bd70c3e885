"""The HTTP API, over loopback."""

import http.client
import json
import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from starlette.routing import Route

import lessor
from lessor.core import limits
from lessor.web import make_app

from ..support.sockets import HOST
from ..support.waiting import until
from .conftest import Web


@pytest.fixture
def client(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service, holder="tester") as connected:
        yield connected


def ask(web: Web, method: str, path: str, body: Any = None, expect: int = 200) -> dict[str, Any]:
    status, _, told = web.ask(method, path, body)
    assert status == expect, told
    answer: dict[str, Any] = json.loads(told)
    return answer


def test_a_lease_is_acquired_renewed_and_released_by_its_token(web: Web, client: lessor.Client) -> None:
    lease = ask(web, "POST", "/api/leases", {"name": "x", "ttl": 30, "holder": "cron", "data": "päge"}, 201)
    assert (lease["name"], lease["holder"], lease["data"], lease["waiting"]) == ("x", "cron", "päge", False)
    assert 25 < lease["expires_in"] <= 30
    about = f"/api/leases/{lease['token']}"
    assert ask(web, "POST", f"{about}/renew", {"ttl": 600})["expires_in"] > 500
    assert ask(web, "GET", about)["token"] == lease["token"]
    assert client.validate(lease["token"]) is not None
    assert ask(web, "DELETE", about) == {"released": True}
    assert ask(web, "DELETE", about) == {"released": False}
    for method, path in (("GET", about), ("POST", f"{about}/renew")):
        told = ask(web, method, path, expect=404)
        assert told == {"error": f"no lease of token {lease['token']} is held", "indefinite": False}


def test_a_lease_in_use_is_refused_at_once_or_after_the_timeout(web: Web, client: lessor.Client) -> None:
    with client.lock("x"):
        told = ask(web, "POST", "/api/leases", {"name": "x", "ttl": 30}, 409)
        assert told["indefinite"] is False
        assert "'x' is not free" in told["error"]
        found: list[dict[str, Any]] = []
        wish = {"name": "x", "ttl": 30, "timeout": 60}
        waiter = threading.Thread(target=lambda: found.append(ask(web, "POST", "/api/leases", wish, 201)))
        waiter.start()
        until(lambda: len(client.describe("x")) == 2, "it waits")
    waiter.join()
    assert client.release(found[0]["token"])


def test_a_client_that_disconnects_while_waiting_leaves_the_queue(web: Web, client: lessor.Client) -> None:
    with client.lock("x"):
        connection = http.client.HTTPConnection(HOST, web.port, timeout=60)
        connection.request("POST", "/api/leases", json.dumps({"name": "x", "ttl": 30, "timeout": 60}))
        until(lambda: len(client.describe("x")) == 2, "it waits")
        connection.close()
        until(lambda: len(client.describe("x")) == 1, "it has left")


def test_paths_modes_and_units_are_acquired_together(web: Web, client: lessor.Client) -> None:
    wants = [{"path": ["a", "b"], "mode": "read"}, {"path": ["w"], "mode": {"units": 2, "limit": 4}}, {"path": ["c"]}]
    lease = ask(web, "POST", "/api/leases", {"resources": wants, "ttl": 30}, 201)
    assert [(each["path"], each["mode"], each["count"]) for each in lease["resources"]] == [
        (["a", "b"], "read", None),
        (["w"], "count", 2),
        (["c"], "write", None),
    ]
    with client.lock(lessor.read("a")), client.lock(lessor.units("w", 2, limit=4)):
        assert client.try_acquire("c") is None
    client.release(lease["token"])


def test_the_holder_of_a_broken_lease_gets_the_reason(web: Web, client: lessor.Client) -> None:
    lease = client.acquire("x", ttl=60)
    assert ask(web, "POST", f"/api/leases/{lease.token}/break", {"reason": "h7 is gone"}) == {"broken": True}
    assert lease.lost.wait(60)
    assert lease.lost_reason == "h7 is gone"
    ask(web, "POST", f"/api/leases/{lease.token}/break", {"reason": "again"}, 404)


def test_a_name_and_a_namespace_are_described(web: Web, client: lessor.Client) -> None:
    with (
        client.lock(("users", "42"), data=b"\xff"),
        lessor.connect(client._config.endpoints, "other") as other,
        other.lock("y"),
    ):
        told = ask(web, "GET", "/api/name?path=users&path=42")
        assert [(each["holder"], each["data"], each["data_base64"]) for each in told["leases"]] == [
            ("tester", None, "/w==")
        ]
        listed = ask(web, "GET", "/api/leases?namespace=default")
        assert [each["path"] for each in listed["leases"]] == [["users", "42"]]
        assert ask(web, "GET", "/api/leases?limit=1")["total"] == 2
    assert ask(web, "GET", "/api/name?name=free")["leases"] == []


def test_the_list_of_nodes_shows_the_leader(web: Web) -> None:
    told = ask(web, "GET", "/api/nodes")
    assert told["healthy"]
    assert [(node["node"], node["leads"], node["error"]) for node in told["nodes"]] == [(1, True, None)]


def events(web: Web, path: str, count: int, headers: dict[str, str] | None = None) -> list[dict[str, Any]]:
    connection = http.client.HTTPConnection(HOST, web.port, timeout=60)
    connection.request("GET", path, headers=headers or {})
    answer = connection.getresponse()
    assert answer.headers["Content-Type"].startswith("text/event-stream")
    found = []
    while len(found) < count:
        line = answer.readline().decode()
        assert line, "the stream has ended"
        if line.startswith("data: "):
            found.append(json.loads(line.removeprefix("data: ")))
    connection.close()
    return found


def test_event_streams_resume_after_the_last_received_event(web: Web, client: lessor.Client) -> None:
    since = client.revision()
    with client.lock("x"), client.lock("y"):
        pass
    granted, released = events(web, f"/api/events?name=x&since={since}", 2)
    assert [granted["kind"], released["kind"]] == ["granted", "released"]
    (again,) = events(web, "/api/events?name=x", 1, {"Last-Event-ID": str(granted["revision"])})
    assert again == released


def test_a_stream_that_breaks_before_its_first_event_misses_nothing(web: Web, client: lessor.Client) -> None:
    with closing(http.client.HTTPConnection(HOST, web.port, timeout=60)) as connection:
        connection.request("GET", "/api/events?name=x")
        with connection.getresponse() as stream:
            assert stream.headers["X-Accel-Buffering"] == "no"
            last = next(line for line in stream if line.startswith(b"id: ")).split()[1].decode()
    with client.lock("x") as lease:
        (event,) = events(web, "/api/events?name=x", 1, {"Last-Event-ID": last})
    assert (event["kind"], event["token"]) == ("granted", lease.token)


def test_streams_are_limited_and_free_their_slots(serve: Any, service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_STREAMS_MAX", 1)
    with serve(service) as web:
        with closing(http.client.HTTPConnection(HOST, web.port, timeout=60)) as connection:
            connection.request("HEAD", "/api/events")
            connection.getresponse().read()
            until(lambda: web.ask("HEAD", "/api/events")[0] == 200, "HEAD leaves no stream open")

            def opens() -> bool:
                connection.close()
                connection.request("GET", "/api/events")
                return connection.getresponse().status == 200

            until(opens, "the stream is open")
            ask(web, "GET", "/api/events", expect=503)
        until(lambda: web.ask("HEAD", "/api/events")[0] == 200, "the slot is free")


def test_unknown_paths_and_methods_are_errors_in_json(web: Web) -> None:
    assert ask(web, "GET", "/api/leases/-1", expect=404) == {"error": "Not Found", "indefinite": False}
    status, headers, _ = web.ask("PUT", "/api/leases")
    assert (status, sorted(headers["Allow"].split(", "))) == (405, ["GET", "HEAD", "POST"])


def test_a_mode_that_agrees_with_the_resources_is_accepted(web: Web, client: lessor.Client) -> None:
    lease = ask(web, "POST", "/api/leases", {"resources": [{"path": ["x"]}], "mode": "write", "ttl": 30}, 201)
    assert client.release(lease["token"])


@pytest.mark.parametrize(
    ("method", "path", "body", "why"),
    [
        ("POST", "/api/leases", b"{", "the body is no JSON"),
        ("POST", "/api/leases", [], "the body must be an object"),
        ("POST", "/api/leases", {"ttl": 3}, "say what to hold by one of"),
        ("POST", "/api/leases", {"name": "x", "path": ["x"], "ttl": 3}, "say what to hold by one of"),
        ("POST", "/api/leases", {"name": 1, "ttl": 3}, "'name' must be a text, got 1"),
        ("POST", "/api/leases", {"name": "x"}, "'ttl' must be a number of seconds, got None"),
        ("POST", "/api/leases", {"name": "x", "ttl": 0}, "ttl must be between"),
        ("POST", "/api/leases", {"name": "x", "ttl": 3, "timeout": 61}, "timeout must be between 0 and 60 seconds"),
        ("POST", "/api/leases", {"name": "x", "ttl": 3, "mode": "x"}, 'a mode is "write", "read" or'),
        ("POST", "/api/leases", {"path": "x", "ttl": 3}, "a path is a list of texts, not 'x'"),
        ("POST", "/api/leases", {"resources": ["x"], "ttl": 3}, '"resources" is a list of objects'),
        ("POST", "/api/leases", {"name": "x", "tll": 3}, "unknown field 'tll'"),
        ("POST", "/api/leases/1/break", {}, "'reason' must be a text, got None"),
        ("GET", "/api/leases?limit=0", None, "limit must be between 1 and"),
        ("GET", "/api/name?name=x&path=y", None, "a name is ?name=x, and a path is ?path=users&path=42"),
        ("GET", "/api/events?since=x", None, "a revision must be a whole number, got 'x'"),
        ("GET", "/api/events?name=", None, ""),
        ("GET", "/api/events?namespace=", None, ""),
        ("GET", "/api/events?since=1&since=2", None, "'since' has different values"),
        ("GET", "/api/name?name=x&namespace=a&namespace=b", None, "'namespace' has different values"),
        ("POST", "/api/leases", {"resources": [{"path": ["x"]}], "mode": "read", "ttl": 3}, '"mode" contradicts'),
        ("POST", "/api/leases", {"resources": [{"path": ["x"], "type": "read"}], "ttl": 3}, "unknown field 'type'"),
        ("POST", "/api/leases", b'{"name": "x", "name": "y", "ttl": 3}', "the field 'name' has different values"),
        ("POST", "/api/leases?namespace=a", {"name": "x", "ttl": 3}, "'namespace' belongs in the JSON body"),
        ("POST", "/api/leases/1/renew?ttl=600", None, "'ttl' belongs in the JSON body"),
    ],
)
def test_invalid_requests_are_refused_with_the_reason(web: Web, method: str, path: str, body: Any, why: str) -> None:
    told = ask(web, method, path, body, 400)
    assert told["error"].startswith(why)
    assert told["indefinite"] is False


def test_a_body_that_is_too_large_is_refused(web: Web) -> None:
    ask(web, "POST", "/api/leases", b" " * (limits.WEB_MESSAGE_BYTES_MAX + 1), 413)


def test_the_api_description_has_each_route_and_each_key_of_the_answers(
    web: Web, service: str, client: lessor.Client
) -> None:
    described = ask(web, "GET", "/api/openapi.json")
    there = {
        (route.path.replace(":int", ""), method.lower())
        for route in make_app(service).routes
        if isinstance(route, Route) and route.path.startswith("/api/")
        for method in route.methods or ()
        if method != "HEAD"
    }
    calls = {(path, method) for path, each in described["paths"].items() for method in each if method != "parameters"}
    assert calls == there

    def check(answer: Any, schema: dict[str, Any]) -> None:
        """Fail if an object has other keys than those of its schema."""
        schema = described["components"]["schemas"].get(schema.get("$ref", "").rpartition("/")[2], schema)
        for one in schema.get("anyOf", ()):
            if answer is not None and one != {"type": "null"}:
                check(answer, one)
        if schema.get("type") == "object":
            assert list(answer) == schema["required"]
            for name, value in answer.items():
                check(value, schema["properties"][name])
        for item in answer if schema.get("type") == "array" else ():
            check(item, schema["items"])

    since = client.revision()
    with client.lock("x"), client.lock(lessor.units("w", 1, limit=2)):
        client.pin("x", "upgrade")
        for path in ("/api/leases", "/api/nodes", "/api/overview", "/api/name"):
            called = described["paths"][path]["get"]["responses"]["200"]["content"]["application/json"]
            for query in ("?name=x", "?name=w") if path == "/api/name" else ("",):
                check(ask(web, "GET", path + query), called["schema"])
        client.unpin("x", "upgrade")
    check(events(web, f"/api/events?since={since}", 1)[0], {"$ref": "/Event"})
    lease = ask(web, "POST", "/api/leases", {"name": "x", "ttl": 30}, 201)
    check(lease, {"$ref": "/Lease"})
    check(ask(web, "DELETE", f"/api/leases/{lease['token']}"), {"$ref": "/Released"})
    check(ask(web, "DELETE", f"/api/leases/{2**70}", expect=400), {"$ref": "/Error"})
