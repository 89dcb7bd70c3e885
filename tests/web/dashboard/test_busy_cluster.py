"""No page answers from a sample. Each test runs beside 5,000 locks in three namespaces, on three nodes."""

import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import lessor
from lessor.testing import Cluster
from lessor.web.work import monitor

from ...support.waiting import until
from ..browser import Page, navigate
from ..conftest import WebClient, run_app
from .conftest import Connect, Visit

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, processes=True) as cluster, ThreadPoolExecutor(16) as executor:
        clients = [cluster.client(namespace, holder="crowd") for namespace in ("default", "staging", "shop")]
        list(executor.map(lambda number: clients[number % 3].claim(f"held-{number}", "crowd", 3_600), range(5_000)))
        yield cluster


@pytest.fixture(scope="module")
def service(cluster: Cluster) -> str:
    return cluster.endpoints


@pytest.fixture(autouse=True)
def _restore_nodes(cluster: Cluster) -> Iterator[None]:
    yield
    for node in {1, 2, 3} - set(cluster.running):
        cluster.restart(node)
    cluster.wait_for_leader()


def ask_cli(service: str, *arguments: str) -> str:
    command = [sys.executable, "-m", "lessor", *arguments, "--endpoints", service]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("count", [20, 5_000])
def test_every_shard_without_an_owner_is_named(
    page: Page, visit: Visit, connect: Connect, service: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(monitor, "PAUSE_MAX_S", 1)
    name, shards = f"feeds-{count}", {f"customer-feed-{number:04}" for number in range(count)}
    running: set[str] = set()

    def handle(shard: Any) -> None:
        running.add(shard.name)
        shard.sleep(600)

    with ThreadPoolExecutor() as executor:
        done = threading.Event()
        executor.submit(connect("replica").spread, name, shards, handle, capacity=8, settle=0, ttl=600, until=done)
        try:
            until(lambda: len(running) == 8, "the replica is full")
            unowned = sorted(shards - running)
            visit(f"lock?path={name}")
            until(lambda: page.texts("#unowned a") == unowned, "the others are named")
            assert re.findall(r"customer-feed-\d+", ask_cli(service, "show", name)) == unowned
            assert "`" not in page.wait_for("#work-spread", "raise their capacity")
            page.wait_for("#history", min(running), "granted", "replica")
            page.click("#unowned a:last-of-type")
            assert "spelling" not in page.wait_for("#availability", "This shard has no owner.", "add replicas")
            navigate(page, f"lock?path={name}&path=shards&path=typo")
            page.wait_for("#availability", "Check its spelling")
            navigate(page, "lock?namespace=default")
            page.wait_for("main", f"8 of {count} shards owned")
            assert "Shard" not in page.wait_for("#history", "crowd"), "the namespace's events are not the spread's"
        finally:
            done.set()


def test_a_past_lease_is_found_in_its_namespace(page: Page, visit: Visit, connect: Connect) -> None:
    connect("deployer", "staging").acquire("migrate").release()
    crowd = connect("crowd", "shop")
    for number in [*range(120)] * 2:  # these lanes all rank higher
        crowd.acquire(("migrate", number)).release()
    visit("leases?search=migrate")
    page.wait_for("#history-link", "staging: migrate")
    page.click("#history-link a")
    page.wait_for("#history", "released", "deployer", "granted", "deployer")
    navigate(page, "lock?path=migrate")
    page.wait_for("#similar", "staging: migrate")
    page.type("#elsewhere input", "staging")
    page.press("Enter")
    page.wait_for("#history", "released", "deployer")


def test_the_namespace_of_a_finished_job_is_listed(page: Page, visit: Visit, service: str) -> None:
    with lessor.connect(service, "eu", holder="cron") as client:
        client.acquire("nightly").release()
    visit("leases")
    page.box("select option[value=eu]")
    page.click("nav a[href=namespaces]")
    page.click("#list a[href^='./?namespace=eu']")
    page.click(".lane-label a[href*=nightly]")
    page.wait_for("#history", "released", "cron")


def test_a_lease_that_has_outlasted_an_outage_has_one_age(
    page: Page, visit: Visit, connect: Connect, cluster: Cluster, service: str
) -> None:
    """Each page's age must lie between two that the CLI reports."""
    connect("veteran").claim("aged", "veteran", 3_600)
    for node in (1, 2, 3):
        cluster.kill(node)
    threading.Event().wait(10)  # the outage, in which the lease clock stands still
    for node in (1, 2, 3):
        cluster.restart(node)
    cluster.wait_for_leader()

    def ask_age() -> float:
        return float(re.findall(r'"held_for": ?([\d.]+)', ask_cli(service, "show", "aged", "--json"))[0])

    for view, cell in [("leases?search=aged", "[data-title=Age]"), ("lock?path=aged", "[data-title='Held for']")]:
        before = ask_age()
        visit(view)
        page.box(cell)
        if "lock" in view:
            page.box(".track [aria-label='veteran holds aged']")
        parts = re.findall(r"([\d.]+) (ms|s|min)", page.text(cell))
        age = sum(float(number) * {"ms": 0.001, "s": 1, "min": 60}[unit] for number, unit in parts)
        assert before - 1 <= age <= ask_age() + 1


@pytest.mark.parametrize("asks_leader", [True, False])
def test_one_endpoint_counts_all_nodes(page: Page, cluster: Cluster, *, asks_leader: bool) -> None:
    leader = cluster.wait_for_leader()
    follower, victim = {1, 2, 3} - {leader}
    with run_app(cluster.endpoint_of(leader if asks_leader else follower)) as web:
        page.open(f"http://{web.address}/")
        page.wait_for("#totals", "held", "3/3", "nodes up")
        cluster.kill(victim)
        page.wait_for("#totals", "2/3", "nodes up")
        page.click("#totals a[href=cluster]")
        page.wait_for(f"#nodes tbody tr:nth-child({victim})", f"Node {victim}", "down")
        page.open("about:blank")


def test_the_doctor_shows_its_age_and_recovers_with_the_cluster(
    page: Page, visit: Visit, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lessor.web.api.service.DOCTOR_TTL_S", 3)
    visit("cluster")
    page.wait_for("#doctor header", "0 faults", "checked", "ago")
    paused = sorted({1, 2, 3} - {cluster.wait_for_leader()})
    for node in paused:
        cluster.pause(node)
    try:
        page.wait_for("#outage", "The cluster is unavailable")
        page.wait_until("/^[1-9].*checked/.test(document.querySelector('#doctor header div').innerText)")
    finally:
        for node in paused:
            cluster.resume(node)
    page.wait_for("#status", "cluster healthy")
    page.wait_for("#doctor header", "0 faults", "checked", "ago")


def test_reused_findings_have_their_age(web: WebClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.web.api.service.DOCTOR_TTL_S", 5)
    until(lambda: int(web.request("GET", "/api/doctor")[1]["Age"]) > 0, "the findings are reused")


@pytest.mark.parametrize(
    "gesture", ["querySelector('#older').click()", "querySelector('#history .scrolls').scrollBy(0, 99)"]
)
def test_events_stay_while_they_are_read(page: Page, visit: Visit, connect: Connect, gesture: str) -> None:
    client, name = connect("regular"), f"busy-{len(gesture)}"

    def use_lock(times: int) -> list[str]:
        tokens: list[str] = []
        for _ in range(times):
            with client.lock(name) as lease:
                tokens += [str(lease.token)] * 2  # granted and released
        return tokens[::-1]

    def list_tokens() -> list[str]:
        return [text.replace(",", "") for text in page.texts("#history td:last-child")]

    earlier = use_lock(150)
    visit(f"lock?path={name}")
    page.box("#older")
    page.evaluate(f"document.{gesture}")
    page.evaluate("new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))")
    rows = earlier if "older" in gesture else earlier[:200]
    until(lambda: list_tokens() == rows, "the rows are shown")
    later = use_lock(120)
    page.wait_for("#newer", "Show 240 newer events")
    assert list_tokens() == rows
    page.click("#newer")
    until(lambda: list_tokens() == later[:200], "the latest are shown")
    page.click("#older")
    until(lambda: list_tokens() == [*later, *earlier][:400], "none is missing or repeated")


@pytest.mark.parametrize("skew_ms", [0, -3_600_000])
def test_a_burst_has_one_peak(
    page: Page, visit: Visit, connect: Connect, web: WebClient, skew_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = lessor.client.clock.read_wall_ms
    monkeypatch.setattr("lessor.web.api.waits.read_wall_ms", lambda: real() + skew_ms)
    client, name = connect("burst"), f"burst{skew_ms}"
    for _ in range(200):
        client.acquire(name).release()
    record = """{
        const original = fetch;
        window.readings = [];
        window.fetch = async (url, options) => {
            const response = await original(url, options);
            if (url.startsWith("api/activity")) readings.push(await response.clone().json());
            return response;
        };
    }"""
    with page.preload(record):
        visit(f"lock?path={name}&window=120")
        peaks = set()
        for count in range(2, 7):
            page.wait_until(f"readings.length >= {count}")
            peaks.add(page.wait_for("#grants .figure", "peak").partition("peak")[2])
        starts = {time % 3_000 for reading in page.evaluate("readings") for time in reading["time_ms"]}
    assert len(peaks) == len(starts) == 1
    assert float(peaks.pop()) > 0
    plain = json.loads(web.request("GET", "/api/activity")[2])
    assert plain["end_ms"] == plain["now_ms"]


def test_break_and_history_work_across_a_failover(page: Page, visit: Visit, connect: Connect, cluster: Cluster) -> None:
    connect("first", "shop").acquire("ledger").release()
    lease = connect("second", "shop").acquire("ledger", ttl=600)
    visit("lock?namespace=shop&path=ledger")
    page.wait_for("#history", "granted", "second", "released", "first", "granted", "first")
    page.click("#holders button")
    page.type("dialog input", "stuck")
    cluster.wait_for_leader(other_than=cluster.kill_leader())
    page.press("Enter")
    page.wait_for("#notice", f"(token {lease.token}) was broken")
    assert lease.lost.wait(60)
    expected = ["broken: stuck", "granted", "released", "granted"]
    until(lambda: page.texts("#history td:nth-child(2)") == expected, "the stream has continued")
    page.box(".track .marker.leader_changed")
    visit("lock?namespace=shop&path=ledger")
    until(lambda: page.texts("#history td:nth-child(2)") == expected, "the new leader has the history")
