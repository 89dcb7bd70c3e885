"""What the client assumes about the interpreter (decision 16), what would break otherwise, and which test checks it.

The tests in this module need no node.

CPython:

- Each `with` looks up `__exit__` anew, in the same frame, before it calls `__enter__`. Otherwise, blocks would be
  paired by thread (`test_with_looks_up_exit_before_each_enter`).
- So does `ExitStack`, directly or through known helper functions. Otherwise, the same would apply to it
  (`test_exit_stack_looks_up_exit_before_each_enter`).
- A frame keeps its `id` until it returns, and `f_lasti` advances. Otherwise, a nested block would hang instead of
  raising `LockMisused` (`test_a_frame_keeps_its_identity_while_suspended`).
- Reference counting frees the bound `__exit__` when the statement ends. Otherwise, an interrupted exit would hold its
  lease until the next collection (`test_a_statement_is_freed_with_its_bound_exit`).
- Signal handlers run only at a function's start, a backward jump, or the return from C. Otherwise, an exception from
  a handler could leak a lease (`test_a_program_whose_jobs_hit_their_time_limit_can_keep_taking_the_lock`).
- The GIL makes single operations on lists and dictionaries atomic. Otherwise, two threads could both release one
  acquisition (`test_the_gil_is_enabled`, `test_of_two_exits_for_one_entry_one_is_refused`).
- `exec` resets the flag that records an unhandled `KeyboardInterrupt`, and raising one inside `exec` sets it.
  Otherwise, Ctrl-C would exit with 1 instead of SIGINT (`test_an_open_client_does_not_change_the_exit_status`).
- `multiprocessing` workers have a `_parent_pid`, and run `util.Finalize` callbacks. Otherwise, a worker's leases
  would outlive it until they expire (`test_a_multiprocessing_job_releases_its_leases_at_its_end`).
- Daemon threads still run during `atexit` handlers. Otherwise, leases would not be released at exit
  (`test_exit_handlers_can_still_use_the_client`).
- `asyncio._get_running_loop` exists. Otherwise, `lessor.lock` would raise `AttributeError`
  (`test_the_blocking_lock_warns_inside_an_event_loop_only_if_it_has_to_wait`, in `tests/client/api/`).
- On Windows, the main thread makes pending calls where it runs signal handlers, and `_PyOS_SigintEvent` wakes
  `time.sleep`. Otherwise, `on_lost="terminate"` would exit after a second, even if a handler could run or had started
  (`test_a_lost_holder_stops_whatever_its_main_thread_is_doing`, in `tests/windows/`).
- Debuggers skip threads marked `pydev_do_not_trace`. Otherwise, a breakpoint would stop renewals
  (`test_lease_is_renewed_at_a_debugpy_breakpoint`).

gevent and eventlet:

- A thread's hub is found in `gevent._hub_local` or `eventlet.hubs._threadlocal`. Otherwise, a wait would block every
  greenlet, and greenlets would share a reentrant lock (`test_the_hub_is_detected`).
- Only a thread's main greenlet has no parent. Otherwise, locks would have the wrong owner
  (`test_the_hub_is_detected`).
- `gevent.monkey.get_original` returns native threads and locks, whenever the patching happens. Otherwise, a busy
  greenlet would stop renewals (`test_greenlets_share_a_client`).
- The client's threads reach patched modules only through `platforms/native.py`. Otherwise, a thread that is inside a
  hub at exit can crash the process (`test_native_threads_create_no_hub`).
- gevent's `run_callback_threadsafe` wakes a hub from a native thread. Otherwise, waits would last until their timeout
  (`test_greenlets_share_a_client`).
- Green threads do not replace the C function `PyThread_get_thread_ident`. Otherwise, threads patched by eventlet
  would be accepted, and could deadlock (`test_threads_patched_by_eventlet_are_refused_with_a_remedy`).
"""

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


def test_the_gil_is_enabled() -> None:
    assert sys._is_gil_enabled(), "the client has not been checked on a free-threaded build"


def test_only_one_module_inspects_frames() -> None:
    pattern = re.compile(r"_getframe|currentframe|\.f_back")
    found = [path.name for path in (ROOT / "client").rglob("*.py") if pattern.search(path.read_text(encoding="utf-8"))]
    assert found == ["with_statement.py"]


@pytest.mark.slow
def test_the_list_of_assumptions_names_existing_tests() -> None:
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    names = re.findall(r"`(test_\w+)`", __doc__)
    assert names
    assert [name for name in names if f"def {name}(" not in sources] == []
