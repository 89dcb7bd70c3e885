"""Runs an asyncio `spread` with tasks."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from ...core.text import format_name
from ..runtime import sigterm
from ..sansio.spread.host import Run, Terms
from ..sansio.spread.problems import Problem
from ..shared.spread.spread_host import CHECK_S, MEMBER_EVENTS, PLAN_EVENTS, SpreadHost
from .connection import AsyncConnection
from .lease import Lease
from .loop import call_soon, is_current_loop, running_loop
from .relay import Relay
from .shard import Shard

POLL_S: Final = 0.05
"""How often to check on spreads that run in other threads."""


class SpreadRunner(SpreadHost):
    _connection: AsyncConnection

    def __init__(
        self, connection: AsyncConnection, terms: Terms, handler: Callable[[Shard], Awaitable[object]]
    ) -> None:
        super().__init__(connection, terms, Lease)
        self._handler = handler
        self._loop = running_loop()
        self._handlers: dict[Run, asyncio.Task[Problem | None]] = {}
        self._helpers: set[asyncio.Task[Any]] = set()
        self._member_relay: Relay | None = None
        self._plan_task: asyncio.Task[None] | None = None
        self._wakeup = asyncio.Event()

    async def run(self, shards: object, function: Callable[[], Any] | None, until: asyncio.Event | None) -> None:
        """Take part until told to stop. `function` lists the shards, unless `shards` is the list itself."""
        self._prepare(shards, function and partial(self._call_from_thread, function))
        self._connection.ensure_running()
        relay = self._make_relay(self._terms.paths.plan, PLAN_EVENTS, self._replica.on_plan_changed)
        try:
            self._register()
            sigterm.add(self)
            self._join_replicas()
            self._plan_task = self._start_helper(relay.run())
            if until is not None:
                self._start_helper(self._leave_when(until))
            cancellation = await self._wait_until_over()
        finally:
            if not self._loop.is_closed():
                self.leave(at_once=True)  # in case an interrupt has ended the wait
                relay.close()
                self._set_member_watch(is_wanted=False)
                for task in self._helpers:
                    task.cancel()
            self._unregister()
            must_exit = sigterm.remove(self)
        if must_exit:
            await self._exit()
        if (error := cancellation or self._error) is not None:
            raise error

    async def _wait_until_over(self) -> asyncio.CancelledError | None:
        """A cancellation begins the hand-over, and a second one cuts it short. Neither abandons a running handler."""
        cancellation = None
        while not self._is_over():
            self._wakeup.clear()
            timer = self._loop.call_later(CHECK_S, self._wakeup.set)
            try:
                await self._wakeup.wait()
            except asyncio.CancelledError as error:
                self.leave(at_once=cancellation is not None)
                cancellation = error
            timer.cancel()
        return cancellation

    async def _exit(self) -> None:
        while not sigterm.can_exit():  # noqa: ASYNC110 - the others may run in other threads
            await asyncio.sleep(POLL_S)
        self._loop.call_soon(sigterm.exit_once)  # in a task, it would also be logged as never retrieved
        await self._loop.create_future()

    def join(self) -> None:
        """A loop that has stopped runs no handlers, and the current one cannot run while this blocks."""
        while self._loop.is_running() and not is_current_loop(self._loop) and not self.ended.wait(POLL_S):
            pass

    def stop_handler(self, run: Run) -> None:
        """Cancel first. A handler that had been woken would be in its cleanup."""
        if not is_current_loop(self._loop):
            self._defer(partial(self.stop_handler, run))
            return
        if (task := self._handlers.get(run)) is not None and not (self._is_loop_ending and task.cancelling()):
            task.cancel()
        super().stop_handler(run)

    @property
    def _is_loop_ending(self) -> bool:
        """Whether all tasks have been cancelled, as at the end of `asyncio.run`.

        A handler's own count of cancellations cannot tell, since a timeout or a failed task group raises it too.
        """
        return self._plan_task is not None and self._plan_task.cancelling() > 0

    def _tell(self, step: Callable[[], object]) -> None:
        self._defer(partial(self._run_step, step))

    def _run_step(self, step: Callable[[], object]) -> None:
        if not self._protocol.closed:
            self._connection.run_step(step)

    def _defer(self, action: Callable[[], object]) -> None:
        def act() -> None:
            action()
            self._wakeup.set()

        call_soon(self._loop, act)

    def _make_shard(self, name: object, lease: Lease) -> Shard:
        return Shard(name, lease, self._connection.make_event())

    # --- handlers ----------------------------------------------------------------------------------------------------

    def _launch(self, run: Run, shard: Shard) -> None:
        name = f"shard {format_name(run.item.path)}"
        task = self._loop.create_task(self._call_handler(run, shard), name=name, context=self._context.copy())
        self._handlers[run] = task
        task.add_done_callback(partial(self._on_handler_done, run))

    async def _call_handler(self, run: Run, shard: Shard) -> Problem | None:
        if not self._begin_handler(run):
            return None
        try:
            await self._handler(shard)
        except asyncio.CancelledError as error:
            if not shard.active:
                return self._log_end(run, None)
            return None if self._is_loop_ending else self._log_end(run, error)
        except Exception as error:  # noqa: BLE001 - it is restarted
            return self._log_end(run, error)
        return self._log_end(run, None)

    def _on_handler_done(self, run: Run, task: asyncio.Task[Problem | None]) -> None:
        del self._handlers[run]
        if not task.cancelled() and (error := task.exception()) is not None:  # one that is not an `Exception`
            self._note_end(run, error)
        self._end_handler(run, None if task.cancelled() or task.exception() else task.result())

    # --- other tasks -------------------------------------------------------------------------------------------------

    def _start_helper[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self._loop.create_task(coroutine, name="lessor-spread", context=self._context.copy())
        self._helpers.add(task)
        task.add_done_callback(self._helpers.discard)
        return task

    def _make_relay(self, path: tuple[str, ...], kinds: tuple[str, ...], step: Callable[[], None]) -> Relay:
        return Relay(self._connection, self._terms.namespace, path, kinds, partial(self._tell, step))

    def _set_member_watch(self, *, is_wanted: bool) -> None:
        if self._member_relay is not None:
            self._member_relay.close()
            self._member_relay = None
        if is_wanted and not self.ended.is_set():
            relay = self._make_relay(self._terms.paths.members, MEMBER_EVENTS, self._replica.on_members_changed)
            self._member_relay = relay
            self._start_helper(relay.run())

    async def _leave_when(self, until: asyncio.Event) -> None:
        await until.wait()
        self.leave()

    def _call_from_thread(self, function: Callable[[], Any]) -> object:
        """Call the list's function in its thread. If that returns a coroutine, wait while the loop runs it."""
        result = function()
        if inspect.iscoroutine(result):
            return asyncio.run_coroutine_threadsafe(self._await_as_helper(result), self._loop).result()
        return result

    async def _await_as_helper(self, coroutine: Coroutine[Any, Any, object]) -> object:
        return await self._start_helper(coroutine)
