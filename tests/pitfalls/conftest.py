"""Fixtures for the regression tests: one node per module and one namespace per test."""

import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ..support.timeouts import EXTEND_CLOSE_TIMEOUTS, extended_close_timeouts

Make = Callable[[], lessor.Client]
Run = Callable[[str], "subprocess.CompletedProcess[str]"]


@pytest.fixture(autouse=True)
def long_timeouts() -> Iterator[None]:
    """Give clients unlimited time to release their leases."""
    with extended_close_timeouts():
        yield


@pytest.fixture
def namespace(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)[:200]


@pytest.fixture
def make(node: Embedded, namespace: str) -> Iterator[Make]:
    """Return a factory for clients, which are closed after the test."""
    clients: list[lessor.Client] = []

    def connect() -> lessor.Client:
        clients.append(lessor.connect(node.endpoints, namespace))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def client(make: Make) -> lessor.Client:
    return make()


@pytest.fixture
def run(node: Embedded, namespace: str) -> Run:
    """Return a function that runs a program in a subprocess, passing it the endpoints and the namespace."""

    def start(program: str) -> "subprocess.CompletedProcess[str]":
        argv = [sys.executable, "-c", EXTEND_CLOSE_TIMEOUTS + program, node.endpoints, namespace]
        return subprocess.run(argv, capture_output=True, text=True, timeout=120, check=False)

    return start
