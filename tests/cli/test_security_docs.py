"""The commands in docs/security.md work as typed. Each host is a directory and a port of this machine."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.client.status import ask_status
from lessor.transport.security.keys import read_client, read_private

from ..support.project import ROOT
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .commands import finish, lessor_process, read_until
from .test_docs import BLOCK

pytestmark = [pytest.mark.system, pytest.mark.deep]

STAND_INS = r"""
set -euo pipefail
ssh() { local host=$1; shift; "${@/#\//$HOSTS/$host/}"; }
scp() { local to=${!#}; cp "${@:1:$#-1}" "$HOSTS/${to/:/}"; }
"""


def blocks(heading: str) -> list[str]:
    section = (ROOT / "docs/security.md").read_text(encoding="utf-8").partition(f"# {heading}\n")[2]
    found = BLOCK.findall(re.split(r"^##+ ", section, flags=re.MULTILINE)[0])
    assert found, heading
    return found


class Site:
    """The operator's shell, and the three hosts."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.endpoints = free_endpoints(3)
        self.nodes: dict[int, subprocess.Popen[str]] = {}
        self.exports = ""

    def local(self, text: str) -> str:
        return re.sub(r"tcp://h(\d):7411", lambda found: self.endpoints[int(found[1])], text)

    def type(self, block: str) -> None:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        done = subprocess.run(
            ["bash", "-c", STAND_INS + self.local(self.exports + block)],
            cwd=self.root,
            env=os.environ | {"HOSTS": str(self.root), "PATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, (block, done.stdout, done.stderr)
        self.exports += "".join(re.findall(r"^export .*\n", block, re.MULTILINE))

    def restart(self, serve: str) -> None:
        """Start the nodes, or restart them one after another."""
        for node in self.endpoints:
            if node in self.nodes:
                self.nodes[node].terminate()
                finish(self.nodes[node])
            line = self.local(serve).replace("--node-id 1", f"--node-id {node}")
            words = [f"{self.root}/h{node}{word}" if word.startswith("/") else word for word in shlex.split(line)]
            self.nodes[node] = lessor_process(*words[1:])
            assert str(self.root) not in read_until(self.nodes[node], "listens at"), "it warns of a file"
        until(lambda: self.accepting("alice") == 3, "all nodes answer")

    def accepting(self, name: str) -> int:
        return len(ask_status(list(self.endpoints.values()), 60, self.root / "keys" / f"{name}.key").answers)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    for process in site.nodes.values():
        process.kill()
        finish(process)


@pytest.mark.timeout(300)
def test_keys_are_set_up_changed_and_rotated_as_documented(site: Site) -> None:
    keys = site.root / "keys"
    make, serve, use = blocks("Set-up")
    site.type(make)
    assert sorted(path.name for path in site.root.glob("h2/etc/lessor/keys/*.key")) == ["node-2.key", "service.key"]
    site.restart(serve)
    site.type(use)

    for block in (*blocks("What a client may do"), *blocks("How much a client may use")):
        site.type(block)

    add, remove = blocks("Adding, replacing and removing keys")
    site.type(add)
    assert site.accepting("carl") == 3
    site.type(remove)
    until(lambda: not site.accepting("carl"), "carl is refused")

    old = read_private(keys / "service.key").public
    for step in blocks("Replacing the key of the service"):
        site.type(step)
        site.restart(serve)
    site.type(use)
    site.type(add.replace("carl", "dora"))
    assert site.accepting("dora") == 3
    assert [old in read_client(keys / f"{name}.key").services for name in ("alice", "node-1", "dora")] == [False] * 3
