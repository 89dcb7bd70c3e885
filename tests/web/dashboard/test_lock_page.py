"""The page of a name."""

import json
import shlex
import subprocess
import sys
from pathlib import Path
from urllib.parse import parse_qs

import pytest

import lessor
from lessor.core import latest_events

from ...support.crashed import crash_while_holding_and_waiting
from ...support.keyed import keyed
from ...support.nodes import running_node
from ...support.waiting import until
from ..browser import Page, navigate
from ..conftest import run_app
from .conftest import Connect, Enqueue, Visit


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
    page.wait_for("dialog", "Break the lease on x in the namespace default?", "second holds it", "Nobody is waiting.")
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


@pytest.mark.deep
def test_the_page_of_a_name_defaults_to_the_servers_namespace(page: Page, service: str, connect: Connect) -> None:
    connect("ann", "shop").acquire("till")
    with run_app(f"{service.replace('tcp:', 'lessor:')}/shop") as web:
        page.open(f"http://{web.address}/lock?path=till", 1_400)
        page.wait_for("#holders", "ann")
        page.wait_for(".page-header", "in namespace shop")
        page.open("about:blank")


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
def test_a_crashed_client_is_shown_as_unresponsive(page: Page) -> None:
    with running_node() as node, run_app(node.endpoints) as web, lessor.connect(node.endpoints) as client:
        crash_while_holding_and_waiting(client, node.endpoints, session_timeout=600)
        page.open(f"http://{web.address}/lock?path=crashed&why={client.leases()[-1].claim}")
        page.wait_for(".chain", "any 2 of 2 names", "its client is unresponsive", "unresponsive for")
        page.wait_for("main", "passed over")
        page.open("about:blank")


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
            assert "may not break these leases" in page.text("#holders")
            assert count_offers("done", "#availability", "Marked by", "may not clear this mark") == 0
            mark_command = page.texts(".break-advice code")[-1]
            for path in (("users", "42"), "done"):
                operator.allow_key("viewer", right="manage", namespace="default", under=path)
            assert count_offers("users", "#holders", "worker-42", "worker-43") == 1
            assert "worker-42" in page.texts("#holders tr:has(.break)")[0]
            lease_command = page.texts(".break-advice code")[-1]
            assert count_offers("done", "#availability", "Marked by") == 1
            page.open("about:blank")
            assert cluster.counted("requests_not_allowed") == refusals
            assert "breakable" not in json.loads(web.request("GET", "/api/name?name=users&limit=9")[2])
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
        for command in (lease_command, mark_command):
            run = [sys.executable, "-m", *shlex.split(command), "--yes", "--endpoints", cluster.connect_to]
            subprocess.run(run, check=True)
        assert [lease.holder for lease in operator.leases()] == ["worker-42"]
        assert not operator.describe("done")


@pytest.mark.deep
def test_the_break_dialog_refuses_a_blank_reason_and_closes_on_back(page: Page, visit: Visit, connect: Connect) -> None:
    lease = connect("keeper", "yard").acquire("gate")
    visit("leases?search=gate")
    page.click("#list td a[href^=lock]")
    page.click("#holders button")
    page.wait_for("dialog", "gate in the namespace yard")
    page.type("dialog input", "  ")
    page.press("Enter")
    assert page.evaluate("document.querySelector('dialog input').validity.patternMismatch")
    page.evaluate("history.back()")
    page.wait_until("!document.querySelector('dialog')")
    assert lease.held
