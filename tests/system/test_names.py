"""Nodes whose host names have several addresses, with a hosts file that only the processes of the test see."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.sockets import free_port
from ..support.waiting import until

pytestmark = pytest.mark.deep

OWN = ["unshare", "--mount"] if os.geteuid() == 0 else ["unshare", "--map-root-user", "--mount"]
LESSOR = [sys.executable, "-m", "lessor"]
NODES = (1, 2, 3)


def run(command: list[str]) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(command, check=False, capture_output=True, text=True)


@pytest.fixture
def with_hosts_file(tmp_path: Path) -> list[str]:
    """The start of a command line that runs a command with the hosts file of the test."""
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"::1 node{n}\n127.0.0.1{n} node{n}\n" for n in NODES))
    with_hosts_file = [*OWN, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    if not shutil.which("unshare") or run([*with_hosts_file, "true"]).returncode:
        pytest.skip("this machine does not allow a separate hosts file for a process")
    return with_hosts_file


def is_watched(lessor: list[str], endpoints: list[str], output: Path) -> bool:
    """Return whether `lessor watch` prints the events of a lock."""
    with output.open("w") as file, subprocess.Popen([*lessor, "watch", "seen", *endpoints], stdout=file) as watch:
        try:
            lock = [*lessor, "lock", *endpoints, "seen", "--", "true"]
            return until(lambda: run(lock).returncode == 0 and "granted" in output.read_text(), "an event")
        finally:
            watch.terminate()


def test_nodes_work_at_the_second_address_of_their_host_names(with_hosts_file: list[str], tmp_path: Path) -> None:
    port = free_port()
    addresses = {node: f"tcp://node{node}:{port}" for node in NODES}
    cluster = ",".join(f"{node}={endpoint}" for node, endpoint in addresses.items())
    serve = [*with_hosts_file, *LESSOR, "serve", "--cluster", cluster]
    nodes = [
        subprocess.Popen(
            [*serve, "--node-id", str(node), "--bind", f"127.0.0.1{node}", "--data", str(tmp_path / str(node))]
        )
        for node in NODES
    ]
    try:
        endpoints = ["--endpoints", ",".join(addresses.values())]
        until(lambda: run([*with_hosts_file, *LESSOR, "status", *endpoints]).returncode == 0, "the service to be ready")
        done = run([*with_hosts_file, *LESSOR, "lock", *endpoints, "job", "--", "echo", "held"])
        assert done.stdout == "held\n", done.stderr
        assert is_watched([*with_hosts_file, *LESSOR], endpoints, tmp_path / "output")
    finally:
        for node in nodes:
            node.terminate()
            node.wait()


SLOW_LOOKUP = """
import fcntl, socket, struct
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH14x", b"lo", 1))  # SIOCSIFFLAGS: up
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))  # receives each query, and never responds

import lessor
with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
    client.acquire("before").release()
    client._connection.run_step(lambda: client._connection._engine._pump._dealer("tcp://node9:7411"))
    assert b"node9" in server.recv(512)
    client.acquire("meanwhile", timeout=20).release()
    print("held")
"""


def test_a_slow_lookup_of_a_host_named_by_a_node_does_not_delay_the_given_endpoints(tmp_path: Path) -> None:
    resolver = tmp_path / "resolv.conf"
    resolver.write_text("nameserver 127.0.0.1\noptions timeout:30 attempts:1\n")
    alone = [*OWN, "--net", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', str(resolver)]
    if not shutil.which("unshare") or run([*alone, "true"]).returncode:
        pytest.skip("this machine does not allow a separate network for a process")
    done = run([*alone, sys.executable, "-c", SLOW_LOOKUP])
    assert done.stdout == "held\n", done.stderr
