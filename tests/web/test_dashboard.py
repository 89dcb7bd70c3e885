"""Dashboard tests. Most need a headless Chromium and are skipped without one. They share one browser and one node."""

import json
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlencode

import pytest

import lessor
from lessor.core import latest_events
from lessor.web.api.cache import TtlCache
from lessor.web.dashboard.pages import PAGES

from ..support.crashed import crash_while_holding_and_waiting
from ..support.keyed import keyed
from ..support.names import ESCAPED_NAME, UNICODE_NAME
from ..support.nodes import running_node
from ..support.project import ROOT, SETUPTOOLS
from ..support.waiting import until
from .browser import CONTROL, SHIFT, Page, navigate, stub_api
from .conftest import WebClient, run_app

DASHBOARD = ROOT / "web" / "dashboard"
FILES = sorted(path for path in [DASHBOARD / "index.html", *(DASHBOARD / "static").rglob("*")] if path.is_file())
OWN_FILES = [path for path in FILES if "vendor" not in path.relative_to(DASHBOARD).parts]

MARKUP = "<script>document.title='taken'</script><img src=x onerror=\"document.title='taken'\">&path=#"


@pytest.fixture(scope="module")
def web(service: str) -> Iterator[WebClient]:
    """The dashboard does not depend on the server's event loop, so one is enough."""
    with run_app(service) as web_client:
        yield web_client


# Static files.


def test_each_file_is_installed() -> None:
    globs = SETUPTOOLS["package-data"]["lessor.web.dashboard"]
    assert {path for pattern in globs for path in DASHBOARD.glob(pattern) if path.is_file()} == set(FILES)


def test_each_vendored_library_has_its_licence() -> None:
    assert all((library / "LICENSE").is_file() for library in (DASHBOARD / "static" / "vendor").iterdir())


def test_no_file_loads_external_resources_or_injects_html() -> None:
    forbidden = r'(?<!xmlns=")https?://|innerHTML|outerHTML|insertAdjacentHTML|unsafeHTML|document\.write|eval\('
    assert [path.name for path in OWN_FILES if re.search(forbidden, path.read_text(encoding="utf-8"))] == []


def test_pages_allow_only_their_own_scripts_and_no_frames(web: WebClient) -> None:
    for path in (*PAGES, "/static/main.js"):
        status, headers, _ = web.request("GET", path)
        assert status == 200
        assert "default-src 'none'; script-src 'self'; style-src 'self';" in headers["Content-Security-Policy"]
        assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]


def test_a_file_is_sent_again_only_if_it_has_changed(web: WebClient) -> None:
    etag = web.request("GET", "/static/main.js")[1]["ETag"]
    assert web.request("GET", "/static/main.js", headers={"If-None-Match": etag})[0] == 304
    assert web.request("GET", "/static/lib/api.js", headers={"If-None-Match": etag})[0] == 200


# Fixtures for the browser tests.


Visit = Callable[..., None]


@pytest.fixture
def visit(page: Page, web: WebClient) -> Visit:
    return lambda path="", width=1_400: page.open(f"http://{web.address}/{path}", width)


Connect = Callable[..., lessor.Client]


@pytest.fixture
def connect(service: str) -> Iterator[Connect]:
    with ExitStack() as clients:
        yield lambda holder, *args: clients.enter_context(lessor.connect(service, *args, holder=holder))


Enqueue = Callable[..., Any]


@pytest.fixture
def enqueue(service: str) -> Iterator[Enqueue]:
    """Start an acquire in the background, and return its future once the claim is queued.

    Request this fixture before `connect`, so that the clients are closed first, which ends their waits.
    """
    with ThreadPoolExecutor() as executor, lessor.connect(service) as observer:

        def count_waiters() -> int:
            return sum(lease.waiting for lease in observer.leases(all_namespaces=True))

        def start(client: lessor.Client, resources: Any) -> Any:
            before = count_waiters()
            future = executor.submit(client.acquire, resources)
            until(lambda: count_waiters() > before, "the claim is queued")
            return future

        yield start


def wait_for_query(page: Page, **expected: object) -> None:
    wanted = {name: [str(value)] for name, value in expected.items()}
    until(lambda: parse_qs((page.evaluate("location.search") or "?")[1:]) == wanted, f"the query is {expected}")


def wait_for_column(page: Page, expected: list[str]) -> None:
    until(lambda: page.texts("#list td:first-child") == expected, f"the list shows {expected}")


# The overview and the page of a name.


@pytest.mark.slow
def test_a_condition_is_shown_with_its_remedy(page: Page, visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.diagnostics.capacity.DISK_FULL_BYTES", 1 << 62)
    visit()
    page.click("#conditions summary")
    page.wait_for("#conditions", "fault", "the disk of node 1 has", "free some space")
    page.wait_for("#status", "1 fault", "leader: node 1")


@pytest.mark.deep
def test_evaluate_returns_none_if_the_page_unloads(page: Page, visit: Visit) -> None:
    visit()
    page.wait_for("#status", "leader: node 1")
    assert page.evaluate("location.reload(); new Promise(() => {})") is None
    page.wait_for("#status", "leader: node 1")


@pytest.mark.deep
def test_a_lease_can_be_broken_only_on_the_page_of_its_name(page: Page, visit: Visit, connect: Connect) -> None:
    connect("first").acquire("x").release()
    lease = connect("second").acquire("x", ttl=60, data=b"step 3")
    visit()
    page.wait_for("#oldest", "x", "second")
    assert "Break" not in page.text("main")
    visit("lock?path=x")
    page.wait_for("#availability", "Held by second (write)")
    page.wait_for("#holders", "second", "write", str(lease.token), "step 3")
    page.wait_for("#history", "granted", "second", "released", "first", "granted", "first")
    page.click("#holders button")
    page.wait_for("dialog", "Break the lease on x?", "second holds it", "Nobody is waiting.")
    page.type("dialog input", "h7 is\tgone")
    page.press("Enter")
    page.wait_for("#notice", f"The lease of second (token {lease.token}) was broken")
    assert "No holders." in page.text("#holders")
    assert "The lock is free." in page.text("#availability")
    assert lease.lost.wait(60)
    assert lease.lost_reason == "h7 is gone"
    page.click("#history td a")
    page.wait_for("#timeline", "Paused")
    page.box(".track .marker.broken")
    page.click(".brand")
    page.wait_for("#losses", "x", "second", "broken: h7 is gone")
    page.wait_for("#lost", "1 lost")
    assert float(page.text("#grants b")) > 0


@pytest.mark.deep
def test_readers_do_not_look_like_a_double_grant(page: Page, visit: Visit, enqueue: Enqueue, connect: Connect) -> None:
    for holder in ("reader-1", "reader-2"):
        connect(holder).acquire(lessor.read("catalog"))
    enqueue(connect("writer"), "catalog")
    visit("lock?path=catalog")
    page.wait_for("#why", "reader-1", "shared read", "reader-2", "shared read")
    page.wait_for("#availability", "Shared by 2 readers.")
    page.wait_for("#holders", "reader-1", "read · shared", "reader-2", "read · shared")
    page.wait_for(".lane-label", "catalog", "shared by readers")
    assert page.texts(".track .bar.hold.read") == ["read reader-1", "read reader-2"]
    page.click("#holders button")
    page.wait_for("dialog", "1 other lease will still be held.")


@pytest.mark.deep
def test_a_crowded_name_shows_one_page_and_counts_all(
    page: Page, visit: Visit, enqueue: Enqueue, connect: Connect
) -> None:
    client = connect("reader")
    for _ in range(110):
        client.acquire(lessor.read("crowd"))
    enqueue(connect("writer"), "crowd")
    visit("lock?path=crowd")
    page.wait_for("#availability", "Shared by 110 readers.", "1 waiter in the queue.")
    page.wait_for("#holders", "The first 100 of 110.")
    page.wait_for("#waiters", "writer")
    page.click("#holders button")
    page.wait_for("dialog", "109 other leases will still be held.")


@pytest.mark.deep
def test_a_held_lock_is_found_in_any_spelling_and_never_called_free(page: Page, visit: Visit, connect: Connect) -> None:
    connect("migrator").acquire(lessor.write("users", "42"))
    connect("reporter", "staging").acquire("report")
    visit("leases?search=/users/42")
    wait_for_column(page, ["/users/42"])
    for text, name in [("staging: report", "staging: report"), ("'users/42'", "/users/42")]:
        navigate(page, f"leases?{urlencode({'search': text})}")
        wait_for_column(page, [name])
    navigate(page, "leases?search=staging:+report")
    page.wait_for("#history-link", "staging: report or the plain name staging: report in the namespace staging")
    navigate(page, "leases?search=invoice:+17")
    page.wait_for("#history-link", "invoice: 17")
    assert page.texts("#history-link a") == ["invoice: 17"], "there is no such namespace"
    navigate(page, "leases?search='users/42'")
    page.wait_for("#history-link", "the path /users/42 or the plain name users/42")
    page.click("#history-link a:last-of-type")
    page.wait_for("#availability", "There is no record of this name.", "the path /users/42, held")
    navigate(page, "lock?namespace=stagign&path=Report")
    page.wait_for("#availability", "no record", "stagign has not been created", "staging: report, held")


@pytest.mark.deep
def test_a_wait_is_explained_down_to_the_holder_and_its_host(
    page: Page, visit: Visit, enqueue: Enqueue, connect: Connect
) -> None:
    connect("backup@db-2").acquire("orders")
    enqueue(connect("etl@batch-1"), [lessor.write("orders"), lessor.write("warehouse")])
    enqueue(connect("report@cron-1"), "warehouse")
    visit("leases?state=waiting&holder=report@cron-1")
    page.click("#list a[href*='why=']")
    page.wait_for("#why", "report@cron-1 has waited", "warehouse", "etl@batch-1", "backup@db-2")
    page.wait_for("#why .root-cause", "backup@db-2", "orders", "host ")
    query = parse_qs(page.evaluate("location.search")[1:])
    navigate(page, f"lock?path=unrelated&why={query['why'][0]}")
    page.wait_for("#why", "is for another name, warehouse.")
    page.click(".brand")
    page.wait_for("#why", "etl@batch-1 has waited", "backup@db-2", "report@cron-1 has waited")


# The timeline.


@pytest.mark.deep
def test_the_timeline_shows_what_happened(page: Page, visit: Visit, enqueue: Enqueue, connect: Connect) -> None:
    first = connect("a").acquire("story")
    waiter = enqueue(connect("b"), "story")
    visit("lock?path=story")
    page.box(".track .bar.wait.open")
    first.release()
    connect("operator").break_lease(waiter.result(60).token, "stuck")
    connect("c").claim("story", "c", 1)  # nothing renews or releases it
    page.box(".track .marker.expired")
    labels = page.evaluate("[...document.querySelectorAll('.track [role=img]')].map((item) => item.ariaLabel)")
    assert sorted(re.sub(r"[\d.]+ m?s", "T", label) for label in labels) == [
        "The lease of b on story was broken",
        "The lease of c on story expired",
        "a held story for T",
        "b held story for T",
        "b waited T for story",
        "c held story for T",
    ]
    assert page.texts(".track .bar.hold") == ["a", "b", "c"]
    assert len(set(page.evaluate("[...document.querySelectorAll('.track .hold')].map((bar) => bar.offsetTop)"))) == 1


START_MS = 1_700_000_000_000
FIXED_RANGE = {"from": START_MS, "to": START_MS + 100_000}


def make_interval(kind: str, holder: str, mode: str, start_s: int, end_s: int, outcome: str) -> dict[str, Any]:
    times = {"start_ms": START_MS + 1_000 * start_s, "end_ms": START_MS + 1_000 * end_s}
    claim = {"claim": ord(holder), "token": ord(holder), "session": 1, "holder": holder, "mode": mode, "units": None}
    return {"kind": kind, "outcome": outcome, "why": "", **claim, **times}


def make_lane(name: str, *intervals: dict[str, Any]) -> dict[str, Any]:
    return {
        "namespace": "default",
        "path": name.split("/"),
        "omitted": 0,
        "omitted_until_ms": None,
        "intervals": intervals,
    }


KNOWN_HISTORY = {
    "now_ms": START_MS + 1_000_000,
    "history_start_ms": START_MS + 5_000,
    "notable_start_ms": START_MS + 2_000,
    "more_lanes": False,
    "lanes": [
        make_lane(
            "job",
            make_interval("hold", "a", "write", 10, 40, "expired"),
            make_interval("wait", "b", "write", 20, 40, "granted"),
            make_interval("hold", "b", "write", 40, 120, "released"),
        ),
        make_lane(
            "prices",
            make_interval("hold", "c", "read", 30, 60, "released"),
            make_interval("hold", "d", "read", 50, 70, "released"),
        ),
    ],
    "markers": [
        {"kind": "expired", "time_ms": START_MS + 40_000, "namespace": "default", "path": ["job"], "holder": "a"}
        | {"token": ord("a"), "why": "its TTL ran out"},
        {"kind": "leader_changed", "time_ms": START_MS + 80_000, "path": None, "token": None, "why": "", "node": 2},
    ],
}


@pytest.fixture
def known_history(page: Page, visit: Visit) -> Iterator[None]:
    """Show 100 seconds of a fixed history, so that a second is one percent of the width."""
    with stub_api(page, "timeline", KNOWN_HISTORY):
        visit(f"?{urlencode(FIXED_RANGE)}")
        page.box(".track .bar")
        page.wait_until("!/Loading…|connecting…/.test(document.body.innerText)")  # so that the layout is final
        yield


@pytest.mark.deep
@pytest.mark.usefixtures("known_history")
def test_bars_and_markers_are_drawn_at_their_times(page: Page) -> None:
    track = page.box(".track")

    def seconds(selector: str) -> tuple[int, ...]:
        box = page.box(selector)
        edges = [box["x"] + box["width"] / 2] if "marker" in selector else [box["left"], box["right"]]
        return tuple(round(100 * (x - track["x"]) / track["width"]) for x in edges)

    a, b, c, d = (f"[aria-label^='{holder} held']" for holder in "abcd")
    assert [seconds(bar) for bar in (a, b, c, d)] == [(10, 40), (40, 100), (30, 60), (50, 70)]
    assert seconds(".track .wait") == (20, 40)
    assert seconds(".track .marker.expired") == (40,)
    assert seconds(".track .marker.leader_changed") == (80,)
    assert (seconds(".forgotten"), seconds(".incomplete")) == ((0, 2), (2, 5))
    assert page.box(a)["y"] == page.box(b)["y"] < page.box(".track .wait")["y"]
    assert page.box(c)["bottom"] <= page.box(d)["top"], "concurrent readers are stacked"
    page.wait_for("#timeline", "The history is complete from", "long holds, long waits and losses go back to")
    wait = page.box(".track .wait")
    page.mouse("Moved", wait["left"] - 2, wait["bottom"] + 2)  # a near miss is enough
    page.wait_for(".tooltip", "b waited 20 s for job", "granted", "Behind", "a on job, 20 s")
    assert page.texts(".tooltip :is(.unexplained, a)") == []


@pytest.mark.deep
def test_a_past_wait_is_traced_through_the_waiter_ahead_of_it(page: Page, visit: Visit) -> None:
    etl, report = (
        make_interval("wait", "e", "write", 10, 50, "granted"),
        make_interval("wait", "r", "read", 20, 60, "granted"),
    )
    lanes = [
        make_lane("a-warehouse", etl, report, make_interval("hold", "e", "write", 50, 60, "released")),
        make_lane("orders", make_interval("hold", "b", "write", 5, 50, "broken"), etl),
        make_lane("unrelated", make_interval("hold", "u", "write", 5, 90, "released")),
    ]
    history = KNOWN_HISTORY | {"lanes": lanes, "markers": []}

    def select_the_report() -> None:
        page.focus(".timeline")
        page.press("ArrowRight")
        page.press("ArrowLeft")
        page.wait_for(".tooltip", "r waited 40 s")

    with (
        stub_api(page, "timeline", history),
        stub_api(page, "timeline?path", history | {"lanes": lanes[:1]}),
    ):
        visit(f"lock?path=a-warehouse&{urlencode(FIXED_RANGE)}")
        page.box(".track .bar")
        select_the_report()
        page.wait_for(".tooltip", "e on a-warehouse, 10 s", "30 s unexplained", "Show all names during this wait")
        page.press("Enter")
        wait_for_query(page, **{"from": START_MS + 16_000, "to": START_MS + 64_000, "lanes": 100}, namespace="default")
        page.wait_for(".timeline", "orders")
        select_the_report()
        assert page.texts(".tooltip dd div") == ["b on orders, 30 s", "e on a-warehouse, 10 s"]
        assert page.texts(".tooltip :is(.unexplained, a)") == []


@pytest.mark.deep
def test_a_selection_outlasts_the_discovery_of_the_default_namespace(page: Page, visit: Visit) -> None:
    hold_back = """{
        const original = fetch;
        const gate = new Promise((resolve) => (window.openGate = resolve));
        window.fetch = (url, options) =>
            url.startsWith("api/name?") ? gate.then(() => original(url, options)) : original(url, options);
    }"""
    with stub_api(page, "timeline", KNOWN_HISTORY), page.preload(hold_back):
        visit(f"lock?path=job&{urlencode(FIXED_RANGE)}")
        page.focus(".timeline")
        page.press("ArrowRight")
        page.wait_for(".tooltip", "b held job")
        page.evaluate("openGate()")
        page.wait_for(".page-header", "in namespace default")
        assert "b held job" in page.text(".tooltip")
        page.press("ArrowLeft")
        page.wait_for(".tooltip", "b waited 20 s for job")


@pytest.mark.deep
def test_a_page_without_a_path_shows_only_the_default_namespace(page: Page, visit: Visit) -> None:
    with stub_api(page, "timeline?namespace=default", KNOWN_HISTORY):
        visit(f"lock?{urlencode(FIXED_RANGE)}")
        page.wait_for(".timeline", "job", "prices")


@pytest.mark.deep
@pytest.mark.usefixtures("known_history")
def test_the_timeline_works_with_the_keyboard(page: Page) -> None:
    page.focus(".timeline")
    for key, expected in [
        ("ArrowRight", "b held job for 1 min 20 s"),
        ("ArrowLeft", "b waited 20 s for job"),
        ("ArrowDown", "c held prices for 30 s"),
        ("ArrowDown", "Node 2 became the leader"),
    ]:
        page.press(key)
        page.wait_for(".tooltip", expected)
    page.press("Escape")
    page.press("ArrowLeft", SHIFT)
    page.press("+")
    wait_for_query(page, **{"from": START_MS, "to": START_MS + 50_000})
    page.press("End")
    wait_for_query(page, window=50)


@pytest.mark.deep
@pytest.mark.usefixtures("known_history")
def test_the_timeline_pans_and_zooms_with_the_mouse(page: Page) -> None:
    track = page.box(".track")
    middle, y = track["x"] + track["width"] / 2, track["y"] + 2

    def displayed_seconds() -> list[int]:
        query = parse_qs(page.evaluate("location.search")[1:])
        return [round((int(query[name][0]) - START_MS) / 1_000) for name in ("from", "to")]

    page.mouse("Pressed", middle, y, button="left")
    page.mouse("Moved", middle - track["width"] / 10, y, button="left", buttons=1)
    page.mouse("Released", middle - track["width"] / 10, y, button="left")
    until(lambda: displayed_seconds() == [10, 110], "the range has moved")
    page.mouse("Wheel", middle, y, deltaX=0, deltaY=-200, modifiers=CONTROL)
    until(lambda: displayed_seconds() == [35, 85], "the range has halved around the pointer")


@pytest.mark.deep
def test_only_uneventful_siblings_are_folded_and_they_still_explain_a_wait(page: Page, visit: Visit) -> None:
    def quiet(name: str) -> dict[str, Any]:
        return make_lane(name, make_interval("hold", "q", "write", 10, 20, "released"))

    lanes = [
        make_lane("orders", make_interval("wait", "w", "write", 10, 20, "granted")),
        *map(quiet, ["orders/1", "orders/2/items", "orders/3", "users/1", "users/2"]),
        make_lane("orders/4", make_interval("wait", "b", "write", 50, 60, "timed_out")),
        make_lane("orders/5", make_interval("hold", "a", "write", 30, 40, "expired")),
    ]
    death = KNOWN_HISTORY["markers"][0] | {"path": ["orders", "5"], "cause": "holder_died"}
    rest = ["/orders/4", "/orders/5", "/users/1", "/users/2"]

    def wait_for_lanes(*expected: str) -> None:
        until(lambda: set(page.texts(".lane-label > a")) == {*expected, *rest}, f"the lanes include {expected}")

    with stub_api(page, "timeline", KNOWN_HISTORY | {"lanes": lanes, "markers": [death]}):
        visit(f"?{urlencode(FIXED_RANGE)}")
        page.wait_for(".fold", "/orders/…", "3 names")
        page.wait_for("#timeline .legend", "holds of folded names")
        wait_for_lanes("orders", "/orders/…")
        page.focus(".timeline")
        page.press("ArrowRight")
        page.wait_for(".tooltip", "w waited 10 s for orders", "Behind", "q on /orders/1")
        page.click(".fold-toggle[aria-expanded=false]")
        wait_for_lanes("orders", "/orders/…", "/orders/1", "/orders/2/items", "/orders/3")
        page.click(".fold-toggle[aria-expanded=true]")
        wait_for_lanes("orders", "/orders/…")
        assert "expired" not in page.wait_for("#losses", "/orders/5", "a · holder died")
        label = page.evaluate("document.querySelector('.track .marker.holder_died').ariaLabel")
        assert label == "The lease of a on /orders/5 ended when its holder died"


@pytest.mark.deep
def test_the_overview_of_a_namespace_counts_all_its_entities_and_nothing_else(
    page: Page, visit: Visit, enqueue: Enqueue, connect: Connect
) -> None:
    connect("outsider").acquire("elsewhere")
    enqueue(connect("intruder"), "elsewhere")
    client = connect("clerk", "shop")
    client.acquire("ledger")
    for number in range(40):
        client.acquire(lessor.write(MARKUP, str(number))).release()
    visit(width=400)
    page.wait_for("#why", "intruder")
    page.box("select option[value=shop]")
    page.select("[name=namespace]", "shop")
    wait_for_query(page, namespace="shop")
    page.wait_for(".fold", f"shop: /{MARKUP}/…", "40 grants")
    page.wait_for("#timeline .legend", "taller: more grants")
    page.wait_for(".timeline", "ledger")
    page.wait_for("#oldest", "ledger")
    page.wait_for("#why", "Nobody is waiting.")
    assert page.texts("#totals b")[:2] == ["1", "0"]
    assert "elsewhere" not in page.text("main")
    assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")
    page.click("#oldest header a")
    wait_for_query(page, namespace="shop", state="held", sort="age")


@pytest.mark.deep
def test_the_panels_of_the_overview_change_together(page: Page, visit: Visit) -> None:
    # The page's timers stand still while the timeline's response is held back, so no stall can end the round early.
    hold_back = """{
        const [original, originalTimeout] = [fetch, setTimeout];
        window.setTimeout = (run, ms) => originalTimeout(() => (window.release ? setTimeout(run, ms) : run()), ms);
        window.fetch = async (url, options) => {
            const isHeld = window.isArmed && url.startsWith("api/timeline");
            if (isHeld) await new Promise((resolve) => (window.release = resolve));
            if (!window.isArmed || !url.startsWith("api/overview")) return original(url, options);
            const json = async () => (window.isSent = true) && { held: 4162, waiting: 0, oldest: [], queues: [] };
            return { ok: true, headers: new Headers(), json };
        };
    }"""
    with page.preload(hold_back):
        visit()
        page.wait_for("#totals", "held")
        page.box(".timeline")
        page.evaluate("new Promise((resolve) => setTimeout(resolve, 300)).then(() => (window.isArmed = true))")
        page.wait_until("Boolean(window.release && window.isSent)")
        page.evaluate("new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))")
        assert "4,162" not in page.text("#totals")
        page.evaluate("release()")
        page.wait_for("#totals", "4,162")


@pytest.mark.deep
def test_a_lease_that_has_outlasted_an_outage_has_one_age(page: Page, visit: Visit, connect: Connect) -> None:
    """The lease clock stands still in an outage, so the timeline has the lease begin earlier than its `held_for`."""
    client = connect("veteran")
    client.acquire("aged")
    hold = make_interval("hold", "v", "write", 220, 0, "") | {"claim": client.describe("aged")[0].claim, "end_ms": None}
    with stub_api(page, "timeline", KNOWN_HISTORY | {"lanes": [make_lane("aged", hold)], "markers": []}):
        visit("lock?path=aged")
        page.box(".track [aria-label='v has held aged for 13 min']")
        page.wait_for("#availability", "for 13 min")
        page.wait_for("#holders", "13 min")
        for href, card in [("./", "#oldest"), ("leases?search=aged", "#list")]:
            navigate(page, href)
            page.wait_for(card, "aged", "13 min")


@pytest.mark.deep
def test_a_partial_bucket_has_its_share_in_the_average(page: Page, visit: Visit) -> None:
    times = {"start_ms": START_MS, "history_start_ms": START_MS + 1_400_000, "step": 720}
    times |= dict.fromkeys(("end_ms", "now_ms"), START_MS + 2_160_000)
    series = {key: [None] * 3 for key in ("wait_mean", "wait_max", "losses")}
    series |= {"time_ms": [START_MS + 720_000 * index for index in range(3)], "grants_per_second": [None, 40, 5]}
    with stub_api(page, "activity", times | series):  # 5,200 grants in 760 seconds
        visit()
        page.wait_for("#grants", "6.84 on average")


# Lists.


@pytest.mark.deep
def test_leases_are_paged_sorted_and_filtered_by_the_url(
    page: Page, visit: Visit, connect: Connect, web: WebClient
) -> None:
    client = connect("bulk", "paged")
    names = [f"paged: item-{index:02}" for index in range(53)]
    for index in range(53):
        client.acquire((lessor.write if index else lessor.read)(f"item-{index:02}"))
    cursor = json.loads(web.request("GET", "/api/leases?namespace=paged&limit=52")[2])["next"]
    visit(f"leases?namespace=paged&cursor={cursor}")
    wait_for_column(page, names[52:])
    first, previous, following = (f".pager a[href]:nth-child({position})" for position in (1, 2, 3))
    for link, start in [(previous, 2), (previous, 0), (following, 50), (first, 0)]:
        page.click(link)
        wait_for_column(page, names[start : start + 50])
    navigate(page, "leases?namespace=paged&sort=name")
    page.click("th[aria-sort=ascending] a")
    wait_for_column(page, names[:2:-1])
    page.select("[name=mode]", "read")
    wait_for_column(page, names[:1])
    wait_for_query(page, namespace="paged", sort="-name", mode="read")
    page.type("#list [name=holder]", "nobody")
    page.wait_for("#list", "No leases match these filters.")
    page.evaluate("history.back()")
    wait_for_column(page, names[:2:-1])


@pytest.mark.deep
def test_the_page_of_a_name_defaults_to_the_servers_namespace(page: Page, service: str, connect: Connect) -> None:
    connect("ann", "shop").acquire("till")
    with run_app(f"{service.replace('tcp:', 'lessor:')}/shop") as web:
        page.open(f"http://{web.address}/lock?path=till", 1_400)
        page.wait_for("#holders", "ann")
        page.wait_for(".page-header", "in namespace shop")
        page.open("about:blank")


@pytest.mark.deep
def test_sessions_semaphores_namespaces_and_the_cluster_have_pages(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("encoder", "media")
    client.create_namespace("media", ttl_max=90)
    client.create_semaphore("gpus", 8)
    client.acquire(lessor.units("gpus", 6))
    visit("sessions?search=encoder")
    page.click("#list td a")
    page.wait_for("#session", "encoder", "Host", "media")
    page.wait_for("#list", "gpus", "6 units", "held")
    page.click("nav a[href=semaphores]")
    page.wait_for("#list", "gpus", "6 of 8")
    assert page.box(".gauge span")["width"] == pytest.approx(page.box(".gauge")["width"] * 6 / 8)
    page.click("nav a[href=namespaces]")
    page.wait_for("#list", "media", "maximum TTL 1 min 30 s")
    page.click("nav a[href=cluster]")
    page.wait_for("#nodes", "Node 1", "leader")
    page.wait_for("#doctor tbody", "good")
    visit("session?id=999999")
    page.wait_for("#session", "This session has ended")


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["leases", "semaphores"])
def test_a_colon_in_a_search_is_part_of_the_name(page: Page, visit: Visit, connect: Connect, kind: str) -> None:
    client = connect("clerk")
    for name in ("invoice: 17", "order: 17", "invoice: 18"):
        client.acquire(lessor.units(name, limit=2))
    visit(f"{kind}?search=invoice:+17")
    wait_for_column(page, ["invoice: 17"])
    other = connect("clerk", "order")
    for name in ("17th", "19th"):
        other.acquire(lessor.units(name, limit=2))
    visit(f"{kind}?search=order:+19")
    wait_for_column(page, ["order: 19th"])
    navigate(page, f"{kind}?search=order:+17")  # although there is such a namespace
    wait_for_column(page, ["order: 17"])


@pytest.mark.deep
def test_links_keep_the_namespace(page: Page, visit: Visit, service: str, connect: Connect) -> None:
    client = connect("cashier", "store")
    client.acquire("drawer").release()
    client.acquire("safe")

    def follow_history_link() -> None:
        page.click("#history-link a")
        page.wait_for("#history", "granted", "cashier")

    visit("?namespace=store")
    page.click("nav a[href='work?namespace=store']")
    page.type("#search input", "drawer")
    page.press("Enter")
    follow_history_link()
    navigate(page, "leases?search=safe")
    wait_for_column(page, ["store: safe"])
    follow_history_link()
    with run_app(f"{service.replace('tcp:', 'lessor:')}/store") as web:
        page.open(f"http://{web.address}/leases?search=drawer")
        follow_history_link()
        page.open("about:blank")


# All pages.


@pytest.mark.deep
def test_spaces_that_a_browser_would_drop_are_escaped(
    page: Page, visit: Visit, enqueue: Enqueue, connect: Connect
) -> None:
    client, name, holder = connect("a  b", "gaps"), r"two\x20\x20spaces", r"a\x20\x20b"
    for each in ("two  spaces", "two spaces", " two spaces "):
        client.acquire(each)
    enqueue(connect("next", "gaps"), "two  spaces")
    visit("leases?namespace=gaps&state=held")
    wait_for_column(page, [f"gaps: {name}", "gaps: two spaces", r"gaps: \x20two spaces\x20"])
    page.click("#list a[href^=lock]")
    page.wait_for("#why li", holder, name)
    for card in ("#availability", "#holders", "#history", "#timeline"):
        page.wait_for(card, holder)
    page.click("#holders button")
    page.wait_for("dialog", name, holder)


@pytest.mark.deep
def test_invisible_characters_in_a_name_are_escaped(page: Page, visit: Visit, connect: Connect) -> None:
    connect("uploader").acquire(UNICODE_NAME)
    visit(f"leases?{urlencode({'search': UNICODE_NAME})}")
    page.wait_for("#list", ESCAPED_NAME)
    page.click("#list a[href^=lock]")
    page.wait_for("#holders", "uploader")
    assert (page.text("#name"), page.evaluate("document.title")) == (ESCAPED_NAME, f"{ESCAPED_NAME} – lessor")


@pytest.mark.deep
def test_untrusted_text_stays_text_and_fits_in_a_narrow_window(page: Page, visit: Visit, connect: Connect) -> None:
    holder = "<b>bold</b>" + "w" * 100
    connect(holder).acquire(lessor.units(MARKUP, limit=2), data=MARKUP.encode())

    def check(selector: str, *texts: str) -> None:
        page.wait_for(selector, *texts)
        assert page.evaluate("document.querySelectorAll('main :is(script, img)').length") == 0
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")

    visit("?lanes=100", width=400)
    check("#oldest", MARKUP, holder)
    check(".timeline", MARKUP)
    page.type("#search input", "ONERROR")
    page.evaluate("document.querySelector('#search').requestSubmit()")
    check("#list", MARKUP, holder, "1 lease")
    page.click("#list a[href^=session]")
    check("#session", holder)
    for section, text in (("sessions", holder), ("semaphores", MARKUP)):
        page.click(f"nav a[href={section}]")
        check("#list", text)
    page.click("#list a[href*=script]")
    check("#holders", holder)
    assert (page.text("#name"), page.evaluate("document.title")) == (MARKUP, f"{MARKUP} – lessor")
    page.focus(".timeline")
    page.press("ArrowRight")
    check(".tooltip", holder, MARKUP)


@pytest.mark.deep
def test_updates_preserve_focus_typed_text_and_selection(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("typist")
    client.acquire("live-2")
    visit("leases?sort=name")
    page.type("#list [name=search]", "live-")
    wait_for_column(page, ["live-2"])
    page.focus("#list td a")
    page.evaluate("getSelection().selectAllChildren(document.activeElement)")
    client.acquire("live-1")
    wait_for_column(page, ["live-1", "live-2"])
    assert page.evaluate("[document.activeElement.innerText, String(getSelection())]") == ["live-2", "live-2"]
    assert page.evaluate("document.querySelector('#list [name=search]').value") == "live-"


@pytest.mark.deep
def test_a_hidden_tab_sends_no_requests(page: Page, visit: Visit) -> None:
    hide = """
        window.hidden = true;
        window.requests = 0;
        Object.defineProperty(document, "hidden", { get: () => window.hidden });
        const original = fetch;
        window.fetch = (...args) => (requests++, original(...args));
    """
    with page.preload(hide):
        visit()
        page.wait_for("#timeline", "Loading…")
        assert page.evaluate("requests") == 0
        page.evaluate("hidden = false; document.dispatchEvent(new Event('visibilitychange'))")
        page.wait_for("#status", "leader: node 1")


@pytest.mark.deep
def test_polling_uses_the_servers_cache(page: Page, visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the cache, every open dashboard would make the nodes scan their leases again."""
    keys: list[str] = []
    get = TtlCache.get
    monkeypatch.setattr(TtlCache, "get", lambda cache, key, fetch: keys.append(key) or get(cache, key, fetch))
    visit("leases?search=absent")
    page.wait_for("#list", "No leases")
    assert any(key.startswith("/api/leases") for key in keys)


@pytest.mark.deep
def test_a_names_page_fetches_only_its_latest_events_and_then_follows_it(
    page: Page, visit: Visit, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(latest_events, "WINDOWS_MAX", 1)  # so that the quiet name takes several pages
    client = connect("regular")
    client.acquire("quiet-name", holder="early").release()
    for _ in range(150):
        client.acquire("busy-name").release()
    count_streamed = """{
        const listen = EventSource.prototype.addEventListener;
        window.streamed = 0;
        EventSource.prototype.addEventListener = function (type, callback) {
            listen.call(this, type, (message) => { window.streamed += type === "event"; callback(message); });
        };
    }"""
    with page.preload(count_streamed):
        visit("lock?path=busy-name")
        page.wait_for("#history", "released", "regular")
        client.acquire("busy-name", holder="latecomer")
        page.wait_for("#history", "granted", "latecomer", "released", "regular")
        assert (page.evaluate("streamed"), len(page.texts("#history tbody tr"))) == (1, 200)
        page.click("#older")
        page.wait_until("document.querySelectorAll('#history tbody tr').length > 200")
        assert page.texts("#history td:nth-child(2)") == ["granted", *["released", "granted"] * 150]
        page.wait_until("!document.querySelector('#older')")
    navigate(page, "lock?path=quiet-name")
    page.wait_for("#history", "released", "early", "granted", "early")


@pytest.mark.deep
def test_leaving_a_name_closes_its_event_stream(page: Page, visit: Visit, connect: Connect) -> None:
    """A browser allows six connections per host, so leaked streams would block the seventh page."""
    client = connect("visitor")
    for index in range(7):
        client.acquire(f"stream-{index}")
    visit("leases?search=stream-")
    for index in range(7):
        page.click(f"#list a[href$=stream-{index}]")
        page.wait_for("#history", "granted", "visitor")
        page.evaluate("history.back()")


@pytest.mark.deep
def test_an_outage_is_announced_and_old_data_is_marked(page: Page, service: str, connect: Connect) -> None:
    connect("survivor").acquire("kept")
    with run_app(service, path_prefix="/locks") as web:
        page.open(f"http://{web.address}/locks/")
        page.click("nav a[href=leases]")
        page.wait_for("#list", "kept")
        assert page.evaluate("location.pathname") == "/locks/leases"
    page.wait_for("#outage", "cannot reach lessor web", "last updated at")
    page.wait_for("#list", "Not updated since", "kept")


@pytest.mark.deep
def test_a_crashed_client_is_shown_as_unresponsive(page: Page) -> None:
    with running_node() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        crash_while_holding_and_waiting(client, node.endpoints, session_timeout=600)
        page.open(f"http://{web.address}/lock?path=crashed&why={client.leases()[-1].claim}")
        page.wait_for(".chain", "any 2 of 2 names", "its client is unresponsive", "unresponsive for")
        page.wait_for("main", "passed over")
        page.open("about:blank")


@pytest.mark.deep
def test_a_cluster_with_a_node_down_is_not_called_healthy(page: Page, visit: Visit) -> None:
    down = dict.fromkeys(("node", "sessions", "held", "waiting", "revision")) | {"member": 2, "error": "no response"}
    nodes = {"healthy": True, "leader": 1, "nodes": [down], "conditions": []}
    with stub_api(page, "nodes", nodes), stub_api(page, "doctor", {"error": "skipped"}, 504):
        visit("cluster")
        page.wait_for("#status", "1 node down")
        page.wait_for("#nodes", "Node 2", "down")


@pytest.mark.deep
def test_the_cluster_page_shows_role_lag_uptime_and_free_disk(page: Page, visit: Visit) -> None:
    with stub_api(page, "doctor", {"error": "skipped"}, 504):
        visit("cluster")
        page.wait_for("#nodes", "Node 1", "leader", "0 slots", "iB")
        assert re.fullmatch(r"\d.* (ms|s|min)", page.text("#nodes [data-title=Uptime]"))


@pytest.mark.deep
def test_conditions_do_not_move_the_page_and_charts_have_axes(page: Page, visit: Visit) -> None:
    visit()
    page.wait_for("#waits .chart-legend", "longest", "mean")
    assert len(page.texts("#grants .x-axis time")) == 2
    assert page.texts("#grants .y-axis span")[-1] == "0"
    top = page.box("#totals")["y"]
    condition = {"level": "fault", "cause": "it is empty", "remedy": "run `lessor init` once"}
    with stub_api(page, "nodes", {"healthy": True, "leader": 1, "nodes": [], "conditions": [condition]}):
        visit()
        page.wait_for("#conditions", "it is empty")
        assert page.box("#totals")["y"] == top
        page.click("#conditions summary")
        assert "`" not in page.wait_for("#conditions", "run lessor init once")
        assert page.texts("#conditions code") == ["lessor init"]


@pytest.mark.deep
@pytest.mark.parametrize("width", [400, 1_300])
def test_the_overview_names_the_leader_and_its_conditions_cover_nothing(page: Page, visit: Visit, width: int) -> None:
    condition = {"level": "warning", "cause": "the disk is slow " * 20, "remedy": "replace it"}
    with stub_api(page, "nodes", {"healthy": True, "leader": 3, "nodes": [], "conditions": [condition] * 3}):
        visit(width=width)
        page.wait_for("#totals", "Leader: node 3")
        assert page.box("#conditions")["height"] < 50
        page.click("#conditions summary")
        assert page.box("#conditions")["bottom"] <= page.box("#totals")["top"]
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")


@pytest.mark.deep
def test_a_cluster_without_a_leader_is_announced(page: Page, visit: Visit) -> None:
    nodes = {"healthy": False, "leader": None, "nodes": [{"error": None}], "conditions": []}
    with stub_api(page, "nodes", nodes), stub_api(page, "timeline", {"error": "no response"}, 504):
        visit()
        page.wait_for("#outage", "The cluster is unavailable: no leader is known.")
        page.wait_for("#timeline", "Offline", "Not available: no response")
        page.wait_for("#totals", "Not updated since")  # although its own request has not failed


@pytest.mark.deep
def test_a_missing_right_is_announced_unless_only_a_hint_needs_it(page: Page, visit: Visit) -> None:
    refusal = {"error": "the key of this client may not see it; run `lessor keys allow`"}
    with stub_api(page, "namespaces", refusal, 403), stub_api(page, "overview?namespace=theirs", refusal, 403):
        visit("?namespace=theirs")
        page.wait_for("#outage", "lacks a right", "run lessor keys allow")
        page.wait_for("#oldest", "Not available")
        assert "healthy" not in page.text("#status")
        navigate(page, "./")
        page.wait_until("!document.querySelector('#outage')")


@pytest.mark.default_timeouts
@pytest.mark.deep
def test_a_revoked_key_and_a_lost_cluster_are_announced(
    page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with keyed(tmp_path, 1) as cluster:
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("bob")))
        with run_app(cluster.connect_to) as web:
            page.open(f"http://{web.address}/")
            page.wait_for("#totals", "held")
            (cluster.keys / "bob.pub").unlink()
            page.wait_for("#outage", "The cluster refuses lessor web", "rejected the key of 'bob'")
            page.wait_for("#status", "key refused")
            page.box("#totals :is(.stale-note, .error)")
            navigate(page, "lock?path=x")
            assert "No events" not in page.wait_for("#history", "Not receiving events")
            page.open(f"http://{web.address}/cluster")
            cluster.stop()
            page.wait_for("#outage", "No node is responding")
            page.wait_for("#status", "cluster unreachable")
            page.open("about:blank")


@pytest.mark.deep
def test_the_chosen_theme_is_remembered(page: Page, visit: Visit) -> None:
    background = "getComputedStyle(document.body).backgroundColor"
    visit("namespaces")
    page.wait_for("#status", "leader")
    original = page.evaluate(background)
    page.click("#theme")
    chosen = page.evaluate(background)
    assert chosen != original
    visit("semaphores")
    page.wait_for("main h1", "Semaphores")
    assert page.evaluate(background) == chosen


@pytest.mark.deep
def test_marks_are_counted_listed_and_cleared(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("anna", "marked")
    client.once("event", keep="1h")(lambda: None)()
    with client.rate_limit("api", 5, per="1h"):
        visit("?namespace=marked")
    page.wait_for("#totals", "marked")
    page.click("#totals a[href*='marks=']")
    page.wait_for("#marks", "event", "api")
    page.click("#marks tbody a")
    page.wait_for("#availability", "Marked by anna")
    page.wait_for("#holders", "No holders.")
    page.click("#availability .break")
    page.type("dialog input", "again")
    page.click("dialog .danger")
    page.wait_for("#availability", "The lock is free.")
    navigate(page, "lock?namespace=marked&path=api")
    page.wait_for("#availability", "Rate limit: 1 unit used")
    with client.rate_limit("api", 5, every="month", cost=3):
        page.wait_for("#availability", "Quota: 3 units used in the period")


@pytest.mark.deep
def test_only_a_key_that_may_break_is_offered_to(page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with keyed(tmp_path, 1) as cluster, lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
        cluster.wait_for_upgrade()
        key = cluster.make_unknown_key("viewer")
        operator.allow_key("viewer", key.with_suffix(".pub").read_text().split()[0], right="see", namespace="default")
        monkeypatch.setenv("LESSOR_KEY", str(key))
        for user in ("42", "43"):
            operator.acquire(("users", user), holder=f"worker-{user}", ttl="1h")
        operator.once("done", keep="1h")(lambda: None)()
        with run_app(cluster.connect_to) as web:
            until(lambda: web.request("GET", "/api/leases")[0] == 200, "the node accepts the key")
            refusals = cluster.counted("requests_not_allowed")

            def count_offers(name: str, card: str, *texts: str) -> int:
                page.open(f"http://{web.address}/lock?path={name}")
                page.wait_for(card, *texts)  # the buttons come from the same response
                return len(page.texts(".break"))

            assert count_offers("users", "#holders", "worker-42", "worker-43") == 0
            assert count_offers("done", "#availability", "Marked by") == 0
            for path in (("users", "42"), "done"):
                operator.allow_key("viewer", right="manage", namespace="default", under=path)
            assert count_offers("users", "#holders", "worker-42", "worker-43") == 1
            assert "worker-42" in page.texts("#holders tr:has(.break)")[0]
            assert count_offers("done", "#availability", "Marked by") == 1
            page.open("about:blank")
            assert cluster.counted("requests_not_allowed") == refusals
            assert "breakable" not in json.loads(web.request("GET", "/api/name?name=users&limit=9")[2])
