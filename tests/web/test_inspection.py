"""The listings, timelines and blockers of the HTTP API, over loopback."""

import json
import socket
import threading
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

import lessor
from lessor.core import limits
from lessor.core.gateway import gateway
from lessor.core.wire import traits, versions
from lessor.web.api import inspection

from ..support.old_logs import INSPECTIONS
from ..support.waiting import until
from .conftest import WebClient, run_app
from .helpers import call_api


@pytest.fixture(scope="module")
def web(service: str) -> Iterator[WebClient]:
    with run_app(service) as web_client:
        yield web_client


@pytest.fixture
def client(service: str, request: pytest.FixtureRequest) -> Iterator[lessor.Client]:
    """A client in a namespace of its own."""
    with lessor.connect(service, request.node.name, holder="anna", description="a test") as connected:
        yield connected


def pretend_not_upgraded(monkeypatch: pytest.MonkeyPatch) -> None:
    future = versions.LATEST + 1
    monkeypatch.setattr(limits, "UPGRADE_WAIT_MS", 0)
    for kind in INSPECTIONS:
        monkeypatch.setitem(traits.TRAITS, kind, traits.TRAITS[kind]._replace(since=future))
    monkeypatch.setattr(gateway, "versions", type("Versions", (), {**vars(versions), "LATEST": future}))


def get(web: WebClient, client: lessor.Client, route: str, query: str = "") -> dict[str, Any]:
    return call_api(web, "GET", f"/api/{route}?namespace={quote(client.namespace)}&{query}")


@pytest.mark.slow
def test_leases_are_filtered_sorted_and_paged(
    web: WebClient, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CLAIMS_SEARCH_MAX", 2)
    leases = [client.acquire(name, holder=holder) for name, holder in ("cz", "ay", "Ex", "bx")]
    leases.append(client.acquire(lessor.units("d", 2, limit=3)))

    def names(query: str) -> str:
        found, cursor = "", ""
        while cursor is not None:
            page = get(web, client, "leases", f"{query}&limit=2&cursor={cursor}")
            found, cursor = found + "".join(lease["name"] for lease in page["leases"]), page["next"]
        assert page["total"] == len(found)
        return found

    assert (names(""), names("sort=name"), names("sort=-name"), names("sort=holder")) == (
        "caEbd",
        "Eabcd",
        "dcbaE",
        "dEbac",
    )
    assert (names("holder=x"), names("search=e"), names("search=Y"), names("search=none")) == ("Eb", "E", "a", "")
    assert (names("state=held&sort=-token"), names("state=waiting")) == ("dbEac", "")
    with monkeypatch.context() as patch:
        patch.setattr(limits, "LIST_PAGE_MAX", 1)  # each response now takes several passes
        assert (names(""), names("sort=-claim"), names("sort=name")) == ("caEbd", "dbEac", "Eabcd")
    (lease,) = get(web, client, "leases", "mode=count")["leases"]
    assert (lease["mode"], lease["units"], lease["token"]) == ("count", 2, leases[-1].token)
    assert names(f"session={lease['session']}") == "caEbd"
    overview = call_api(web, "GET", "/api/overview")
    assert (overview["held"], [lease["name"] for lease in overview["oldest"]]) == (5, list("caEbd"))


def test_sessions_semaphores_and_namespaces_are_listed(web: WebClient, client: lessor.Client) -> None:
    client.create_semaphore("pool", 4, b"data")
    with client.lock(lessor.units("pool", 1)), client.lock(lessor.units("brief", 1, limit=2)):
        (session,) = get(web, client, "sessions", "search=ANNA")["sessions"]
        assert (session["holder"], session["host"], session["description"]) == ("anna", socket.gethostname(), "a test")
        assert call_api(web, "GET", f"/api/sessions/{session['session']}")["held"] == 2
        semaphores = get(web, client, "semaphores", "sort=-fill")["semaphores"]
        (namespace,) = get(web, client, "namespaces")["namespaces"]
    expected = [("brief", 1, 2, False), ("pool", 1, 4, True)]
    rows = [(row["name"], row["units"], row["limit"], row["created"]) for row in semaphores]
    assert rows == expected
    assert (namespace["claims"], namespace["sessions"], namespace["settings"]["lock_delay"]) == (2, 1, None)
    call_api(web, "GET", "/api/sessions/999999", expected_status=404)
    call_api(web, "GET", "/api/sessions/0", expected_status=404)


def test_a_wait_is_explained_and_then_appears_on_the_timeline(web: WebClient, client: lessor.Client) -> None:
    lease = client.acquire(lessor.write("jobs"))
    client.pin("jobs", "backup")
    waiter = threading.Thread(target=lambda: client.acquire(lessor.read("jobs", "7"), holder="ben").release())
    waiter.start()
    until(lambda: get(web, client, "leases", "state=waiting")["total"], "the request is queued")
    (waiting,) = get(web, client, "leases", "state=waiting")["leases"]
    url = f"/api/claims/{waiting['claim']}/blockers"
    (blocker,) = call_api(web, "GET", url)["blockers"]
    overview = call_api(web, "GET", "/api/overview")
    client.break_lease(lease.token, "stuck")
    waiter.join()
    assert (blocker["text"], blocker["host"], blocker["pins"]) == (
        "'anna' holds 'jobs'",
        socket.gethostname(),
        ["backup"],
    )
    assert (overview["waiting"], [queue["name"] for queue in overview["queues"]]) == (1, ["jobs/7"])
    call_api(web, "GET", url, expected_status=404)

    timeline = get(web, client, "timeline", "path=jobs&path=7&window=3600")
    assert [
        (lane["name"], interval["kind"], interval["holder"], interval["mode"], interval["outcome"], interval["why"])
        for lane in timeline["lanes"]
        for interval in lane["intervals"]
    ] == [
        ("jobs/7", "wait", "ben", "read", "granted", ""),
        ("jobs/7", "hold", "ben", "read", "released", ""),
        ("jobs", "hold", "anna", "write", "broken", "stuck"),
    ]
    assert [(marker["kind"], marker["token"]) for marker in timeline["markers"]] == [("broken", lease.token)]
    assert timeline["markers"][0]["cause"] == "broken"
    activity = get(web, client, "activity", "window=86400&buckets=2")
    assert (activity["losses"], activity["grants_per_second"][0]) == ([None, 1], None)
    assert activity["grants_per_second"][1] > 0


def test_only_a_request_that_accepts_stale_data_gets_a_cached_response(
    web: WebClient, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "CACHE_TTL_MIN_S", 3600)

    def count(**headers: str) -> int:
        return int(
            json.loads(web.request("GET", f"/api/leases?namespace={client.namespace}", None, headers)[2])["total"]
        )

    stale = {"Cache-Control": "max-stale"}
    lease = client.acquire("x")
    assert count(**stale) == 1
    others = [client.acquire("y"), client.acquire("z")]
    assert (count(**stale), count()) == (1, 3)
    call_api(web, "POST", f"/api/leases/{lease.token}/break", {"reason": "stuck"})
    assert count(**stale) == len(others)


def test_an_overview_of_many_leases_is_reused_although_they_fit_in_one_slice(
    web: WebClient, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "CACHE_TTL_MIN_S", 0)
    monkeypatch.setattr(inspection, "CACHE_TTL_PER_INTERVAL_S", 3600)
    url, counts = f"/api/overview?namespace={client.namespace}", []
    for name in "abc":
        counts.append(json.loads(web.request("GET", url, None, {"Cache-Control": "max-stale"})[2])["held"])
        client.acquire(name)
    assert counts == [0, 1, 1]


@pytest.mark.parametrize("route", ["timeline", "activity"])
def test_a_chart_of_many_leases_is_reused_for_longer(
    web: WebClient, client: lessor.Client, monkeypatch: pytest.MonkeyPatch, route: str
) -> None:
    monkeypatch.setattr(inspection, "CACHE_TTL_MIN_S", 0)
    monkeypatch.setattr(inspection, "CACHE_TTL_PER_INTERVAL_S", 1e-9)
    monkeypatch.setattr(inspection, "INTERVALS_PER_CLAIM", 10**12)
    monkeypatch.setattr(inspection.limits, "TIMELINE_CLAIMS_MAX", 2)
    url, bodies = f"/api/{route}?namespace={client.namespace}", []
    for name in "abc":
        client.acquire(name)
        bodies.append(web.request("GET", url, None, {"Cache-Control": "max-stale"})[2])
    assert bodies[0] != bodies[1] == bodies[2]


def test_views_that_need_a_newer_cluster_say_so(web: WebClient, monkeypatch: pytest.MonkeyPatch) -> None:
    pretend_not_upgraded(monkeypatch)
    for route in ("timeline", "activity", "claims/1/blockers"):
        assert call_api(web, "GET", f"/api/{route}", expected_status=501)["code"] == "cluster_too_old"


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("leases?sort=size", "sort must be one of claim, age"),
        ("leases?mode=x", "mode must be one of write, read"),
        ("leases?cursor=abc", "cursor must be the `next` value"),
        ("leases?cursor=%C3%A4", "cursor must be the `next` value"),
        ("sessions?namespace=", "must not be empty"),
        ("timeline?window=0", "window must be at least 1"),
        ("timeline?window=9&end_ms=9", "either window, or both"),
        ("timeline?start_ms=9&end_ms=9", "start_ms must be less than end_ms"),
        ("timeline?lanes=101", "lanes must be between 1 and 100"),
        ("activity?buckets=0", "buckets must be between 1 and 500"),
        (f"claims/{2**63}/blockers", "a claim number must be between"),
    ],
)
def test_invalid_parameters_are_rejected(web: WebClient, url: str, message: str) -> None:
    assert message in call_api(web, "GET", f"/api/{url}", expected_status=400)["error"]


def test_the_doctor_reports_its_findings(web: WebClient) -> None:
    report = call_api(web, "GET", "/api/doctor")
    assert "endpoints" in [finding["check"] for finding in report["findings"] if finding["level"] == "good"]
    spec = call_api(web, "GET", "/api/openapi.json")["components"]["schemas"]
    assert (list(report), list(report["findings"][0])) == (spec["Diagnosis"]["required"], spec["Finding"]["required"])


def test_marks_are_counted_listed_explained_and_cleared(web: WebClient, client: lessor.Client) -> None:
    def get(route: str, query: str = "") -> dict[str, Any]:
        return call_api(web, "GET", f"/api/{route}?namespace={client.namespace}&{query}")

    def use_permit() -> None:
        with client.rate_limit("api", 1, per="1h", timeout=60):
            pass

    client.once("event", keep="1h")(lambda: None)()
    use_permit()
    assert (get("overview")["marks"], get("leases")["leases"]) == (2, [])
    first = get("marks", "limit=1")
    mark, permit = first["marks"] + get("marks", f"cursor={first['next']}")["marks"]
    assert get("name", "name=event")["mark"]["token"] == mark["token"]
    assert get("name", "name=api")["rate_limit"]["per"] == 3600
    for wait, reason, token in [
        (use_permit, "rate_limit", permit["token"]),
        (lambda: client.acquire("event", timeout=60), "marked", mark["token"]),
    ]:
        (thread := threading.Thread(target=wait)).start()
        (waiter,) = until(lambda: get("leases", "state=waiting")["leases"], "the call waits")
        (blocker,) = get(f"claims/{waiter['claim']}/blockers")["blockers"]
        assert (blocker["reason"], blocker["semaphore"]) == (reason, None)
        call_api(web, "POST", f"/api/leases/{token}/break", {"reason": "again"})
        thread.join()
    assert {"marked", "unmarked"} <= {event["kind"] for event in get("history", "name=event")["events"]}
    assert not [marker for marker in get("timeline")["markers"] if marker["token"]]
