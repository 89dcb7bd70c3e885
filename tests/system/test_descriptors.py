"""A node with few file descriptors and more clients: connected clients are served, and the others get their turn."""

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

import lessor
from lessor.platforms.fd_limits import raise_fd_limit
from lessor.transport.sockets import Dealer, connect_dealer

from ..cli.commands import CliResult, finish, read_until, run_process
from ..support.platforms import needs_linux
from ..support.sockets import free_port, make_context
from ..support.waiting import until

DESCRIPTORS, CLIENTS = 256, 400
POLLS = 500
"""The shortage is watched at least so often, so that the arrival of all clients at once is a small part of it."""

pytestmark = [pytest.mark.deep, needs_linux("/proc")]


@pytest.fixture
def endpoint() -> str:
    return f"tcp://127.0.0.1:{free_port()}"


@pytest.fixture
def node(endpoint: str, tmp_path: Path) -> "Iterator[subprocess.Popen[str]]":
    """A node with a low limit for file descriptors, which it cannot raise."""
    serve = [sys.executable, "-m", "lessor", "serve", "--node-id", "1", "--cluster", f"1={endpoint}"]
    limited = ["sh", "-c", f'ulimit -n {DESCRIPTORS}; exec "$@"', "sh", *serve, "--data", str(tmp_path)]
    process = subprocess.Popen(limited, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    yield process
    process.kill()
    finish(process)


def processor_s(process: "subprocess.Popen[str]") -> float:
    """Return the CPU time that a process has used."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_connected_clients_are_served_when_descriptors_run_short(node: "subprocess.Popen[str]", endpoint: str) -> None:
    raise_fd_limit()  # for the clients, which are in this process
    read_until(node, " leads ")
    with lessor.connect(endpoint) as client, make_context() as context:
        lease = client.acquire("held", ttl=60)
        clients: list[Dealer] = [connect_dealer(context, endpoint) for _ in range(CLIENTS)]
        read_until(node, "file descriptors are running out")

        waiting, polls = list(clients), itertools.count(1)

        def all_were_connected() -> bool:
            if (poll := next(polls)) % 10 == 0:
                assert client.try_acquire("other", ttl=60).release()
            waiting[:] = [each for each in waiting if not each.poll(0, zmq.POLLOUT)]
            return not waiting and poll >= POLLS

        began, used = time.monotonic(), processor_s(node)
        until(all_were_connected, "every client to be connected once", timeout=300, interval=0.02)
        busy = (processor_s(node) - used) / (time.monotonic() - began)
        assert busy < 0.4, "it does not loop without waiting"

        for each in clients[DESCRIPTORS // 4 :]:
            each.close()
        read_until(node, "descriptors are available again")
        assert lease.held


def test_status_reports_a_node_without_free_descriptors(node: "subprocess.Popen[str]", endpoint: str) -> None:
    read_until(node, " leads ")
    with make_context() as context:
        clients = [connect_dealer(context, endpoint) for _ in range(DESCRIPTORS - DESCRIPTORS // 8 - 40)]
        until(lambda: clients[-1].poll(0, zmq.POLLOUT), "the clients to be connected")
        while "are running out" not in "".join(new_output(node)):
            clients.append(connect_dealer(context, endpoint))
            until(lambda: clients[-1].poll(0, zmq.POLLOUT), "one more client to be connected")

        def run_status(*arguments: str) -> CliResult:
            # a late query finds its temporary connection closed, so it is retried
            return run_process("status", "--endpoints", endpoint, "--request-timeout", "20", *arguments)

        until(
            lambda: "node 1 has no file descriptors for more clients" in run_status().out, "the shortage to be reported"
        )
        until(lambda: run_status("--json").json["nodes"][0]["short_of_descriptors"], "the same in JSON")


def new_output(process: "subprocess.Popen[str]") -> Iterator[str]:
    """Return the lines on the stderr of a process that were not read yet."""
    assert process.stderr is not None
    os.set_blocking(process.stderr.fileno(), False)
    while line := process.stderr.readline():
        yield line
