"""A client created and used before the fork works in every gunicorn, uWSGI and Celery worker (P3)."""

import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import lessor

from ..support.children import read_program
from ..support.nodes import running_node
from ..support.uwsgi import find_uwsgi
from ..support.waiting import until
from .recipe import SOON_S

pytestmark = pytest.mark.deep

APPLICATION = read_program(__file__, "application.py")

TASKS = read_program(__file__, "tasks.py")


class Site:
    """A server with the application, and a client that makes its workers wait."""

    def __init__(self, folder: Path, endpoints: str, client: lessor.Client, listener: socket.socket) -> None:
        self.folder, self.client, self.listener = folder, client, listener
        # a system-wide uWSGI is unaware of the virtual environment
        self._environment = os.environ | {"LESSOR_ENDPOINTS": endpoints, "PYTHONPATH": os.pathsep.join(sys.path)}
        self._environment["PYTHONPATH"] += f"{os.pathsep}{folder}{os.pathsep}{Path(lessor.__file__).parents[1]}"
        self.process: subprocess.Popen[bytes] | None = None
        (folder / "application.py").write_text(APPLICATION)

    def start(self, *command: str) -> None:
        with (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[self.listener.fileno()],
                start_new_session=True,
            )

    def get(self) -> Any:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.listener.getsockname()[1]}/", timeout=SOON_S) as response:
            return json.load(response)

    def wait_for(self, condition: Callable[[], object], description: str) -> None:
        try:
            until(condition, description)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{(self.folder / 'log').read_text()}") from None

    def wait_for_two_waiters(self) -> None:
        self.wait_for(lambda: len(self.client.describe("outer")) == 3, "two requests wait at the same time")

    def serve_two_requests(self) -> list[Any]:
        with ThreadPoolExecutor(2) as pool:
            with self.client.lock("outer"):
                responses = [pool.submit(self.get) for _ in range(2)]
                self.wait_for_two_waiters()
            return [response.result() for response in responses]

    def check(self, results: list[Any], workers: int, *, forked: bool = True) -> None:
        assert len({result["token"] for result in results}) == 2
        assert len({result["pid"] for result in results}) == workers
        assert all(result["holder"].endswith(f":{result['pid']}") for result in results)
        assert [result["masters"] for result in results] == [not forked] * 2, "the master's lease is not theirs"
        assert [lease.name for lease in self.client.leases()] == ["master"]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with (
        running_node() as node,
        lessor.connect(node.endpoints) as client,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        site = Site(tmp_path, node.endpoints, client, listener)
        yield site
        if site.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(site.process.pid, signal.SIGKILL)
            site.process.wait(SOON_S)


@pytest.mark.parametrize(
    ("kind", "workers", "application"),
    [("sync", 2, "wsgi"), ("gthread", 1, "wsgi"), ("gevent", 1, "wsgi"), ("uvicorn.workers.UvicornWorker", 1, "asgi")],
)
def test_gunicorn(site: Site, kind: str, workers: int, application: str) -> None:
    options = ["--preload", f"--bind=fd://{site.listener.fileno()}", f"--worker-class={kind}", f"--workers={workers}"]
    options += ["--timeout=0", f"--threads={2 if kind == 'gthread' else 1}"]
    site.start(sys.executable, "-m", "gunicorn", *options, f"application:{application}")
    site.check(site.serve_two_requests(), workers)


@pytest.mark.parametrize("framework", ["flask", "django"])
def test_a_wsgi_stream_releases_its_lock_when_the_caller_disconnects(site: Site, framework: str) -> None:
    (site.folder / "streams.py").write_text(read_program(__file__, "streams.py"))
    options = [f"--bind=fd://{site.listener.fileno()}", "--timeout=0"]
    site.start(sys.executable, "-m", "gunicorn", *options, f"streams:{framework}_app")
    for _ in range(2):
        with socket.create_connection(site.listener.getsockname(), SOON_S) as caller, caller.makefile("rb") as lines:
            caller.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert b"row\n" in lines
            assert site.client.describe("export")
        site.wait_for(lambda: not site.client.describe("export"), "the lock is free")


@pytest.mark.parametrize(("workers", "threads"), [(2, 1), (1, 2)])
def test_uwsgi(site: Site, workers: int, threads: int) -> None:
    program = find_uwsgi()
    options = [f"--http-socket=fd://{site.listener.fileno()}", f"--processes={workers}", f"--threads={threads}"]
    site.start(program, "--master", "--enable-threads", *options, "--module=application:wsgi")
    site.check(site.serve_two_requests(), workers)


@pytest.mark.parametrize(("pool", "workers"), [("prefork", 2), ("gevent", 1)])
def test_celery(site: Site, pool: str, workers: int) -> None:
    (site.folder / "broker").mkdir()
    (site.folder / "tasks.py").write_text(TASKS)
    results = site.folder / "results"
    results.touch()
    with site.client.lock("outer"):
        site.start(sys.executable, "-m", "celery", "-A", "tasks", "worker", "-P", pool, "--concurrency=2")
        site.wait_for_two_waiters()
    site.wait_for(lambda: results.read_text().count("\n") == 2, "both tasks have run")
    site.check([json.loads(line) for line in results.read_text().splitlines()], workers, forked=pool == "prefork")
