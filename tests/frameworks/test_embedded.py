"""An embedded node under gunicorn, as described in docs/guides/embedding.md."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import lessor

from ..docs.manual import example
from ..support.children import default_signal_handling
from ..support.http_client import get
from ..support.nodes import running_node
from ..support.sockets import HOST, free_endpoints, free_ports
from ..support.waiting import until
from .recipe import SOON_S

pytestmark = pytest.mark.deep

APPLICATION = """
import json, os, lessor

node = {node}
client = lessor.connect()

def wsgi(environ, start_response):
    if node is not None:
        node.stop()  # has no effect in a worker
    with client.lock("job") as lease:
        start_response("200 OK", [])
        return [json.dumps(dict(token=lease.token, pid=os.getpid())).encode()]
"""
START_NODE = 'lessor.embedded(os.environ["DATA_DIR"], node_id=1, cluster=os.environ["CLUSTER"])'


class Gunicorn:
    """A server with two workers."""

    def __init__(self, folder: Path, listener: socket.socket) -> None:
        self.folder, self.listener, self.data = folder, listener, folder / "data"
        self.process: Any = None
        self.bind, self.port = f"fd://{listener.fileno()}", listener.getsockname()[1]

    def start(self, *options: str, node: str = "None") -> None:
        (self.folder / "application.py").write_text(APPLICATION.format(node=node))
        # USR2 runs the script again, which does not work with `python -m gunicorn`.
        (self.folder / "run.py").write_text("from gunicorn.app.wsgiapp import run\nrun()\n")
        endpoint = free_endpoints(1)[1]
        variables = {"DATA_DIR": str(self.data), "NODE_ID": "1", "CLUSTER": f"1={endpoint}"}
        command = [sys.executable, "run.py", f"--bind={self.bind}", "--workers=2"]
        with (self.folder / "log").open("w") as log, default_signal_handling():
            self.process = subprocess.Popen(
                [*command, "--timeout=0", *options, "application:wsgi"],
                cwd=self.folder,
                env=os.environ | variables | {"LESSOR_ENDPOINTS": endpoint, "HOME": str(self.folder)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[self.listener.fileno()],
                start_new_session=True,
            )

    def write_documented_hooks(self) -> None:
        (self.folder / "gunicorn.conf.py").write_text(example("# gunicorn.conf.py\n").text)

    def request(self) -> Any:
        return json.loads(get(f"http://{HOST}:{self.port}/")[1])

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    def check_that_the_node_outlives_workers(self) -> None:
        first = self.request()
        assert int((self.data / "lock").read_text()) == self.process.pid != first["pid"]
        until(lambda: self.log.count("Booting worker") == 2, "both workers to start")
        self.process.send_signal(signal.SIGHUP)
        until(lambda: f"Worker exiting (pid: {first['pid']})" in self.log, "the old worker to exit")
        second = self.request()
        assert second["token"] > first["token"]
        self.process.terminate()
        assert self.process.wait(SOON_S) == 0
        with running_node(self.data) as node, lessor.connect(node.endpoints) as client:
            assert client.acquire("other").token > second["token"]


@pytest.fixture
def gunicorn(tmp_path: Path) -> Iterator[Gunicorn]:
    with socket.create_server((HOST, 0)) as listener:
        server = Gunicorn(tmp_path, listener)
        yield server
        with suppress(ProcessLookupError):
            os.killpg(server.process.pid, signal.SIGKILL)
        server.process.wait(SOON_S)
        print(server.log)


@pytest.mark.parametrize("option", ["--preload", "--worker-class=gevent"])
def test_the_documented_hooks_run_the_node_in_the_master(gunicorn: Gunicorn, option: str) -> None:
    gunicorn.write_documented_hooks()
    gunicorn.start(option, "--graceful-timeout=2")
    gunicorn.check_that_the_node_outlives_workers()


def test_a_preloaded_application_runs_its_node_in_the_master(gunicorn: Gunicorn) -> None:
    gunicorn.start("--preload", "--graceful-timeout=2", node=START_NODE)
    gunicorn.check_that_the_node_outlives_workers()


def test_only_one_worker_can_open_the_directory(gunicorn: Gunicorn) -> None:
    gunicorn.start("--graceful-timeout=2", node=START_NODE)
    assert gunicorn.process.wait(SOON_S) != 0
    assert "DirectoryInUse" in gunicorn.log
    assert "start the node only once, in the master process" in gunicorn.log


def test_a_new_master_takes_over_the_node_after_usr2(gunicorn: Gunicorn) -> None:
    gunicorn.write_documented_hooks()
    (gunicorn.port,) = free_ports(1)
    gunicorn.bind = f"{HOST}:{gunicorn.port}"  # gunicorn cannot pass a listener from fd:// on to a new master
    gunicorn.start("--graceful-timeout=2")
    until(lambda: gunicorn.log.count("Booting worker") == 2, "both workers to start")
    first = gunicorn.request()
    gunicorn.process.send_signal(signal.SIGUSR2)
    until(lambda: gunicorn.log.count("Booting worker") == 4, "the new master to start its workers")
    gunicorn.process.terminate()
    assert gunicorn.process.wait(SOON_S) == 0
    assert gunicorn.request()["token"] > first["token"]
    assert int((gunicorn.data / "lock").read_text()) != gunicorn.process.pid
