"""Runs the three replicas of examples/replicas as processes."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from lessor.core.endpoints import parse_cluster

from ..cli.commands import run_process
from ..support.children import default_signal_handling
from ..support.http_client import get
from ..support.project import ROOT
from ..support.sockets import HOST, free_endpoints
from ..support.waiting import until

EXAMPLE = ROOT / "examples/replicas"


class Replicas:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        self.cluster = ",".join(f"{node}={endpoint}" for node, endpoint in free_endpoints(3).items())
        self.listeners = {node: stack.enter_context(socket.create_server((HOST, 0))) for node in (1, 2, 3)}
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int, **extra: str) -> None:
        variables = {"NODE_ID": str(node), "CLUSTER": self.cluster, "DATA_DIR": str(self.folder / str(node))}
        fd = self.listeners[node].fileno()
        with default_signal_handling():
            process = subprocess.Popen(
                [sys.executable, "-m", "uvicorn", "app:app", f"--app-dir={EXAMPLE}", f"--fd={fd}", "--no-access-log"],
                env=os.environ | variables | {"TTL": "2"} | extra,
                pass_fds=[fd],
            )
        self.running[node] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def start_all(self) -> None:
        for node in self.listeners:
            self.start(node)
        result = run_process("init", "--endpoints", ",".join(parse_cluster(self.cluster).values()))
        assert result.code == 0, result.err

    def get(self, node: int, path: str) -> dict:
        status, body = get(f"http://{HOST}:{self.listeners[node].getsockname()[1]}{path}")
        assert status in (200, 503)
        return json.loads(body) if status == 200 else {}

    def wait_for_primary(self) -> tuple[int, int]:
        """Wait until one replica acts as the primary and all name it. Return its node ID and its token."""

        def find() -> tuple[int, int] | None:
            primaries = [(node, body["token"]) for node in self.running if (body := self.get(node, "/primary"))]
            names = {self.get(node, "/").get("primary") for node in self.running}
            return primaries[0] if len(primaries) == 1 and names == {f"replica{primaries[0][0]}"} else None

        return until(find, "the replicas to agree on a primary")


@pytest.fixture
def replicas(tmp_path: Path) -> Iterator[Replicas]:
    with ExitStack() as stack:
        yield Replicas(tmp_path, stack)


@pytest.mark.deep
def test_another_replica_takes_over_when_the_primary_is_killed_or_its_node_fails(replicas: Replicas) -> None:
    replicas.start_all()
    first, first_token = replicas.wait_for_primary()
    killed = replicas.running.pop(first)
    killed.kill()
    killed.wait()
    second, second_token = replicas.wait_for_primary()
    assert second_token > first_token

    replicas.start(first)
    replicas.wait_for_primary()
    failing = replicas.running.pop(second)
    (replicas.folder / str(second)).rename(replicas.folder / "moved")
    until(lambda: failing.poll() is not None, "the replica to shut down because its node has failed")
    assert replicas.wait_for_primary()[1] > second_token


@pytest.mark.deep
def test_a_replica_that_lost_its_volume_can_rejoin(replicas: Replicas, capfd: pytest.CaptureFixture[str]) -> None:
    replicas.start_all()
    replicas.wait_for_primary()
    endpoints = parse_cluster(replicas.cluster)
    replicas.running[2].kill()
    replicas.running[2].wait()
    (replicas.folder / "2").rename(replicas.folder / "lost")

    replicas.start(2, DATA_DIR=str(replicas.folder / "1"))
    assert replicas.running[2].wait(60) != 0
    errors = capfd.readouterr().err
    assert "replica2 cannot start: " in errors
    assert "Traceback" not in errors

    replicas.start(2)
    assert replicas.get(2, "/primary") == {}  # this waits until the replica has started
    result = run_process("member", "replace", "2", "--endpoints", f"{endpoints[1]},{endpoints[3]}")
    assert result.code == 0, result.err
    replicas.wait_for_primary()


def test_the_compose_file_has_only_the_members_and_a_volume_for_each() -> None:
    compose = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())
    for name, service in compose["services"].items():
        environment = service["environment"]
        members = parse_cluster(environment["CLUSTER"])
        assert len(members) == len(compose["services"]) == 3
        assert members[environment["NODE_ID"]] == f"tcp://{name}:7411"
        assert f"{name}:{environment['DATA_DIR']}" in service["volumes"]
        assert name in compose["volumes"]
