"""Fixtures for the tests of the commands: an environment without LESSOR_… variables, and a service of one node."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.client.status import ask_status

from ..support.sockets import free_port
from ..support.waiting import until
from .commands import Run, run_main


@pytest.fixture(autouse=True)
def _plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("LESSOR_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("COLUMNS", "100")


@pytest.fixture
def service() -> Iterator[str]:
    """The endpoint of a service in this process. Each test has its own: what a failed one holds blocks no other."""
    with lessor.embedded() as node:

        def is_ready() -> bool:  # the status lags behind the log, which gives a new cluster its identity
            status = ask_status([node.endpoints])
            return status.healthy and status.answers[0].identity != 0

        until(is_ready, "the node leads, and reports its cluster's identity")
        yield node.endpoints


@pytest.fixture
def client(service: str) -> Iterator[lessor.Client]:
    """A client of the service."""
    with lessor.connect(service, holder="tester") as connected:
        yield connected


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str]) -> Run:
    """Run a command in this process."""
    return lambda *arguments: run_main(capfd, *arguments)


@pytest.fixture
def endpoint() -> str:
    return f"tcp://127.0.0.1:{free_port()}"


@pytest.fixture
def arguments(endpoint: str, tmp_path: Path) -> list[str]:
    """The arguments of a node that is the only one in its cluster."""
    return ["serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data", str(tmp_path / "data")]
