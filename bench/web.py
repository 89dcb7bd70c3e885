"""Runs `lessor web` beside a benchmark's cluster."""

import os
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

from lessor.testing.local_cluster import LocalCluster


@contextmanager
def run_web(cluster: LocalCluster, environment: dict[str, str] | None = None) -> Iterator[str]:
    """Run `lessor web`, and yield the base URL of its API once it has reached the cluster."""
    with run_web_process(cluster, environment) as (api, _):
        yield api


@contextmanager
def run_web_process(cluster: LocalCluster, environment: dict[str, str] | None = None) -> Iterator[tuple[str, int]]:
    """Like `run_web`, but also yield the process ID."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    api = f"http://127.0.0.1:{port}/api/"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_ready() -> bool:
        try:
            with opener.open(api + "timeline", timeout=60):
                return True
        except OSError:
            return False

    command = [sys.executable, "-m", "lessor", "web", "--endpoints", cluster.endpoints, "--port", str(port)]
    env = os.environ | (environment or {})
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            cluster.wait_until(is_ready, "lessor web to respond")
            yield api, process.pid
        finally:
            process.terminate()
