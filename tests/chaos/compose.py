"""A Docker Compose cluster for the chaos tests, whose nodes and clients can be killed and restarted."""

import atexit
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from lessor.core.limits import PORTS_PER_NODE
from lessor.transport.ports import _reserve

from ..support.sockets import is_free
from ..support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
IMAGE = "lessor:chaos"  # differs from the default in compose.yaml, so tests never overwrite a user's image


@cache
def port_prefix() -> str:
    """Reserve the published ports and return their leading digits. They stay reserved even while a node is down."""
    for prefix in range(101, 320):
        ports = range(100 * prefix + 10, 100 * prefix + 60)
        with ExitStack() as stack:
            bases = ports[::PORTS_PER_NODE]
            reserved = [stack.enter_context(each) for each in takewhile(bool, map(_reserve, bases))]
            if len(reserved) == len(bases) and all(map(is_free, ports)):
                atexit.register(stack.pop_all().close)
                return str(prefix)
    raise AssertionError("there are no free ports for a compose cluster")


def compose_command() -> list[str]:
    """Return the compose command, or skip the test if Docker or Compose is unavailable."""
    if not shutil.which("docker"):
        pytest.skip("no `docker` command on this machine")
    if run(["docker", "info"], check=False).returncode != 0:
        pytest.skip("no Docker engine responds on this machine")
    for command in (["docker", "compose"], ["docker-compose"]):
        if shutil.which(command[0]) and run([*command, "version"], check=False).returncode == 0:
            return command
    pytest.skip("neither `docker compose` nor `docker-compose` on this machine")


def run(
    command: list[str], *, check: bool = True, timeout: float = 60, variables: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"LESSOR_IMAGE": IMAGE, "LESSOR_PORTS": port_prefix()} | (variables or {})
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert not check or done.returncode == 0, f"{' '.join(command)}\n{done.stdout}\n{done.stderr}"
    return done


class Cluster:
    """Three nodes in their own compose project, plus a container on their network for running `lessor` commands."""

    def __init__(self, project: str) -> None:
        self.project = project
        self.command = [*compose_command(), "--project-name", project]
        self.nodes = (1, 2, 3)
        self.clients: list[str] = []

    def block_name_servers(self, container: str) -> None:
        """Make DNS lookups in this container hang if Docker does not know the name, as with a dead node."""
        process = run(["docker", "inspect", "--format", "{{.State.Pid}}", container]).stdout.strip()
        rule = ["iptables", "-I", "OUTPUT", "-p", "udp", "--dport", "53", "!", "-d", "127.0.0.0/8", "-j", "DROP"]
        run(["nsenter", "--target", process, "--net", *rule])

    def compose(self, *arguments: str, timeout: float = 60, check: bool = True) -> str:
        return run([*self.command, *arguments], timeout=timeout, check=check).stdout

    def start(self) -> None:
        self.compose("build", timeout=400)
        self.compose("up", "-d", timeout=120)
        assert self.init_result() == "0"
        self.speaker = self.client("speaker", "--entrypoint", "sleep", "client", "infinity")

    def init_result(self) -> str:
        """Wait for the `init` service to exit, and return its exit code."""
        return run(["docker", "wait", self.compose("ps", "--all", "-q", "init").strip()], timeout=150).stdout.strip()

    def remove(self) -> None:
        """Print the logs, which pytest shows if the test failed, and tear down the cluster."""
        print(self.compose("logs", "--no-color", "--tail", "100", check=False))
        for name in self.clients:
            run(["docker", "rm", "--force", "--volumes", name], check=False)
        self.compose("down", "--volumes", "--remove-orphans", "--timeout", "2", timeout=120)

    def client(self, name: str, *arguments: str) -> str:
        """Start a long-running container on the nodes' network and return its name."""
        name = f"{self.project}-{name}"
        self.clients.append(name)
        self.compose("run", "--detach", "--no-deps", "--name", name, *arguments)
        return name

    def lessor(self, *arguments: str, timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a `lessor` command to completion. The caller is responsible for checking the exit code."""
        return run(["docker", "exec", self.speaker, "lessor", *arguments], check=False, timeout=timeout)

    def from_outside(self, command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a `lessor` command on the host, which can reach the nodes only through their published ports."""
        endpoints = ",".join(f"tcp://127.0.0.1:{port_prefix()}{node}1" for node in self.nodes)
        return run([sys.executable, "-m", "lessor", command, "--endpoints", endpoints, *arguments], check=False)

    def run_json(self, *arguments: str) -> Any:
        """Run a `lessor` command with `--json` and return the parsed output, or None if it printed no valid JSON."""
        try:
            return json.loads(self.lessor(*arguments, "--json").stdout)
        except json.JSONDecodeError:
            return None

    def leader(self, *, other_than: int | None = None) -> int:
        """Wait for a leader other than `other_than`."""

        def found() -> int | None:
            nodes = (self.run_json("status") or {}).get("nodes", [])
            leaders = [node["id"] for node in nodes if node["role"] == "leader" and node["id"] != other_than]
            return leaders[0] if len(leaders) == 1 else None

        return until(found, f"a leader other than {other_than}", timeout=60)

    def role(self, node: int) -> str | None:
        nodes = (self.run_json("status") or {}).get("nodes", [])
        return next((found["role"] for found in nodes if found["id"] == node), None)

    def container(self, node: int) -> str:
        return self.compose("ps", "-q", f"node{node}").strip()

    def kill(self, node: int) -> None:
        run(["docker", "kill", self.container(node)])

    def restart(self, node: int) -> None:
        self.compose("start", f"node{node}")
