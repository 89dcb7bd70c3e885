"""The timeline."""

import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, urlencode

import pytest

from ...support.waiting import until
from ..browser import CONTROL, SHIFT, Page, stub_api
from .conftest import START_MS, Connect, Enqueue, Visit, wait_for_query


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
