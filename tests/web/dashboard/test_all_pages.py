"""What all pages have in common."""

from pathlib import Path

import pytest

from lessor.web.api.cache import TtlCache

from ...support.keyed import keyed
from ..browser import Page, navigate, stub_api
from ..conftest import run_app
from .conftest import Connect, Visit


@pytest.mark.deep
def test_evaluate_returns_none_if_the_page_unloads(page: Page, visit: Visit) -> None:
    visit()
    page.wait_for("#status", "leader: node 1")
    assert page.evaluate("location.reload(); new Promise(() => {})") is None
    page.wait_for("#status", "leader: node 1")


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
def test_a_cluster_without_a_leader_is_announced(page: Page, visit: Visit) -> None:
    nodes = {"healthy": False, "leader": None, "nodes": [{"error": None}], "others": [], "conditions": []}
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
