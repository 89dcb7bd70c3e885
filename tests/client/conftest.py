"""What client tests share: a node for each file, a client for each test, and ample time to release at the end.

Each test that defines a coroutine runs on uvloop, too.
"""

import inspect
from collections.abc import Iterator
from types import CodeType

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ..support.patience import unhurried_ends
from .loops import LOOPS

READ_SOCKETS = ("test_aio.py", "test_event_loops.py", "test_watches.py")
"""These also run on a loop without `add_reader`, which changes only how sockets are watched."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if _defines_coroutine(metafunc.function.__code__):
        others = ["uvloop", "no-readers"] if metafunc.definition.path.name in READ_SOCKETS else ["uvloop"]
        kinds = ["asyncio", *[pytest.param(name, marks=pytest.mark.deep) for name in others]]
        metafunc.parametrize("loop_kind", kinds, indirect=True)


def _defines_coroutine(code: CodeType) -> bool:
    inner = [each for each in code.co_consts if isinstance(each, CodeType)]
    return any(each.co_flags & inspect.CO_COROUTINE or _defines_coroutine(each) for each in inner)


@pytest.fixture(autouse=True)
def loop_kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Choose the loop that `asyncio.run` creates."""
    if hasattr(request, "param"):
        monkeypatch.setattr("asyncio.events.new_event_loop", LOOPS[request.param])


@pytest.fixture(autouse=True)
def unhurried() -> Iterator[None]:
    with unhurried_ends():
        yield


@pytest.fixture(scope="module")
def node() -> Iterator[Embedded]:
    with lessor.embedded() as embedded:
        yield embedded
        assert embedded.failure is None


@pytest.fixture
def client(node: Embedded, request: pytest.FixtureRequest) -> Iterator[lessor.Client]:
    """Return a client of a namespace that no other test uses."""
    with lessor.connect(node.endpoints, request.node.name[:200]) as connected:
        yield connected
