"""Fixtures for CLI tests: a terminal of fixed width, and a single-node service."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.client.ops.status import query_status

from ..support.sockets import free_port
from ..support.waiting import until
from .commands import Run, run_main


@pytest.fixture(autouse=True)
def _fixed_width(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "100")


@pytest.fixture
def service() -> Iterator[str]:
    """The endpoint of an in-process service. Each test gets its own, so leaked leases cannot block other tests."""
    with lessor.embedded() as node:

        def is_ready() -> bool:  # the status lags behind the log entry that assigns the cluster ID
            status = query_status([node.endpoints])
            return status.healthy and status.responses[0].identity != 0

        until(is_ready, "the node leads, and reports its cluster's identity")
        yield node.endpoints


@pytest.fixture
def client(service: str) -> Iterator[lessor.Client]:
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
    """The `serve` arguments for a single-node cluster."""
    return ["serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data", str(tmp_path / "data")]
