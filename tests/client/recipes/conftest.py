"""Shared fixtures: clients that must leave nothing behind, and background threads."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ..clients import clients


@pytest.fixture
def make(node: Embedded, request: pytest.FixtureRequest) -> Iterator[Callable[..., lessor.Client]]:
    with clients(node, request.node.name[:200]) as connect:
        yield connect
    with lessor.connect(node.endpoints, request.node.name[:200]) as observer:
        leftovers = [lease for lease in observer.leases() if not lease.detached]
        assert (leftovers, observer.registers()) == ([], []), "nothing is left behind"
    assert node.failure is None


@pytest.fixture
def one(make: Callable[..., lessor.Client]) -> lessor.Client:
    return make(holder="one")


@pytest.fixture
def other(make: Callable[..., lessor.Client]) -> lessor.Client:
    return make(holder="other")


@pytest.fixture
def background() -> Callable[..., "Future[Any]"]:
    """Runs calls in daemon threads, which do not delay the end of the tests."""

    def submit(call: Callable[..., Any], *arguments: Any) -> "Future[Any]":
        future: Future[Any] = Future()

        def run() -> None:
            try:
                future.set_result(call(*arguments))
            except BaseException as error:  # noqa: BLE001 - the caller gets it from the future
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future

    return submit
