"""Fixtures for CLI tests: a terminal of fixed width, and a single-node service."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.client.shared.settings.location import KEY_VARIABLE

from ..support.nodes import running_node
from ..support.sockets import free_port
from .commands import Run, run_main


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "shared_node: `service` is the module's node, with a namespace for each test")
    config.addinivalue_line("markers", "own_node: overrides `shared_node`, for a test that looks beyond its namespace")


@pytest.fixture(autouse=True)
def _fixed_width(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "100")


@pytest.fixture(autouse=True)
def _restore_key() -> Iterator[None]:
    """A command that runs in this process exports its --key, which later tests would then use."""
    before = os.environ.get(KEY_VARIABLE)
    yield
    os.environ.pop(KEY_VARIABLE, None)
    if before is not None:
        os.environ[KEY_VARIABLE] = before


@pytest.fixture
def service(request: pytest.FixtureRequest) -> Iterator[str]:
    """The endpoint of an in-process service, on which leaked leases cannot block other tests.

    Each test gets its own node. With the mark `shared_node`, it gets a URL with its own namespace instead.
    """
    if request.node.get_closest_marker("shared_node") and not request.node.get_closest_marker("own_node"):
        yield request.getfixturevalue("namespace_url")
    else:
        with running_node() as node:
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
