"""The dashboard shows spreads, jobs and rate limits, and never passes off a doubtful reading as good news."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

import lessor
from lessor.client.sansio.spread import failing, shards
from lessor.client.sync.recipes import job_recorder
from lessor.web.work import monitor

from ...support.keyed import keyed
from ...support.nodes import running_node
from ...support.waiting import until
from ..browser import Page, navigate, stub_api
from ..conftest import WebClient, run_app

pytestmark = pytest.mark.deep

MARKUP = """<img src=x onerror="document.title='taken'">\\n&path=#"""
NAME = f"{MARKUP}\u2028"
"""The service rejects control characters, so this is the only kind of line break that a name can have."""
ESCAPED = rf"{MARKUP}\u2028"

ROWS = ".work-list tbody tr"


@pytest.fixture
def service() -> Iterator[str]:
    """Work is listed until it is retired, so each test has a node of its own."""
    with running_node() as node:
        yield node.endpoints


@pytest.fixture
def web(service: str) -> Iterator[WebClient]:
    """It searches for new work only now and then, so start the work before opening a page."""
    with run_app(service) as web_client:
        yield web_client


@pytest.fixture
def page(web: WebClient, page: Page) -> Page:
    """Leave the page before its server stops, or it would report failed requests."""
    return page


@pytest.fixture(autouse=True)
def _timing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stalled machine from losing a job's record, or from lengthening the pause between readings."""
    monkeypatch.setattr(monitor, "PAUSE_MIN_S", 0.2)
    monkeypatch.setattr(monitor, "PAUSE_MAX_S", 0.2)
    monkeypatch.setattr(job_recorder, "TIMEOUT_MS", 60_000)


@contextmanager
def replica(
    client: lessor.Client, name: str, names: list[str], handler: Callable[[Any], None], **options: Any
) -> Iterator[None]:
    done = threading.Event()
    options |= {"settle": 0, "ttl": 600, "until": done}
    thread = threading.Thread(target=client.spread, args=(name, names, handler), kwargs=options)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def run_job(client: lessor.Client, name: str, overdue_after: str, body: Callable[[], object] = lambda: None) -> None:
    client.singleton(name, overdue_after=overdue_after, ttl=600)(body)()


def check(page: Page, selector: str, *texts: str) -> None:
    """Wait for the texts, and check that they have neither become markup nor widened the page."""
    page.wait_for(selector, *texts)
    assert page.evaluate("document.querySelectorAll('main img').length") == 0
    assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")


def make_reading(*work: dict[str, Any], gaps: tuple[str, ...] = (), age: float = 0) -> dict[str, Any]:
    return {"work": work, "complete": not gaps, "gaps": gaps, "age": age}


def make_item(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    item = {"kind": kind, "namespace": "default", "name": name, "path": [name], "state": "ok", "details": ""}
    return item | {"needs_attention": False} | dict.fromkeys(("remedy", "job", "spread", "limit", "retire")) | fields


def test_jobs_are_counted_listed_and_explained(page: Page, web: WebClient, service: str) -> None:
    with lessor.connect(service, holder=MARKUP) as client, lessor.connect(service, "shop") as other:
        run_job(other, "backup", "1h")
        run_job(client, NAME, "1h")
        with suppress(ZeroDivisionError):
            run_job(client, NAME, "100ms", lambda: 1 / 0)
    page.open(f"http://{web.address}/", 400)
    check(page, "#attention", "1 needs attention")
    page.click("#attention a")
    check(page, ".work-list", ESCAPED, "overdue", "Last success", MARKUP, "Last failure", MARKUP, "shop: backup", "ok")
    page.click(f"{ROWS} a")
    check(page, "#work-job", "overdue", "What to do: read the log of", MARKUP, "ZeroDivisionError", "Overdue for")
    assert page.box("#work-job")["y"] < page.box("#availability")["y"]
    assert page.text(".retire code").startswith("lessor register erase --force")
    navigate(page, "work?namespace=shop")
    page.wait_for("#reading", "none needs attention")
    assert page.texts(f"{ROWS} a") == ["shop: backup"]
    page.select("[name=namespace]", "")
    page.select("[name=kind]", "spread")
    page.wait_for("#list", "No work matches these filters.")
    navigate(page, "work?namespace=unused")
    page.wait_for("#list", "No work is listed.", "overdue_after")


def test_a_spread_shows_its_replicas_until_it_stops(
    page: Page, web: WebClient, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shards, "RETRY_MS_MIN", 50)
    monkeypatch.setattr(shards, "RETRY_MS_MAX", 200)
    monkeypatch.setattr(failing, "REPORT_MS", 100)
    shard_name, has_failed = "<img src=x>\"'\\\u2028", threading.Event()

    def handle(_: Any) -> None:
        has_failed.set()
        raise KeyError

    with lessor.connect(service, holder=MARKUP) as client, replica(client, NAME, [shard_name], handle):
        until(has_failed.is_set, "the spread has a plan")
        page.open(f"http://{web.address}/work", 400)
        check(page, ".work-list", ESCAPED, "Spread", "failing", "What to do", MARKUP, "1 failing")
        page.click(f"{ROWS} a")
        check(page, "#work-spread tbody", MARKUP, "ready", "KeyError in shard", "<img src=x>\"'\\\\u2028")
    check(page, "#work-spread", "stopped", "no replica is running", "start its replicas", "To retire it")


@pytest.mark.parametrize("width", [400, 1_200, 1_301, 1_351])
def test_the_header_says_that_it_is_the_cluster_that_is_healthy(page: Page, web: WebClient, width: int) -> None:
    spread = make_item("spread", "feeds", state="stopped", needs_attention=True, spread={"replicas": []})
    nodes = {"healthy": True, "leader": 1, "nodes": [], "others": [], "conditions": []}
    with stub_api(page, "nodes", nodes), stub_api(page, "work", make_reading(spread)):
        page.open(f"http://{web.address}/work", width)
        check(page, ROWS, "stopped")
        check(page, "#status", "cluster healthy")
        brand = page.box(".brand")
        assert page.box("#theme")["y"] < brand["y"] + brand["height"]  # the header has not wrapped


@pytest.mark.parametrize(("healthy", "summary"), [(1, "list failing"), (9, "2 with a failing list")])
def test_a_failing_list_is_shown_apart_from_the_handlers(
    page: Page, web: WebClient, healthy: int, summary: str
) -> None:
    ready = {"state": "ready", "shards": 2, "capacity": None, "failing": 0, "example": None, "list_failure": None}
    stuck = {"failing": 1, "example": {"shard": ["news"], "error": "no progress", "failing_for": 900}}
    replicas = [
        *[ready | {"holder": f"worker-{index}"} for index in range(healthy)],
        ready | {"holder": "raises", "list_failure": {"error": NAME, "failing_for": 7_200}},
        ready | stuck | {"holder": "hangs", "list_failure": {"error": "no return", "failing_for": 10_800}},
    ]
    with stub_api(page, "work", make_reading(make_item("spread", "feeds", spread={"replicas": replicas}))):
        page.open(f"http://{web.address}/work", 400)
        check(page, ROWS, summary)
        page.click(f"{ROWS} a")
        check(page, "#work-spread tbody", ESCAPED)
        lists = page.texts("#work-spread [data-title='List of shards']")
        assert [(ESCAPED in text, "for 2 h" in text) for text in lists[:2]] == [(True, True), (False, False)]
        assert ("no return" in lists[1], lists[2:]) == (True, [""] * healthy)
        handlers = page.texts("#work-spread [data-title='Failing handlers']")
        assert (handlers[0], "no progress" in handlers[1], "no return" in handlers[1]) == ("0", True, False)


def test_work_without_history_is_not_called_unused(page: Page, web: WebClient) -> None:
    spread = make_item("spread", "feeds", state="stopped", spread={"replicas": []})
    with stub_api(page, "work", make_reading(spread)):
        page.open(f"http://{web.address}/lock?path=feeds")
        page.wait_for("#work-spread", "stopped")
        page.wait_for("#availability", "The lock is free.")


def test_a_failed_reading_is_announced_and_breaks_nothing_else(page: Page, web: WebClient) -> None:
    with stub_api(page, "work", {"error": "no response"}, 503):
        page.open(f"http://{web.address}/")
        page.wait_for("#totals", "held", "could not be read")
        page.click("#attention a")
        page.wait_for("#list", "Not available: no response")
        navigate(page, "lock?path=feeds")
        page.wait_for("main", "Could not check for a job or a spread", "Nobody holds this name.", "No holders.")


@pytest.mark.parametrize(
    ("reading", "doubt", "reason"),
    [
        (make_reading(gaps=("it ran out of time",)), "incomplete", "it ran out of time"),
        (make_reading(age=7_200), "out of date", "It is 2 h"),
    ],
    ids=["incomplete", "old"],
)
def test_a_doubtful_reading_is_not_good_news(
    page: Page, web: WebClient, reading: dict[str, Any], doubt: str, reason: str
) -> None:
    with stub_api(page, "work", reading):
        page.open(f"http://{web.address}/")
        page.wait_for("#attention", f"reading {doubt}")
        page.click("#attention a")
        page.wait_for("#list", f"The reading of the work is {doubt}.", reason, "there may be some")
        navigate(page, "lock?path=feeds")
        page.wait_for("main", f"The reading of the work is {doubt}.", "Nobody holds this name.")


def test_the_largest_reading_stays_usable(page: Page, web: WebClient) -> None:
    ready = {"state": "ready", "capacity": None, "failing": 0, "example": None}
    replicas = [ready | {"holder": f"worker-{index}", "shards": 20 + index % 11} for index in range(400)]
    replicas[-1]["state"] = "unresponsive"
    spread = make_item("spread", "feeds", spread={"replicas": replicas})
    limits = [make_item("limit", f"api-{index}", limit={"used": 5, "limit": 5}) for index in range(999)]
    with stub_api(page, "work", make_reading(spread, *limits)):
        page.open(f"http://{web.address}/work")
        page.wait_for(ROWS, "400 replicas with 20 to 30 shards each", "1 unresponsive")
        assert page.box(ROWS)["height"] < 100
        page.click(".pager a:last-child")
        page.wait_for("#list", "api-49", "5 of 5", "51 to 100 of 1,000")
        page.type("#list [name=search]", "FEEDS")
        until(lambda: page.texts(f"{ROWS} a") == ["feeds"], "only the spread is listed")
    with stub_api(page, "work", make_reading(spread)):
        page.open(f"http://{web.address}/lock?path=feeds")
        page.wait_for("#work-spread tbody tr", "worker-399", "unresponsive")


def test_the_cluster_page_has_the_doctors_warnings_about_work(page: Page, web: WebClient, service: str) -> None:
    with lessor.connect(service) as client, suppress(ZeroDivisionError):
        run_job(client, "report", "100ms", lambda: 1 / 0)
    page.open(f"http://{web.address}/cluster")
    assert "0 warnings" not in page.wait_for("#doctor", "the job 'report' in namespace 'default' is overdue")


def test_a_refused_hint_is_not_requested_again(page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The page of a shard asks about its spread. Repeated refusals would fire an alert."""
    record = """{
        const original = fetch;
        window.urls = [];
        window.fetch = (url, options) => urls.push(url) && original(url, options);
    }"""
    count_parent = "urls.filter((url) => /^api.work.*path=feeds$/.test(url)).length"
    count_own = "urls.filter((url) => /^api.work.*path=a$/.test(url)).length"
    with keyed(tmp_path, 1) as cluster, lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
        cluster.wait_for_upgrade()
        key = cluster.make_unknown_key("narrow")
        public = key.with_suffix(".pub").read_text().split()[0]
        operator.allow_key("narrow", public, right="see", namespace="default", under=("feeds", "shards"))
        monkeypatch.setenv("LESSOR_KEY", str(key))
        with run_app(cluster.connect_to) as web, page.preload(record):
            until(lambda: web.request("GET", "/api/leases")[0] == 200, "the node accepts the key")
            page.open(f"http://{web.address}/lock?path=feeds&path=shards&path=a")
            page.wait_for("#availability", "It has no holders")
            parent, own = page.evaluate(count_parent), page.evaluate(count_own)
            page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
            page.wait_until(f"{count_own} >= {own + 2}")
            assert page.evaluate(count_parent) == parent > 0
            page.open("about:blank")


def test_backticks_in_names_and_holders_stay_text(page: Page, web: WebClient, service: str) -> None:
    text = "a`b`c `lessor x` d"
    with ThreadPoolExecutor() as executor, lessor.connect(service, holder=text) as client:
        with suppress(ZeroDivisionError):
            run_job(client, "job", "100ms", lambda: 1 / 0)
        for view, selector in [("work", ROWS), ("lock?path=job", ".work-verdict")]:
            page.open(f"http://{web.address}/{view}")
            page.wait_for(selector, f"read the log of {text}")
        page.open(f"http://{web.address}/cluster")
        page.wait_for("#doctor", "read the log of a`b`c")
        with lessor.connect(service) as waiter:
            with client.lock(text):
                waiting = executor.submit(waiter.acquire, text)
                page.open(f"http://{web.address}/lock?{urlencode({'path': text})}")
                page.wait_for("#why li a", text, "holds", text)
            waiting.result().release()


def test_a_job_that_has_only_failed_is_no_good_news(page: Page, web: WebClient, service: str) -> None:
    with lessor.connect(service) as client, suppress(ZeroDivisionError):
        run_job(client, "report", "1h", lambda: 1 / 0)
    page.open(f"http://{web.address}/work")
    page.wait_for("#reading", "1 job failed, none overdue yet")
