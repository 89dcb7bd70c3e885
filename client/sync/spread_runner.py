"""Runs a blocking `spread` with threads.

A supervisor thread starts the handlers, and the caller only waits. An exception from a signal handler can therefore
never leave a handler half started. All threads are daemons, because it is the client's exit handler that stops them.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Final

from ...core.text import format_name
from ...platforms import native
from ..runtime import green, sigterm
from ..sansio.spread.host import Run, Terms
from ..shared.callbacks import import_traceback_modules
from ..shared.functions import ensure_finished
from ..shared.spread_host import CHECK_S, MEMBER_EVENTS, PLAN_EVENTS, REFRESH_S, SpreadHost
from ..shared.spread_options import collect_names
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
        self._failure: BaseException | None = None

    def run(self, shards: object, function: Callable[[], Any] | None, until: threading.Event | None) -> None:
        """Take part until told to stop. `function` lists the shards, unless `shards` is the list itself."""
        names = collect_names(shards) if function is None else self._call_list_function(function)
        items = {} if names is _NO_LIST else self._parse_list(names)
        _import_for_threads()
        self._connection.ensure_running()
        try:
            self._register()
            sigterm.add(self)
            _start_thread(partial(self._supervise, items, function), "lessor-spread")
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
        if (error := self._failure or self._error) is not None:
            raise error

    def _tell(self, step: Callable[[], object]) -> None:
        if not self._protocol.closed and self._protocol is self._connection.protocol:  # a handler may have forked
            self._connection.run_soon(step)
        self._wakeup.set()

    def _defer(self, action: Callable[[], object]) -> None:
        self._actions.append(action)
        self._wakeup.set()

    def _make_shard(self, name: object, lease: Lease) -> Shard:
        return Shard(name, lease, green.Event())

    # --- the supervisor ----------------------------------------------------------------------------------------------

    def _supervise(self, items: Any, function: Callable[[], Any] | None) -> None:
        if not self._ownership.acquire(blocking=False):
            return  # the caller was interrupted first
        relay = self._make_relay(self._terms.paths.plan, PLAN_EVENTS, self._replica.on_plan_changed)
        self._actions.appendleft(partial(self._start, relay, items, function))
        try:
            while self._actions or not self._is_over():
                if not self._actions:
                    self._wakeup.wait(CHECK_S)
                    self._wakeup.clear()
                    continue
                try:
                    self._actions.popleft()()
                except Exception as error:  # noqa: BLE001 - raised in the caller, once the handlers have stopped
                    self._failure = self._failure or error
                    self.leave(at_once=True)
            relay.close()
            self._set_member_watch(is_wanted=False)
        finally:
            self._unregister()

    def _start(self, relay: Relay, items: Any, function: Callable[[], Any] | None) -> None:
        self._tell(partial(self._replica.set_items, items))
        _start_thread(relay.run, "lessor-spread-plan")
        if function is not None:
            _start_thread(partial(self._context.copy().run, self._refresh_list, function), "lessor-spread-list")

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
                _start_thread(relay.run, "lessor-spread-members")

    def _launch(self, run: Run, shard: Shard) -> None:
        call = partial(self._context.copy().run, self._call_handler, run, shard)
        try:
            _start_thread(call, f"shard {format_name(run.item.path)}")
        except (RuntimeError, MemoryError) as error:
            self._end_handler(run, f"{error!r}; set a `capacity`, or use lessor.aio.spread")

    # --- other threads -----------------------------------------------------------------------------------------------

    def _call_handler(self, run: Run, shard: Shard) -> None:
        try:
            if self._begin_handler(run):
                ensure_finished(self._handler, self._handler(shard))
                self._log_end(run, None)
        except BaseException as error:  # noqa: BLE001 - even SystemExit would end only this thread, and in silence
            self._log_end(run, error)
        finally:
            self._end_handler(run)

    def _refresh_list(self, function: Callable[[], Any]) -> None:
        while not self.ended.wait(REFRESH_S):
            if (names := self._call_list_function(function)) is not _NO_LIST:
                self._update_list(names)

    def _call_list_function(self, function: Callable[[], Any]) -> object:
        try:
            return collect_names(function())
        except Exception as error:  # noqa: BLE001 - its database may be down
            self._log_list_failure(error)
            return _NO_LIST


_NO_LIST: Final = object()


def _import_for_threads() -> None:
    """Load what the relays, the list and the log would import on first use, which our threads must not do."""
    import_traceback_modules()
    import_module("uuid")
    import_module("...transport.feed_subscriber", __package__)


def _start_thread(target: Callable[[], object], name: str) -> None:
    """Under gevent this starts a greenlet, which is what a handler that uses patched sockets needs."""
    threading.Thread(target=target, name=name, daemon=True).start()
