"""Shared fixtures: a node per module, a client per test, and generous close timeouts.

Every test that defines a coroutine also runs on uvloop.
"""

import inspect
from collections.abc import Iterator
from types import CodeType

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ..support.timeouts import extended_close_timeouts
from .loops import LOOPS


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if _defines_coroutine(metafunc.function.__code__):
        kinds = ["asyncio", pytest.param("uvloop", marks=pytest.mark.deep)]
        metafunc.parametrize("loop_kind", kinds, indirect=True)


def _defines_coroutine(code: CodeType) -> bool:
    inner = [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    return any(constant.co_flags & inspect.CO_COROUTINE or _defines_coroutine(constant) for constant in inner)


@pytest.fixture(autouse=True)
def loop_kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Choose the loop that `asyncio.run` creates."""
    if hasattr(request, "param"):
        monkeypatch.setattr("asyncio.events.new_event_loop", LOOPS[request.param])


@pytest.fixture(autouse=True)
def long_close_timeouts() -> Iterator[None]:
    with extended_close_timeouts():
        yield


@pytest.fixture(autouse=True)
def patient_engine_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let tests read the log right after an event, even if the machine stalls."""
    monkeypatch.setattr("lessor.client.runtime.engine_log.WAIT_S", 60)


@pytest.fixture
def long_grace_periods(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the service confirm a timeout or a cancel even if the machine stalls, so that the outcome is definite."""
    monkeypatch.setattr("lessor.client.sansio.acquire.RESPONSE_GRACE_MS", 60_000)
    # Patch the originals last, or a module that is first imported here would keep the long value.
    for module in ("shared.waiting", "sansio.acquire"):
        monkeypatch.setattr(f"lessor.client.{module}.WITHDRAW_GRACE_MS", 60_000)


@pytest.fixture
def client(node: Embedded, request: pytest.FixtureRequest) -> Iterator[lessor.Client]:
    """Return a client of a namespace that no other test uses."""
    with lessor.connect(node.endpoints, request.node.name[:200]) as connection:
        yield connection
