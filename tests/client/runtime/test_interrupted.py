"""An exception from a signal handler, such as a time limit, leaks no lease wherever it interrupts the client."""

import dis
import gc
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from types import CodeType, FrameType
from typing import Any, Self

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.children import read_program
from ...support.waiting import until
from ..marking_calls import MARKING_CALLS, list_marks

pytestmark = pytest.mark.deep

leaves_sockets_to_the_collector = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


class TimeLimit(Exception):
    """Raised by a signal handler."""


@cache
def _instructions(code: CodeType) -> dict[int, str]:
    return {each.offset: each.opname for each in dis.get_instructions(code)}


class Interruption:
    """Raises an error at the nth point in client code where Python may run a signal handler.

    These points are the start of a function, a backward jump, and the return from a call into C.
    """

    def __init__(self, at: int, error: type[BaseException] = TimeLimit) -> None:
        self._error = error
        self.points = 0
        self.where = ""
        self._at = at
        self._called: dict[FrameType, bool] = {}

    def __enter__(self) -> Self:
        sys.settrace(self._enter_function)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)
        self._called.clear()  # a reference to a frame keeps its variables alive

    def _enter_function(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        if frame.f_back is not None:
            self._called[frame.f_back] = False
        if f"{os.sep}client{os.sep}" not in frame.f_code.co_filename or "tests" in frame.f_code.co_filename:
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        if frame.f_code.co_qualname != "Lease.__enter__":  # until it starts, the `with` is not entered
            self._interruption_point(frame)
        return self._step

    def _step(self, frame: FrameType, event: str, _argument: Any) -> Any:
        if event == "opcode":
            opname = _instructions(frame.f_code).get(frame.f_lasti, "")
            if self._called.pop(frame, False) or opname.startswith("JUMP_BACKWARD"):
                self._interruption_point(frame)
            if opname.startswith("CALL"):
                self._called[frame] = True
        return self._step

    def _interruption_point(self, frame: FrameType) -> None:
        self.points += 1
        if self.points == self._at:
            self.where = f"{frame.f_code.co_qualname}, line {frame.f_lineno}"
            raise self._error(self.where)


def lock_in_with(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        with client.lock("x", ttl=600, timeout=60):
            pass

    return use


def lease_in_with(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        with client.acquire("x", ttl=600, timeout=60):
            pass

    return use


def semaphore_in_with(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        with client.semaphore("x", 1):
            pass

    return use


def reentrant_lock_twice(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        lock = client.reentrant_lock("x")
        with lock:
            try:
                with lock:
                    pass
            except TimeLimit:
                pass

    return use


def cached_lock_twice(client: lessor.Client) -> Callable[[], object]:
    lock = client.cached_lock("x", ttl=600, timeout=60, tenure=0)

    def use() -> None:
        for _ in range(2):
            with lock:
                pass

    return use


def one_of_a_pool(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        with client.lock_any([("x", 1), ("x", 2)], ttl=600, timeout=60):
            pass

    return use


def wait_for_a_full_pool(client: lessor.Client) -> Callable[[], object]:
    client.once(("x", 1), keep=3600)(lambda: None)()  # unlike a lease, its mark is not listed under "x"
    return lambda: client.lock_any([("x", 1)], ttl=600).acquire(timeout=0.03)


def once_for_a_new_event(client: lessor.Client) -> Callable[[], object]:
    events = itertools.count()
    return client.once(lambda: ("x", next(events)), keep=600, ttl=600, timeout=60)(lambda: None)


def once_with_a_result(client: lessor.Client) -> Callable[[], object]:
    events = itertools.count()
    once = client.once(lambda: ("x", next(events)), keep=600, ttl=600, timeout=60, replay=True, fingerprint=lambda: 1)
    return once(lambda: [1])


def permit_in_with(client: lessor.Client) -> Callable[[], object]:
    limit = client.rate_limit("x", 10_000, per=600, timeout=60)

    def use() -> None:
        with limit, limit:
            pass

    return use


def workers_in_with(client: lessor.Client) -> Callable[[], object]:
    def use() -> None:
        with client.workers([("x", 1), ("x", 2)], 2, ttl=600) as workers:
            workers.take(60)

    return use


@pytest.mark.parametrize(
    "use_of",
    [
        lock_in_with,
        one_of_a_pool,
        pytest.param(wait_for_a_full_pool, marks=leaves_sockets_to_the_collector),
        once_for_a_new_event,
        once_with_a_result,
        permit_in_with,
        workers_in_with,
        lease_in_with,
        semaphore_in_with,
        reentrant_lock_twice,
        cached_lock_twice,
    ],
)
def test_an_exception_at_any_point_leaves_nothing_held(
    client: lessor.Client, use_of: Callable[[lessor.Client], Callable[[], object]]
) -> None:
    use = use_of(client)
    use()
    for at in itertools.count(1):
        interruption = Interruption(at)
        try:
            with interruption:
                use()
        except TimeLimit:
            pass
        if not interruption.where:
            break  # the call ended before this point
        until(lambda: client.describe("x") == [], f"it is free after an exception in {interruption.where}")
    gc.collect()  # or another test would get the warnings
    assert at > 50, "it was interrupted at many points"


@pytest.mark.parametrize("kind", ["both", "replay", "permit", "combined"])
def test_ctrl_c_at_any_point_before_the_work_leaves_no_mark(node: Embedded, client: lessor.Client, kind: str) -> None:
    def work() -> None:
        sys.settrace(None)

    call = MARKING_CALLS[kind](client)(work)
    client.ping()
    for at in itertools.count(1):
        interruption = Interruption(at, KeyboardInterrupt)
        with suppress(KeyboardInterrupt), interruption:
            call()
            assert not interruption.where, "it was swallowed"
        if not interruption.where:
            break
        client.ping()
        until(lambda: not (list_marks(client) or client.leases()), f"nothing is left after {interruption.where}")
    assert list_marks(client)
    assert at > 50, "it was interrupted at many points"


@pytest.mark.parametrize("cached", [False, True])
def test_an_exception_at_any_point_leaves_a_cached_lock_usable(client: lessor.Client, *, cached: bool) -> None:
    """The next block must neither wait for the interrupted one, nor run on a lease that is being released."""
    lock = client.cached_lock("x", ttl=600, timeout=60, idle=600, tenure=600)

    def use(interruption: Interruption) -> None:
        with suppress(TimeLimit), interruption, lock:
            pass

    for at in itertools.count(1):
        with lock as lease:
            assert client.validate(lease.token), f"after an exception at point {at - 1}"
            if not cached:
                lease.release()
        interruption = Interruption(at)
        use(interruption)
        if not interruption.where:
            break
    assert at > 30, "it was interrupted at many points"


@leaves_sockets_to_the_collector
def test_an_exception_at_any_point_of_their_end_leaves_workers_no_task(client: lessor.Client) -> None:
    def take_and_end(interruption: Interruption) -> None:
        workers = client.workers(["x", "y"], 2, ttl=600).__enter__()
        assert workers.take(timeout=60)
        while workers.take(timeout=0):  # until it has had to start its watch
            pass
        with suppress(TimeLimit), interruption:
            workers.__exit__(None, None, None)

    for at in itertools.count(1):
        interruption = Interruption(at)
        take_and_end(interruption)
        if not interruption.where:
            break
        until(lambda: client.leases() == [], f"they are free after an exception in {interruption.where}")
    assert at > 20, "it was interrupted at many points"


def test_an_exception_while_the_clients_thread_starts_is_raised_unchanged(
    node: Embedded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python's `Thread.start` then fails with a KeyError during its cleanup."""
    start, caller = threading.Thread.start, threading.current_thread()

    def interrupted(thread: threading.Thread) -> None:
        start(thread)
        if threading.current_thread() is not caller:
            return  # the node, which runs in this process, starts threads too
        error = KeyError(thread)
        error.__context__ = TimeLimit()
        raise error

    with lessor.connect(node.endpoints, "begins") as client:
        with monkeypatch.context() as during:
            during.setattr(threading.Thread, "start", interrupted)
            with pytest.raises(TimeLimit):
                client.acquire("x")
        assert client.acquire("x", timeout=60).held


TIMED = read_program(__file__, "time_limits.py")


def test_a_program_whose_jobs_hit_their_time_limit_can_keep_taking_the_lock(node: Embedded) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", TIMED, node.endpoints], capture_output=True, text=True, timeout=200, check=False
    )
    skipped_exit = "because its block was garbage collected"
    assert [line for line in ended.stderr.splitlines() if skipped_exit not in line] == []
    assert ended.returncode == 0
    assert int(ended.stdout) > 0
