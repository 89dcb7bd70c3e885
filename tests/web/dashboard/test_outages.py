"""The dashboard never shows the past as the present, whether the nodes or `lessor web` stop responding."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from starlette.requests import Request
from starlette.responses import Response

import lessor
from lessor.testing import Cluster
from lessor.web.api import inspection, outages
from lessor.web.api import service as api_service
from lessor.web.api.cache import TtlCache

from ...support.sockets import HOST, free_port
from ...support.waiting import until
from ..browser import Page, stub_api
from ..conftest import WebClient, run_app

pytestmark = pytest.mark.deep


@contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    nodes = cluster.running
    for node in nodes:
        cluster.pause(node)
    try:
        yield
    finally:
        for node in nodes:
            cluster.resume(node)


def test_the_doctor_does_not_contradict_the_nodes(page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.web.api.service.DOCTOR_TTL_S", 600)
    with Cluster(1, processes=True) as cluster, run_app(cluster.endpoints) as web:
        cluster.kill(1)
        page.open(f"http://{web.address}/cluster")
        page.wait_for("#doctor", "fault")
        cluster.restart(1)
        both = "['#nodes', '#doctor'].map((card) => document.querySelector(card).textContent)"
        page.wait_until(f"(window.cards = {both})[0].includes('leader')")
        assert "not responding" not in page.evaluate("cards[1]")
        page.wait_for("#doctor", "0 faults")
        page.open("about:blank")


def test_hanging_reads_cannot_hide_an_outage(page: Page) -> None:
    """Reads wait for minutes in this test, so only the news of the outage can free a connection in time."""
    with ThreadPoolExecutor() as executor, Cluster(3, processes=True) as cluster, run_app(cluster.endpoints) as web:
        for name in "abc":
            cluster.client(holder="holder").acquire(name, ttl=600)
            executor.submit(cluster.client(holder="waiter").acquire, name)
        with page.preload("AbortSignal.timeout = () => new AbortController().signal"):
            page.open(f"http://{web.address}/")
            page.wait_for("#why", *["waiter has waited"] * 3)
        page.wait_for("#live", "Live")
        # Hold back the health until the reads of this window, and those of an imaginary second one, are under way.
        page.evaluate("""{
            const original = fetch;
            const gate = new Promise((resolve) => (window.openGate = resolve));
            window.fetch = (url, options) =>
                url === "api/nodes" ? gate.then(() => original(url, options)) : original(url, options);
        }""")
        cluster.kill(1)
        cluster.kill(2)
        page.evaluate("""import("./static/lib/api.js").then(({ request }) => {
            for (let index = 0; index < 30; index++) request(`api/leases?search=${index}`).catch(() => {});
            openGate();
        })""")
        page.wait_for("#outage", "The cluster is unavailable")
        page.wait_for("#live", "Offline")
        assert "healthy" not in page.text("#status")
        for route in ("leases", "name?name=a", "work?name=a"):
            status, _, body = web.request("GET", f"/api/{route}", headers={"Lessor-Fail-Fast": "1"})
            assert (status, b"see the state of its nodes" in body) == (504, True)
        cluster.restart(1)
        page.wait_for("#live", "Live")
        page.open("about:blank")


@contextmanager
def web_process(endpoints: str) -> Iterator[tuple[WebClient, "subprocess.Popen[bytes]"]]:
    web = WebClient(free_port())
    script = (
        "import sys, uvicorn, lessor.web; app = lessor.web.make_app(sys.argv[1], access_token=None); "
        f"uvicorn.run(app, host={HOST!r}, port={web.port}, log_config=None)"
    )

    def is_ready() -> bool:
        with suppress(OSError):
            return web.request("GET", "/")[0] == 200
        return False

    with subprocess.Popen([sys.executable, "-c", script, endpoints]) as process:
        try:
            until(is_ready, "the web server has started")
            yield web, process
        finally:
            process.kill()


def test_data_is_marked_as_stale_while_the_server_hangs(page: Page, service: str) -> None:
    with lessor.connect(service, holder="former") as client, web_process(service) as (web, process):
        lease = client.acquire("frozen", ttl=600)
        with page.preload("AbortSignal.timeout = () => new AbortController().signal"):  # so that no request fails
            page.open(f"http://{web.address}/lock?path=frozen")
            page.wait_for("#history", "granted")
        page.wait_for("#holders", "former")
        process.send_signal(signal.SIGSTOP)
        client.break_lease(lease.token, "unseen")
        page.wait_for("#outage", "lessor web is not responding", "last updated at")
        for card in ("availability", "holders", "waiters", "timeline", "grants"):
            page.wait_for(f"#{card}", "Not updated since")
        page.wait_for("#history", "Not receiving events")
        assert (page.text("#live"), page.text("#status")) == ("Offline", "no response")
        assert "to now" not in page.text("#timeline")
        process.send_signal(signal.SIGCONT)
        page.wait_for("#holders", "No holders.")
        page.wait_until("!document.querySelector('#outage, .stale-note')")
        page.open("about:blank")


def test_a_card_whose_own_request_hangs_is_marked_as_stale(page: Page, service: str) -> None:
    with run_app(service) as web:
        page.open(f"http://{web.address}/")
        page.wait_for("#totals", "held")
        page.evaluate("""{
            const original = fetch;
            window.fetch = (url, options) => url.includes("overview") ? new Promise(() => {}) : original(url, options);
        }""")
        page.wait_until("document.querySelector('#totals .stale-note') && !document.querySelector('#outage')")
        page.open("about:blank")


def test_a_break_that_has_been_sent_cannot_be_cancelled(page: Page) -> None:
    with Cluster(1, processes=True) as cluster, run_app(cluster.endpoints) as web:
        lease = cluster.client(session_timeout=600).acquire("x", ttl=600)
        with page.preload("AbortSignal.timeout = () => new AbortController().signal"):  # the machine may stall
            page.open(f"http://{web.address}/lock?path=x")
            page.click("#holders button")
        page.type("dialog input", "stuck")
        assert page.texts("dialog button") == ["Cancel", "Break lease"]
        with paused(cluster):
            page.press("Enter")
            page.wait_for("dialog", "Waiting for the response")
            assert page.texts("dialog button:enabled") == []
            page.evaluate("document.querySelector('dialog').close()")  # as Escape does
            page.wait_until("document.querySelector('dialog').open")
        page.wait_for("#notice", f"(token {lease.token}) was broken")
        page.open("about:blank")


@pytest.mark.parametrize(("indefinite", "dismiss"), [(True, "Close"), (False, "Cancel")])
def test_a_failed_break_can_be_cancelled_only_if_it_had_no_effect(
    page: Page, service: str, dismiss: str, *, indefinite: bool
) -> None:
    failure = stub_api(page, "leases/", {"error": "no response", "indefinite": indefinite}, 504)
    with lessor.connect(service) as client, client.lock("doubt"), run_app(service) as web, failure:
        page.open(f"http://{web.address}/lock?path=doubt")
        page.click("#holders button")
        page.type("dialog input", "stuck")
        page.press("Enter")
        assert ("still may" in page.wait_for("dialog", "no response")) == indefinite
        assert page.texts("dialog button:enabled") == [dismiss, "Break lease"]
        page.open("about:blank")


def test_a_result_that_the_server_reuses_is_dated_but_not_stale(
    page: Page, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "CACHE_TTL_MIN_S", 600)  # as on a very busy cluster
    with run_app(service) as web:
        page.open(f"http://{web.address}/")
        page.wait_for("#totals .as-of", "as of")
        # Move the clock of the cache, so that the age is beyond any allowance.
        monkeypatch.setattr(TtlCache, "get_age", lambda *_: 3600)
        shown = page.text("#totals .as-of")
        page.wait_until(f"document.querySelector('#totals .as-of').innerText !== {shown!r}")
        page.wait_for("#live", "Live")
        page.wait_until("!document.querySelector('.stale, .stale-note')")
        assert page.evaluate("getComputedStyle(document.querySelector('.as-of')).position") == "absolute"
        page.open("about:blank")


def test_a_slow_read_needs_only_the_leader(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server reaches a minority of its endpoints, and the read lasts until the check for an outage has passed."""

    def fail_fast(_: outages.Handler, check: Callable[[], Awaitable[bool]]) -> outages.Handler:
        checked = asyncio.Event()

        async def note_check() -> bool:
            if result := await check():
                checked.set()
            return result

        async def read(_: Request) -> Response:
            await checked.wait()
            return Response()

        return outages.fail_fast(read, note_check)

    monkeypatch.setattr(api_service, "fail_fast", fail_fast)
    with run_app(f"{service},tcp://{HOST}:{free_port()}") as web:
        # On a machine that stalls, the leader may miss a check.
        until(lambda: web.request("GET", "/api/overview", headers={"Lessor-Fail-Fast": "1"})[0] == 200, "a read ends")


def evaluate_with_clock(page: Page, service: str, body: str) -> object:
    """Run the body of an async function, in which the page's clock shows the variable `now`."""
    with run_app(service) as web:
        page.open(f"http://{web.address}/namespaces")
        page.wait_for("#status", "leader")
        result = page.evaluate(f"(async () => {{ let now = Date.now(); Date.now = () => now; {body} }})()")
        page.open("about:blank")
    return result


def test_a_slow_route_has_as_long_as_its_last_request_took(page: Page, service: str) -> None:
    script = """
        const { noteHealth, poll } = await import("./static/lib/poll.js");
        await new Promise((resolve) => {
            requestAnimationFrame(resolve);
            window.requestAnimationFrame = () => {}; // a later redraw would dispose of the poller
        });
        const original = fetch;
        window.fetch = async (url, options) => url === "api/slow" ? Response.json({}) : original(url, options);
        const poller = poll("slow", { intervalMs: 10_000, needsLeader: false });
        const loading = poller.refresh();
        now += 4000;
        await loading;
        noteHealth({ error: null, isUnanswered: false });
        return [14_500, 3000].map((ms) => { now += ms; return poller.isStale; });
    """
    assert evaluate_with_clock(page, service, script) == [False, True]
