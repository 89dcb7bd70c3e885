"""The bridge between coroutines and the protocol, which runs in the event loop."""

import asyncio
import inspect
import os
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from ...core.wire.commands import Claim
from ..clock import now_ms
from ..errors import ClientClosed, LessorError
from ..sansio.protocol import Protocol
from ..sansio.records import AcquireResult, LeaseRecord, Terms
from ..shared.callbacks import Callbacks, call
from ..shared.connection import CLOSE_TIMEOUT_MS, BaseConnection, Starter
from ..shared.process import check_fork, finalize, leave_to_parent
from ..shared.process_exit import END_TIMEOUT_MS, end_at_exit
from ..shared.waiting import Wait
from .engine import LoopEngine
from .loop import call_soon, refuse_trio, running_loop, runs_here

R = TypeVar("R")
H = TypeVar("H")
T = TypeVar("T")


class AsyncConnection(BaseConnection):
    """Sends requests for the tasks of one event loop. The first request starts the engine."""

    awaits_callbacks = True

    def __init__(self, *, make_protocol: Callable[[], Protocol], request_timeout_ms: int) -> None:
        """Start without a socket.

        Raises:
            RuntimeError: trio runs the caller.
        """
        refuse_trio()
        super().__init__(make_protocol=make_protocol, request_timeout_ms=request_timeout_ms)
        self._own_engine: LoopEngine | None = None
        self._callback_tasks: set[asyncio.Future[object]] = set()  # the loop holds only weak references to tasks
        self._closing: asyncio.Future[None] | None = None
        self._finalizer: weakref.finalize[..., Any] | None = None

    @property
    def _engine(self) -> LoopEngine | None:
        """The engine of this process, once it is started."""
        check_fork()
        return self._own_engine

    async def request(self, start: Starter[R, object]) -> R:
        """Start a request, and return its result or raise its error."""
        engine = self._running()
        future: asyncio.Future[R | LessorError] = engine.loop.create_future()
        self._protocol.now_ms = now_ms()
        start(on_done=partial(_resolve, future), deadline_ms=self.request_deadline_ms())
        engine.wake()
        return _unwrap(await future)

    async def request_leases(
        self, start: Starter[R, H], *, convert: Callable[[R], T], on_abandon: Callable[[H], None]
    ) -> T:
        """Like `request`, for a result that must be given back if it does not reach the caller.

        Args:
            start: starts the request.
            convert: turns the result into the return value.
            on_abandon: receives the handle from `start` if this call or `convert` raises, as on cancellation.
        """
        engine = self._running()
        future: asyncio.Future[R | LessorError] = engine.loop.create_future()
        self._protocol.now_ms = now_ms()
        handle = start(on_done=partial(_resolve, future), deadline_ms=self.request_deadline_ms())
        engine.wake()
        try:
            return convert(_unwrap(await future))
        except BaseException:
            self.protocol.now_ms = now_ms()
            on_abandon(handle)
            engine.wake()
            raise

    async def acquire(
        self, claim: Claim, terms: Terms, *, convert: Callable[[AcquireResult], T], wait: Wait | None = None
    ) -> T:
        """Acquire, and return the converted result. If this raises, the claim is withdrawn or released."""
        start = partial(self._start_acquire, claim, terms, wait or Wait())
        return await self.request_leases(start, convert=convert, on_abandon=Wait.abandon)

    def do(self, step: Callable[[], object]) -> None:
        super().do(step)
        if self._engine is not None:
            self._engine.wake()

    def tell(self, step: Callable[[], object]) -> None:
        """Do something with the protocol that needs no answer, from any thread."""
        if self._engine is None or runs_here(self._engine.loop):
            self.do(step)
        else:
            call_soon(self._engine.loop, lambda: self.do(step))

    def give_back(self, record: LeaseRecord) -> None:
        """Release a lease if it is not over, from any thread, without waiting for the answer."""
        protocol = self.protocol
        self.tell(lambda: protocol.give_back(record))

    def release_with(self, entered: object, record: LeaseRecord) -> None:
        """Do nothing: only a thread can be interrupted so that the end of its `with` does not run."""

    async def sleep(self, seconds: float) -> None:
        """Suspend the calling task."""
        await asyncio.sleep(seconds)

    def post(self, callbacks: Callbacks) -> bool:
        """Have the event loop run user code."""
        return self._engine is not None and call_soon(self._engine.loop, partial(self._run_callbacks, iter(callbacks)))

    def _run_callbacks(self, callbacks: Iterator[Callable[[], object]]) -> None:
        for callback in callbacks:
            result = call(callback)
            # a future runs by itself, and whoever returns one from a plain callback does not expect a wait for it
            if inspect.isawaitable(result) and not asyncio.isfuture(result):
                task = asyncio.ensure_future(result)
                self._callback_tasks.add(task)
                task.add_done_callback(partial(self._callback_done, callbacks))
                return

    def _callback_done(self, rest: Iterator[Callable[[], object]], task: "asyncio.Future[object]") -> None:
        self._callback_tasks.discard(task)
        if not task.cancelled():
            call(task.result)  # logs its error
        self._run_callbacks(rest)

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
            engine.end_session(CLOSE_TIMEOUT_MS, on_ended=partial(_resolve, ended, None))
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


def _resolve(future: "asyncio.Future[T]", result: T) -> None:
    """Set the result of a future from any thread, unless it is already done."""

    def step() -> None:
        if not future.done():
            future.set_result(result)

    loop = future.get_loop()
    if runs_here(loop):
        step()
    else:
        call_soon(loop, step)


def _unwrap(result: R | LessorError) -> R:
    if isinstance(result, LessorError):
        raise result
    return result
