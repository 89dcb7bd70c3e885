"""The overview."""

import pytest

import lessor

from ..browser import Page, stub_api
from .conftest import MARKUP, START_MS, Connect, Enqueue, Visit, wait_for_query


@pytest.mark.slow
def test_a_condition_is_shown_with_its_remedy(page: Page, visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.diagnostics.capacity.DISK_FULL_BYTES", 1 << 62)
    visit()
    page.click("#conditions summary")
    page.wait_for("#conditions", "fault", "the disk of node 1 has", "free some space")
    page.wait_for("#status", "1 fault", "leader: node 1")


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
    page.wait_for(".fold", "shop: /<script>", "#/…", "40 grants")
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
def test_a_partial_bucket_has_its_share_in_the_average(page: Page, visit: Visit) -> None:
    times = {"start_ms": START_MS, "history_start_ms": START_MS + 1_400_000, "step": 720}
    times |= dict.fromkeys(("end_ms", "now_ms"), START_MS + 2_160_000)
    series = {key: [None] * 3 for key in ("wait_mean", "wait_max", "losses")}
    series |= {"time_ms": [START_MS + 720_000 * index for index in range(3)], "grants_per_second": [None, 40, 5]}
    with stub_api(page, "activity", times | series):  # 5,200 grants in 760 seconds
        visit()
        page.wait_for("#grants", "6.84 on average, peak 6.84")


@pytest.mark.deep
def test_conditions_do_not_move_the_page_and_charts_have_axes(page: Page, visit: Visit) -> None:
    visit()
    page.wait_for("#waits .chart-legend", "longest", "mean")
    assert len(page.texts("#grants .x-axis time")) == 2
    assert page.texts("#grants .y-axis span")[-1] == "0"
    top = page.box("#totals")["y"]
    condition = {"level": "fault", "cause": "it is empty", "remedy": "run `lessor init` once"}
    with stub_api(page, "nodes", {"healthy": True, "leader": 1, "nodes": [], "others": [], "conditions": [condition]}):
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
    with stub_api(
        page, "nodes", {"healthy": True, "leader": 3, "nodes": [], "others": [], "conditions": [condition] * 3}
    ):
        visit(width=width)
        page.wait_for("#totals", "Leader: node 3")
        assert page.box("#conditions")["height"] < 50
        page.click("#conditions summary")
        assert page.box("#conditions")["bottom"] <= page.box("#totals")["top"]
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")


@pytest.mark.deep
def test_a_phone_with_large_text_shows_the_period_and_whole_words(page: Page, visit: Visit) -> None:
    visit(width=320)
    page.wait_for("#status", "cluster")
    page.wait_until("/last 5 min|since/.test(document.querySelector('#grants header').innerText)")
    page.evaluate("document.body.style.fontSize = '24px'")
    edges = "[...document.querySelectorAll('#masthead a')].map((link) => link.getBoundingClientRect().right)"
    assert max(page.evaluate(edges)) <= 320
    assert page.evaluate("[...document.querySelectorAll('#masthead a')].every((a) => a.scrollWidth <= a.clientWidth)")
