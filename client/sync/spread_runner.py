"""Runs a blocking `spread` with threads.

A supervisor thread starts the handlers, and the caller only waits. An exception from a signal handler can therefore
never leave a handler half started. All threads are daemons, because it is the client's exit handler that stops them.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, Final

from ...core.text import format_name
from ...platforms import native
from ...platforms.event_loops import running_loop_id
from ..logs import log
from ..runtime import green, sigterm
from ..sansio.spread.host import Run, Terms
from ..sansio.spread.problems import Problem
from ..shared.decorators.functions import ensure_finished
from ..shared.spread.databases import closing_django_connections, own_flask_sessions, refusing_callers_queries
from ..shared.spread.spread_host import CHECK_S, MEMBER_EVENTS, PLAN_EVENTS, SpreadHost, start_thread
from .connection import BlockingConnection
from .lease import Lease
from .relay import Relay
from .shard import Shard

POLL_S: Final = 0.05
"""How often the caller checks `until`. It cannot wait for that event and for the spread's end at once."""


class SpreadRunner(SpreadHost):
    _connection: BlockingConnection

    def __init__(self, connection: BlockingConnection, terms: Terms, handler: Callable[[Shard], object]) -> None:
        super().__init__(connection, terms, Lease)
        self._handler = handler
        self._actions: deque[Callable[[], object]] = deque()
        self._wakeup = green.Event()
        self._member_relay: Relay | None = None
        self._ownership = native.allocate_lock()  # whoever takes it, the supervisor or the caller, must unregister

    def run(self, shards: object, function: Callable[[], Any] | None, until: threading.Event | None) -> None:
        """Take part until told to stop. `function` lists the shards, unless `shards` is the list itself."""
        self._prepare(shards, function)
        if running_loop_id() is not None:
            log.warning("lessor.spread blocks this thread's event loop; in a coroutine, use lessor.aio.spread")
        self._connection.ensure_running()
        with refusing_callers_queries(self._cleanup_failures.add):
            self._take_part(until)

    def _take_part(self, until: threading.Event | None) -> None:
        try:
            self._register()
            sigterm.add(self)
            start_thread(self._supervise, "lessor-spread")
            while not (until is not None and until.is_set()) and not self.ended.wait(POLL_S):
                pass
        finally:
            try:
                self.leave()
                if self._ownership.acquire(blocking=False):
                    self._unregister()
                self.join()
            finally:
                must_exit = sigterm.remove(self)
        if must_exit:
            while not sigterm.can_exit():
                green.sleep(POLL_S)
            sigterm.exit_once()
        if self._error is not None:
            raise self._error

    def _tell(self, step: Callable[[], object]) -> None:
        if not self._protocol.closed and self._protocol is self._connection.protocol:  # a handler may have forked
            self._connection.run_soon(step)
        self._wakeup.set()

    def _defer(self, action: Callable[[], object]) -> None:
        self._actions.append(action)
        self._wakeup.set()

    def _make_shard(self, name: object, lease: Lease) -> Shard:
        return Shard(name, lease, green.Event())

    def _around_list_call(self) -> AbstractContextManager[None]:
        return own_flask_sessions(self._cleanup_failures.add)

    # --- the supervisor ----------------------------------------------------------------------------------------------

    def _supervise(self) -> None:
        if not self._ownership.acquire(blocking=False):
            return  # the caller was interrupted first
        relay = self._make_relay(self._terms.paths.plan, PLAN_EVENTS, self._replica.on_plan_changed)
        self._actions.extendleft([self._join_replicas, partial(start_thread, relay.run, "lessor-spread-plan")])
        try:
            while self._actions or not self._is_over():
                if not self._actions:
                    self._wakeup.wait(CHECK_S)
                    self._wakeup.clear()
                    continue
                try:
                    self._actions.popleft()()
                except BaseException as error:  # noqa: BLE001 - raised in the caller, once the handlers have stopped
                    self._fail(error)
            relay.close()
            self._set_member_watch(is_wanted=False)
        finally:
            self._unregister()

    def _make_relay(self, path: tuple[str, ...], kinds: tuple[str, ...], step: Callable[[], None]) -> Relay:
        return Relay(self._connection, self._terms.namespace, path, kinds, partial(self._tell, step))

    def _set_member_watch(self, *, is_wanted: bool) -> None:
        if self._member_relay is not None:
            self._member_relay.close()
            self._member_relay = None
        if is_wanted:
            relay = self._make_relay(self._terms.paths.members, MEMBER_EVENTS, self._replica.on_members_changed)
            self._member_relay = relay
            with suppress(RuntimeError):  # without a thread, the planner still polls
                start_thread(relay.run, "lessor-spread-members")

    def _launch(self, run: Run, shard: Shard) -> None:
        call = partial(self._context.copy().run, self._run_shard, run, shard)
        try:
            start_thread(call, f"shard {format_name(run.item.path)}")
        except (RuntimeError, MemoryError) as error:
            text = f"the handler cannot start: {error!r}; set a `capacity`, or use lessor.aio.spread; still trying"
            self._note_end(run, error)
            self._end_handler(run, ("start", text))

    def _run_shard(self, run: Run, shard: Shard) -> None:
        """The body of a handler's thread. Its transactions end before a successor can start."""
        problem, on_error = None, partial(self._cleanup_failures.add, shard=run.item.path)
        try:
            with closing_django_connections(on_error), own_flask_sessions(on_error):
                problem = self._call_handler(run, shard)
        finally:
            self._end_handler(run, problem)

    def _call_handler(self, run: Run, shard: Shard) -> Problem | None:
        try:
            if not self._begin_handler(run):
                return None
            ensure_finished(self._handler, self._handler(shard))
        except BaseException as error:  # noqa: BLE001 - even SystemExit would end only this thread, and in silence
            return self._log_end(run, error)
        return self._log_end(run, None)
