"""`lessor web` under a path prefix and behind nginx, both with nginx's defaults and as documented."""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.parse import urljoin
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

import pytest

import lessor
from lessor.web import make_app

from ..docs.manual import example
from ..support.sockets import HOST, free_port
from ..support.waiting import until
from .conftest import WebClient, run_app
from .helpers import acquire_lock, run_web_process

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
TOKEN = "t0ken-of-the-tests"

needs_nginx = pytest.mark.skipif(NGINX is None, reason="nginx is not installed")


@contextmanager
def nginx(directory: Path, locations: str) -> Iterator[WebClient]:
    port = free_port()
    temp_paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        ("user root;" if os.getuid() == 0 else "")
        + "daemon off; master_process off; pid nginx.pid; events {}"
        + f"http {{ access_log off; {temp_paths} server {{ listen {HOST}:{port};\n{locations} }} }}"
    )

    def is_listening() -> bool:
        assert process.poll() is None, "nginx has exited"
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    with subprocess.Popen([str(NGINX), "-e", "stderr", "-p", directory, "-c", "nginx.conf"]) as process:
        try:
            until(is_listening, "nginx is listening")
            yield WebClient(port)
        finally:
            process.kill()


def check_prefix(web: WebClient, service: str) -> None:
    """Exercise pages, login, API and WebSocket under /locks, as a browser would."""
    base, cookies = f"http://{web.address}/locks/", CookieJar()
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor(cookies))

    def get(url: str, data: bytes | None = None) -> tuple[str, bytes]:
        with browser.open(Request(url, data, {"Origin": f"http://{web.address}"}), timeout=60) as response:
            return response.url, response.read()

    url, page = get(base.removesuffix("/"))
    for link in re.findall(r'(?:href|src)="([^"]+)"', page.decode()):
        assert get(urljoin(url, link))[0].startswith(base)
    get(f"{base}login", json.dumps({"token": TOKEN}).encode())
    assert [cookie.path for cookie in cookies] == ["/locks"]
    url, spec = get(f"{base}api/openapi.json")
    assert urljoin(url, json.loads(spec)["servers"][0]["url"]) == base
    assert get(f"{base}api/name/?name=x")[0] == f"{base}api/name?name=x"
    with web.websocket(path="/locks/v1", additional_headers={"Authorization": f"Bearer {TOKEN}"}) as websocket:
        token = acquire_lock(websocket)
    with lessor.connect(service) as client:
        assert client.release(token)
    assert get(f"{base}logout", b"")[0] == base
    assert list(cookies) == []


@needs_nginx
def test_events_pass_through_a_default_nginx(web: WebClient, service: str, tmp_path: Path) -> None:
    with (
        nginx(tmp_path, f"location / {{ proxy_pass http://{web.address}; }}") as proxy,
        closing(HTTPConnection(proxy.address, timeout=60)) as reader,
        lessor.connect(service) as client,
    ):
        reader.request("GET", "/api/events?name=y")
        with reader.getresponse() as stream, client.lock("y"):
            event = next(line for line in stream if line.startswith(b"data: "))
    assert json.loads(event.removeprefix(b"data: "))["kind"] == "granted"


@needs_nginx
def test_everything_works_behind_the_documented_nginx(service: str, loop: str, tmp_path: Path) -> None:
    location = example("proxy_pass", language="nginx").text
    with (
        run_app(service, loop, access_token=TOKEN) as web,
        nginx(tmp_path, location.replace("127.0.0.1:9009", web.address)) as proxy,
    ):
        check_prefix(proxy, service)


@pytest.mark.system
def test_everything_works_under_a_path_prefix(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", TOKEN)
    with run_web_process(service, "--port", "0", "--path-prefix", "/locks/") as (_, address):
        web = WebClient(int(address.rpartition(":")[2]))
        check_prefix(web, service)
        assert web.request("GET", "/api/leases")[0] == 404


def test_the_cookie_is_secure_behind_a_proxy_with_tls(service: str, loop: str) -> None:
    origin = "https://locks.example.com"
    with run_app(service, loop, access_token=TOKEN, origins=[origin]) as web:
        _, headers, _ = web.request("POST", "/login", {"token": TOKEN}, {"Origin": origin})
    assert "Secure" in headers["Set-Cookie"].split("; ")


@pytest.mark.parametrize("prefix", ["locks", "/a//b", "/{name}", "/..", "/a?b"])
def test_an_invalid_prefix_is_rejected(service: str, prefix: str) -> None:
    with pytest.raises(lessor.BadRequest, match="invalid path prefix"):
        make_app(service, path_prefix=prefix)


def test_a_browser_gets_a_404_page_that_links_to_the_dashboard(service: str) -> None:
    html = {"Accept": "text/html"}
    with run_app(service, path_prefix="/locks") as web:
        for path, root in {"/locks/nope": "./", "/locks/a/b": "./../", "/nope": "./locks/"}.items():
            status, _, body = web.request("GET", path, headers=html)
            assert status == 404
            assert f'<a href="{root}">' in body.decode()
        for path, headers in {"/locks/api/nope": html, "/locks/nope": {}}.items():
            assert web.request("GET", path, headers=headers)[1]["Content-Type"] == "application/json"
