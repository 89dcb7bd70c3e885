"""The dashboard's static files."""

import re

from lessor.web.dashboard.pages import PAGES

from ...support.project import ROOT, SETUPTOOLS
from ..conftest import WebClient

DASHBOARD = ROOT / "web" / "dashboard"
FILES = sorted(path for path in [DASHBOARD / "index.html", *(DASHBOARD / "static").rglob("*")] if path.is_file())
OWN_FILES = [path for path in FILES if "vendor" not in path.relative_to(DASHBOARD).parts]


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
