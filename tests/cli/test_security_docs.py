"""The guides to keys, replacement and restore work as written. Each host is a local directory and port."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.client.ops.status import query_status
from lessor.transport.security.keys import read_client_credentials, read_private

from ..docs.manual import example
from ..support.one_server import commands_of, typed
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .commands import finish, lessor_process, read_until

pytestmark = pytest.mark.deep

SSH_STUBS = r"""
set -euo pipefail
ssh() { local host=$1; shift; "${@/#\//$HOSTS/$host/}"; }
scp() { local to=${!#}; cp "${@:1:$#-1}" "$HOSTS/${to/:/}"; }
"""


def steps(*snippets: str) -> list[str]:
    """Return the commands of the section that has an example with these snippets."""
    return [commands_of(block) for block in example(*snippets).section()]


def setup_steps() -> tuple[str, str, str]:
    """Return the commands that make the keys, start a node, and use the cluster."""
    make = typed("lessor keys new service node-1 node-2 node-3 alice") + typed("scp -p keys/*.pub")
    # The test's nodes stay on loopback, where an empty one waits only with --join.
    serve = typed("lessor serve --node-id 1", "--bind '*'").replace("--bind '*'", "--join --keys /etc/lessor/keys")
    return make, serve, example("keys/alice.key", "lessor init").text


class Deployment:
    """The operator's shell, and the three hosts."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.endpoints = free_endpoints(3)
        self.nodes: dict[int, subprocess.Popen[str]] = {}
        self.exports = ""
        for node in self.endpoints:
            (root / f"h{node}/etc/lessor/keys").mkdir(parents=True)

    def localize(self, text: str) -> str:
        return re.sub(r"h(\d):7411", lambda match: self.endpoints[int(match[1])].removeprefix("tcp://"), text)

    def run_block(self, block: str) -> None:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        result = subprocess.run(
            ["bash", "-c", SSH_STUBS + self.localize(self.exports + block)],
            cwd=self.root,
            env=os.environ | {"HOSTS": str(self.root), "PATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == 0, (block, result.stdout, result.stderr)
        self.exports += "".join(re.findall(r"^export .*\n", block, re.MULTILINE))

    def restart(self, serve: str) -> None:
        """Start the nodes, or restart them one after another."""
        for node in self.endpoints:
            if node in self.nodes:
                self.nodes[node].terminate()
                finish(self.nodes[node])
            self.start(node, serve)
        until(lambda: self.count_accepting("alice") == 3, "all nodes respond")

    def start(self, node: int, serve: str) -> None:
        line = self.localize(serve).replace("--node-id 1", f"--node-id {node}")
        args = [f"{self.root}/h{node}{arg}" if arg.startswith("/") else arg for arg in shlex.split(line)]
        self.nodes[node] = lessor_process(*args[1:])
        assert str(self.root) not in read_until(self.nodes[node], "listens at"), "it warns of a file"

    def kill(self, node: int) -> None:
        process = self.nodes.pop(node)
        process.kill()
        finish(process)

    def destroy(self, node: int) -> None:
        """Kill a node and delete its data."""
        self.kill(node)
        shutil.rmtree(self.root / f"h{node}/var/lib/lessor")

    def connect(self) -> lessor.Client:
        return lessor.connect(list(self.endpoints.values()), key=self.root / "keys/alice.key")

    def count_accepting(self, name: str) -> int:
        return len(query_status(list(self.endpoints.values()), 60, self.root / "keys" / f"{name}.key").responses)


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path)
    yield deployment
    for process in deployment.nodes.values():
        process.kill()
        finish(process)


@pytest.mark.timeout(300)
def test_keys_are_set_up_changed_and_rotated_as_documented(deployment: Deployment) -> None:
    keys = deployment.root / "keys"
    make, serve, use = setup_steps()
    deployment.run_block(make)
    assert sorted(path.name for path in deployment.root.glob("h2/etc/lessor/keys/*.key")) == [
        "node-2.key",
        "service.key",
    ]
    deployment.restart(serve)
    deployment.run_block(use)

    for snippet in ("lessor keys new bob", "lessor keys allow bob --sessions", "lessor keys revoke bob"):
        deployment.run_block(typed(snippet))

    add, remove = example("lessor keys new carl").text, example("rm keys/carl.pub").text
    deployment.run_block(add)
    assert deployment.count_accepting("carl") == 3
    deployment.run_block(remove)
    until(lambda: not deployment.count_accepting("carl"), "carl is refused")

    old = read_private(keys / "service.key").public
    for step in steps("lessor keys new service --replace"):
        deployment.run_block(step)
        deployment.restart(serve)
    deployment.run_block(use)
    deployment.run_block(add.replace("carl", "dora"))
    assert deployment.count_accepting("dora") == 3
    assert [
        old in read_client_credentials(keys / f"{name}.key").service_keys for name in ("alice", "node-1", "dora")
    ] == [False] * 3


def test_a_node_is_replaced_and_a_backup_is_restored_as_documented(deployment: Deployment) -> None:
    make, serve, use = setup_steps()
    deployment.run_block(make)
    deployment.restart(serve)
    deployment.run_block(use)
    with deployment.connect() as client:
        lease = client.acquire("report", ttl=120, detached=True)
        lease.write(b"saved")

    deployment.destroy(2)
    deployment.start(2, serve)
    deployment.run_block(typed("lessor member replace 2\n") + typed("lessor member list"))
    deployment.destroy(3)  # the replacement is now needed for a quorum
    with deployment.connect() as client:
        assert client.validate(lease.token)

    deployment.run_block(typed("lessor backup monday.lessor"))
    deployment.kill(1)  # leaves its write-ahead logs behind
    deployment.destroy(2)
    deployment.run_block(typed("lessor restore monday.lessor", "--into ./new"))
    deployment.run_block(typed("/opt/lessor/bin/lessor restore").replace("/opt/lessor/bin/", ""))
    assert [path.stat().st_mode & 0o777 for path in deployment.root.glob("h?/var/lib/lessor")] == [0o700] * 3
    deployment.restart(serve)
    with deployment.connect() as client:
        assert client.read_register("report").data == b"saved"
        assert client.try_acquire("unused") is None, "grants are paused for --longest-lease"
