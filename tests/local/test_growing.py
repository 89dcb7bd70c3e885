"""An application starts on a local directory, survives a kill, and moves to three nodes."""

import os
import signal
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import lessor
from lessor.cli.app import main
from lessor.testing.local_cluster import LocalCluster

from ..support.children import read_program
from ..support.waiting import until

pytestmark = pytest.mark.deep

REQUESTS = TASKS = 40


def run_shop(folder, endpoints, disturb):
    """Deposit from gunicorn and Celery at once, call `disturb` part of the way through, and return the ledger."""
    options = {"cwd": folder, "env": os.environ | {"LESSOR_ENDPOINTS": endpoints}}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    (folder / "ledger").write_text("")

    def read_ledger():
        return list(map(int, (folder / "ledger").read_text().split()))

    subprocess.run([sys.executable, "shop.py"], check=True, timeout=60, **options)
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        pool = stack.enter_context(ThreadPoolExecutor(2))
        for command in (
            f"gunicorn shop --preload --workers 2 --timeout 120 --bind fd://{listener.fileno()}",
            "celery -A shop worker --concurrency 2 --without-mingle --without-gossip --without-heartbeat",
        ):
            process = subprocess.Popen(
                [sys.executable, "-m", *command.split()], pass_fds=[listener.fileno()], **options
            )
            stack.enter_context(process)
            stack.callback(process.terminate)
        client = stack.enter_context(lessor.connect(endpoints))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        with client.lock("ledger", ttl=60):
            responses = pool.map(lambda _: opener.open(url, timeout=120).close(), range(REQUESTS))
            until(lambda: len(client.describe("ledger")) == 5, "all four workers wait", interval=0.1)
        until(lambda: len(read_ledger()) >= 10, "deposits are under way", interval=0.005)
        disturb()
        list(responses)
        until(lambda: len(read_ledger()) >= REQUESTS + TASKS, "every deposit is recorded")
    return read_ledger()


def test_no_update_is_lost_in_a_kill_or_in_the_move_to_a_cluster(directory, endpoint, tmp_path):
    (tmp_path / "shop.py").write_text(read_program(__file__, "shop.py"))
    (tmp_path / "broker").mkdir()
    tokens = run_shop(tmp_path, endpoint, lambda: os.kill(directory.read_record().pid, signal.SIGKILL))
    assert directory.log_file.read_text().count("listens at") == 2

    backup, new = str(tmp_path / "locks.lessor"), tmp_path / "new"
    assert main(["local", "stop", str(directory.path), "--retire"]) == 0
    assert main(["backup", backup, "--from-data", str(directory.data)]) == 0
    with LocalCluster(3, new) as cluster:
        members = ",".join(f"{node}={address}" for node, address in cluster.endpoint_of.items())
        assert main(["restore", backup, "--cluster", members, "--into", str(new), "--longest-lease", "0"]) == 0
        cluster.start()
        tokens += run_shop(tmp_path, cluster.endpoints, lambda: cluster.kill(cluster.wait_for_leader()))

    assert len(tokens) == 2 * (REQUESTS + TASKS)
    assert tokens == sorted(set(tokens))
    with lessor.connect(endpoint) as straggler, pytest.raises(lessor.Unavailable, match="was retired"):
        straggler.acquire("ledger")
