"""What the client assumes about the interpreter, checked without a node. Decision 16 lists the assumptions."""

import asyncio
import gc
import re
import sys
import weakref
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack

import pytest

from lessor.client.aio.base_lock import BaseLock as AsyncBaseLock
from lessor.client.runtime.with_statement import WithStatement
from lessor.client.sync.base_lock import BaseLock

from ...support.project import ROOT


class RecordingLock(BaseLock):
    """Records the statements that are entered and exited."""

    def __init__(self) -> None:
        self.entered, self.exited = [], []

    def _enter_statement(self, statement, call_site):
        self.entered.append(statement)
        return call_site

    def _exit_statement(self, *_, statement):
        self.exited.append(statement)


class AsyncRecordingLock(AsyncBaseLock):
    __init__ = RecordingLock.__init__

    async def _enter_statement(self, statement, call_site):
        return RecordingLock._enter_statement(self, statement, call_site)

    async def _exit_statement(self, *_, statement):
        self.exited.append(statement)


REPETITIONS = 100
"""Enough for the interpreter to specialize the bytecode, which might cache a lookup."""


def assert_paired(lock: RecordingLock | AsyncRecordingLock) -> None:
    assert lock.entered == lock.exited
    assert len(set(lock.entered)) == REPETITIONS
    assert not any(statement.manual for statement in lock.entered)


def test_with_looks_up_exit_before_each_enter() -> None:
    lock, async_lock = RecordingLock(), AsyncRecordingLock()

    async def main() -> None:
        for _ in range(REPETITIONS):
            with lock:
                async with async_lock:
                    pass

    asyncio.run(main())
    assert_paired(lock)
    assert_paired(async_lock)


def test_exit_stack_looks_up_exit_before_each_enter() -> None:
    lock, async_lock = RecordingLock(), AsyncRecordingLock()

    async def main() -> None:
        for _ in range(REPETITIONS):
            with ExitStack() as stack:
                stack.enter_context(lock)
            async with AsyncExitStack() as async_stack:
                await async_stack.enter_async_context(async_lock)

    asyncio.run(main())
    assert_paired(lock)
    assert_paired(async_lock)


def test_a_frame_keeps_its_identity_while_suspended() -> None:
    def hold() -> Iterator[object]:
        with RecordingLock() as call_site:
            yield call_site
            yield WithStatement.is_on_stack(call_site)

    generator = hold()
    call_site = next(generator)
    assert not WithStatement.is_on_stack(call_site)
    assert next(generator) is True
    generator.close()


@pytest.fixture
def without_cycle_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("without_cycle_collector")
def test_a_statement_is_freed_with_its_bound_exit() -> None:
    lock = RecordingLock()
    with lock:
        statement = weakref.ref(lock.entered.pop())
        assert statement() is not None
    lock.exited.clear()
    assert statement() is None


@pytest.mark.skipif(sys.version_info < (3, 13), reason="older versions always have the GIL")
def test_the_gil_is_enabled() -> None:
    assert sys._is_gil_enabled(), "the client has not been checked on a free-threaded build"


def test_only_one_module_inspects_frames() -> None:
    pattern = re.compile(r"_getframe|currentframe|\.f_back")
    found = [path.name for path in (ROOT / "client").rglob("*.py") if pattern.search(path.read_text(encoding="utf-8"))]
    assert found == ["with_statement.py"]


def test_the_decision_record_names_existing_tests() -> None:
    record = (ROOT / "docs/decisions/0016-interpreter-assumptions.md").read_text(encoding="utf-8")
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    names = re.findall(r"`(test_\w+)`", record)
    assert names
    assert [name for name in names if f"def {name}(" not in sources] == []
