"""How a task asks and waits: the bridge between coroutines and the protocol, which the loop's engine runs."""

import asyncio
import inspect
import os
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from ...core.wire.commands import FOREVER, Claim
from ..clock import now_ms
from ..errors import ClientClosed
from ..sansio.protocol import Protocol, give_back
from ..sansio.records import LeaseRecord, Terms
from ..shared.callbacks import Calls, call
from ..shared.connection import CLOSE_TIMEOUT_MS, BaseCaller
from ..shared.process import check_fork, finalize, leave_to_parent
from ..shared.process_exit import END_TIMEOUT_MS, end_at_exit
from ..shared.waiting import Wait
from .engine import LoopEngine
from .loop import call_soon, refuse_trio, running_loop, runs_here

T = TypeVar("T")


class Caller(BaseCaller):
    """Asks on behalf of any task of one event loop. The engine is started with the first question."""

    awaits_callbacks = True

    def __init__(self, make_protocol: Callable[[], Protocol], request_timeout_ms: int) -> None:
        """Start without a socket.

        Raises:
            RuntimeError: trio runs the caller.
        """
        refuse_trio()
        super().__init__(make_protocol, request_timeout_ms)
        self._own_engine: LoopEngine | None = None
        self._callback_tasks: set[asyncio.Future[Any]] = set()  # the loop holds only weak references to tasks
        self._closing: asyncio.Future[None] | None = None
        self._finalizer: weakref.finalize[..., Any] | None = None

    @property
    def _engine(self) -> LoopEngine | None:
        """The engine of this process, once it is started."""
        check_fork()
        return self._own_engine

    async def ask(
        self,
        begin: Callable[[Callable[[Any], None], int], T],
        abandon: Callable[[T], None] | None = None,
        take: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Have `begin` begin a request, and return its result; raise it if it is an error.

        Args:
            begin: begins the request.
            abandon: called with what `begin` returned if this call ends with an error, such as a cancellation.
            take: makes of the result what is returned. An error in it is one of this call.
        """
        engine = self._running()
        outcome = engine.loop.create_future()
        now = self.protocol.now_ms = now_ms()
        begun = begin(lambda value: _set(outcome, value), now + self.request_timeout_ms)
        engine.wake()
        try:
            value = _told(await outcome)
            return value if take is None else take(value)
        except BaseException:
            if abandon is not None:
                self.protocol.now_ms = now_ms()
                abandon(begun)
                engine.wake()
            raise

    async def acquire(
        self, operation: Claim, terms: Terms, take: Callable[[Any], Any], wait: Wait | None = None
    ) -> Any:
        """Return what `take` makes of a LeaseRecord or a Denied, or raise: then nothing is held by this call."""
        wait = wait or Wait()
        engine = self._running()
        outcome = engine.loop.create_future()
        wait_ms = operation.wait_ms
        now = self.protocol.now_ms = now_ms()
        deadline = None if wait_ms == FOREVER else now + (wait_ms or self.request_timeout_ms)
        wait.begin(self.protocol, operation, lambda value: _set(outcome, value), deadline, terms)
        engine.wake()
        try:
            return take(_told(await outcome))
        except BaseException:
            # a task that is cancelled while it waits leaves no ghost in the queue, nor a grant that nobody took
            self.protocol.now_ms = now_ms()
            wait.abandon()
            engine.wake()
            raise

    def do(self, step: Callable[[], T]) -> T:
        """Do something with the protocol that needs no answer."""
        result = super().do(step)
        if self._engine is not None:
            self._engine.wake()
        return result

    def tell(self, step: Callable[[], object]) -> None:
        """Do something with the protocol that needs no answer, from any thread."""
        if self._engine is None or runs_here(self._engine.loop):
            self.do(step)
        else:
            call_soon(self._engine.loop, lambda: self.do(step))

    def give_back(self, record: LeaseRecord) -> None:
        """Release a lease if it is not over, from any thread, without waiting for the answer."""
        protocol = self.protocol
        self.tell(lambda: give_back(protocol, record))

    def release_with(self, entered: object, record: LeaseRecord) -> None:
        """Do nothing: only a thread can be interrupted so that the end of its `with` does not run."""

    async def sleep(self, seconds: float) -> None:
        """Suspend the calling task."""
        await asyncio.sleep(seconds)

    def post(self, calls: Calls) -> bool:
        """Have the event loop run user code."""
        return self._engine is not None and call_soon(self._engine.loop, partial(self._run_calls, iter(calls)))

    def _run_calls(self, calls: Iterator[Callable[[], object]]) -> None:
        for callback in calls:
            result = call(callback)
            # a future runs by itself, and whoever returns one from a plain callback does not expect a wait for it
            if inspect.isawaitable(result) and not asyncio.isfuture(result):
                task = asyncio.ensure_future(result)
                self._callback_tasks.add(task)
                task.add_done_callback(partial(self._callback_done, calls))
                return

    def _callback_done(self, rest: Iterator[Callable[[], object]], task: "asyncio.Future[Any]") -> None:
        self._callback_tasks.discard(task)
        if not task.cancelled():
            call(task.result)  # logs its error
        self._run_calls(rest)

    def make_event(self) -> asyncio.Event:
        """Return an event for tasks."""
        return _Event()

    async def close(self) -> None:
        """End the session, within two seconds; later calls raise ClientClosed. May be called twice.

        Once it has begun it goes on, though the task that asked for it is cancelled.
        """
        self._closed = True
        engine = self._engine
        if engine is None:
            return
        if not runs_here(engine.loop):
            await self._close_elsewhere(engine)
            return
        deadline = engine.loop.time() + CLOSE_TIMEOUT_MS / 1000
        if self._closing is None and not engine.ended:
            ended = engine.loop.create_future()
            engine.end_session(CLOSE_TIMEOUT_MS, partial(_set, ended, None))
            self._closing = asyncio.create_task(_stop_after(ended, engine), name="lessor-close")
        if self._closing is not None:
            await asyncio.shield(self._closing)
        # Callbacks for the last changes would be cancelled if the program ended now. One of them may be the caller.
        while asyncio.current_task() not in self._callback_tasks and self._callback_tasks:
            _, pending = await asyncio.wait(self._callback_tasks, timeout=max(0.0, deadline - engine.loop.time()))
            if pending:
                break

    async def _close_elsewhere(self, engine: LoopEngine) -> None:
        """Close in another loop than that of the client, which may not run any more."""
        engine.retire(CLOSE_TIMEOUT_MS)
        await running_loop().run_in_executor(None, engine.join, CLOSE_TIMEOUT_MS / 1000)

    def begin_end(self) -> None:
        """Begin to end, as the interpreter does."""
        if self._engine is not None:
            self._engine.retire(END_TIMEOUT_MS)

    def wait_end(self, timeout_ms: int) -> None:
        """Wait for the end to be over, but no longer than this."""
        if self._engine is not None and not runs_here(self._engine.loop):
            self._engine.join(timeout_ms / 1000)

    def _running(self) -> LoopEngine:
        self.check_open()
        if self._own_engine is None:
            self.protocol.now_ms = now_ms()
            self._own_engine = LoopEngine(self.protocol)
            self._finalizer = finalize(self, partial(self._own_engine.retire, END_TIMEOUT_MS))
            end_at_exit()
        elif self._own_engine.loop is not running_loop():
            raise ClientClosed("this client belongs to another event loop; connect anew in this one")
        return self._own_engine

    def _abandon_engine(self) -> None:
        leave_to_parent((self._engine, self.protocol, self._callback_tasks))
        self._own_engine = self._closing = None
        self._callback_tasks = set()
        if self._finalizer is not None:
            self._finalizer.detach()


class _Event(asyncio.Event):
    """An event for the tasks of one loop that any thread may set, such as one that ends a client."""

    def __init__(self) -> None:
        super().__init__()
        self._pid = os.getpid()  # in the child of a fork nobody runs the loop
        try:
            self._home: asyncio.AbstractEventLoop | None = asyncio.get_running_loop()
        except RuntimeError:
            self._home = None

    def set(self) -> None:
        home = self._home
        if home is None or not home.is_running() or os.getpid() != self._pid or runs_here(home):
            super().set()
        else:
            call_soon(home, super().set)


async def _stop_after(ended: "asyncio.Future[None]", engine: LoopEngine) -> None:
    """Stop an engine once its session has ended, which takes a bounded time.

    Under anyio, `close` is cancelled again at once if its scope is, and the program may end right after it. Then
    `asyncio.run` cancels this task and waits for it, so ignoring that keeps the loop alive for the last requests.
    """
    while not ended.done():
        with suppress(asyncio.CancelledError):
            await asyncio.shield(ended)
    if not engine.ended:  # else a thread has taken over, and owns the protocol
        engine.stop()
        engine.protocol.end_calls()


def _set(outcome: "asyncio.Future[Any]", value: Any) -> None:
    def step() -> None:
        if not outcome.done():
            outcome.set_result(value)

    loop = outcome.get_loop()
    if runs_here(loop):
        step()
    else:
        call_soon(loop, step)


def _told(value: Any) -> Any:
    if isinstance(value, BaseException):
        raise value
    return value
