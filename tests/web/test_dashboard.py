"""Dashboard tests. Most need a headless Chromium and are skipped without one."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.web.dashboard.pages import ASSETS, PAGES

from ..packaging.test_packages import SETUPTOOLS
from ..support.project import ROOT
from .browser import CHROMIUM, Page, launch_browser
from .conftest import WebClient

DASHBOARD = ROOT / "web" / "dashboard"
SOURCES = sorted(path for path in DASHBOARD.iterdir() if path.suffix in {".html", ".css", ".js"})


def test_each_file_is_served_and_installed() -> None:
    assert {path.name for path in SOURCES} == {*ASSETS, *PAGES.values()}
    globs = SETUPTOOLS["package-data"]["lessor.web.dashboard"]
    assert {path for pattern in globs for path in DASHBOARD.glob(pattern)} == set(SOURCES)


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: path.name)
def test_no_file_loads_external_resources_or_injects_html(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    assert not re.search(r"https?://|innerHTML|outerHTML|insertAdjacentHTML|document\.write|eval\(", text)


@pytest.mark.parametrize("path", ["/", "/lock?path=x", "/static/common.js"])
def test_pages_allow_only_their_own_scripts_and_no_frames(web: WebClient, path: str) -> None:
    status, headers, _ = web.request("GET", path)
    assert status == 200
    assert "default-src 'none'; script-src 'self'" in headers["Content-Security-Policy"]
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]


needs_browser = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with launch_browser(tmp_path_factory.mktemp("chromium")) as tab:
        yield tab


@pytest.fixture
def client(service: str) -> Iterator[lessor.Client]:
    with lessor.connect(service, holder="first") as connected:
        yield connected


@pytest.mark.deep
@needs_browser
def test_evaluate_returns_none_if_the_page_unloads(web: WebClient, page: Page) -> None:
    page.open(f"http://{web.address}/")
    page.wait_for("#status", "leader: node 1")
    assert page.evaluate("location.reload(); new Promise(() => {})") is None
    page.wait_for("#status", "leader: node 1")


@pytest.mark.deep
@needs_browser
def test_a_lock_is_shown_with_its_holder_and_can_be_broken_with_a_reason(
    web: WebClient, page: Page, client: lessor.Client, service: str
) -> None:
    page.open(f"http://{web.address}/")
    page.wait_for("#status", "leader: node 1")
    lease = client.acquire("x", ttl=60)
    page.wait_for("#oldest", "x", "first")
    page.open(f"http://{web.address}/lock?path=x")
    page.wait_for("#availability", "Held by first (write)")
    with lessor.connect(service, holder="second") as successor:
        lease.release()
        held = successor.acquire("x", ttl=60)
        page.wait_for("#holders", "second")
        page.wait_for("#history", "granted", "second", "released", "first", "granted", "first")
        page.evaluate("document.querySelector('#holders button').click()")
        page.wait_for("dialog", "Break the lease on x?", "second holds it")
        page.evaluate("document.querySelector('dialog textarea').value = 'h7 is gone'")
        page.evaluate("document.querySelector('dialog button.danger').click()")
        assert held.lost.wait(60)
        assert held.lost_reason == "h7 is gone"
    page.wait_for("#holders", "No holders.")
    page.open(f"http://{web.address}/")
    page.wait_for("#losses", "x", "second", "broken: h7 is gone")


@pytest.mark.deep
@needs_browser
def test_names_that_look_like_html_are_shown_as_text_and_can_be_searched(
    web: WebClient, page: Page, client: lessor.Client
) -> None:
    name = "<script>document.title='taken'</script><img src=x onerror=\"document.title='taken'\">"
    with client.lock(name, holder="<b>bold</b>"), client.lock("other"):
        page.open(f"http://{web.address}/")
        page.wait_for("#oldest", name, "<b>bold</b>", "other")
        page.evaluate(
            "const field = document.querySelector('input'); field.value = 'ONERROR'; "
            "field.dispatchEvent(new Event('input'))"
        )
        assert "other" not in page.wait_for("#results", name, "<b>bold</b>")
        page.evaluate("document.querySelector('#results a').click()")
        page.wait_for("#availability", "Held by <b>bold</b>")
        assert page.text("#name") == name
        assert page.evaluate("document.title") == f"{name} – lessor"


@pytest.mark.deep
@needs_browser
@pytest.mark.parametrize("width", [400, 1_400])
def test_pages_fit_in_narrow_and_wide_windows(web: WebClient, page: Page, client: lessor.Client, width: int) -> None:
    with client.lock("a-name-without-any-space-" * 8, holder="holder" * 20):
        for path in ("", "lock?path=" + "a-name-without-any-space-" * 8):
            page.open(f"http://{web.address}/{path}", width)
            page.wait_for("main", "holderholder")
            root = "document.documentElement"
            assert page.evaluate(f"{root}.scrollWidth <= {root}.clientWidth"), "the page scrolls horizontally"


@pytest.mark.deep
@needs_browser
def test_navigation_leaves_no_open_connections(web: WebClient, page: Page, client: lessor.Client) -> None:
    """A browser allows six connections per host, and each page opens an event stream."""
    with client.lock("x"):
        for path in ("", "lock?path=x") * 4:
            page.open(f"http://{web.address}/{path}")
            page.wait_for("main", "first")


@needs_browser
def test_a_condition_is_shown_with_its_remedy(web: WebClient, page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.diagnostics.capacity.DISK_FULL_BYTES", 1 << 62)
    page.open(f"http://{web.address}/")
    page.wait_for("#conditions", "fault", "the disk of node 1 has", "free some space")
