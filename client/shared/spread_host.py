"""What both APIs do to run a replica of `spread`: pass events to it, carry out its decisions, and log."""

import logging
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final

from ...core.text import format_name
from ...core.wire.events import DATA_CHANGED, DELETED, OWNERS_CHANGED
from ..errors import BadRequest, ClientClosed, LessorError, LockMisused
from ..runtime import green
from ..sansio.records import LeaseRecord
from ..sansio.spread.formats import Key
from ..sansio.spread.host import Item, Run, Terms
from ..sansio.spread.replica import Replica
from ..states import LeaseState
from .connection import BaseConnection
from .lease import BaseLease
from .notify import LeaseNotifier, run_inline
from .spread_options import parse_items

REFRESH_S: Final = 5.0
"""How often the function that lists the shards is called."""

CHECK_S: Final = 1.0
"""How often a spread checks that its client has not failed, since that client could no longer report it."""

PLAN_EVENTS: Final = (*DATA_CHANGED, *DELETED)
MEMBER_EVENTS: Final = OWNERS_CHANGED

log = logging.getLogger("lessor.client.spread")

_current_run: ContextVar[Run | None] = ContextVar("lessor_spread_run", default=None)


class BaseShard:
    """Base class of the blocking and asyncio shards."""

    def __init__(self, name: Any, lease: Any, stop: Any) -> None:
        """Shards are created by `spread`, not by user code."""
        self._name = name
        self._lease = lease
        self._stop = stop

    def __repr__(self) -> str:
        return f"<Shard {self._name!r} token={self._lease.token}{'' if self.active else ' stopping'}>"

    @property
    def name(self) -> Any:
        """The item of the list, as the caller gave it."""
        return self._name

    @property
    def active(self) -> bool:
        """Whether the handler should go on. Once this is false, it stays false.

        It reads the clock, so it is false at once after a pause that has outlasted the lease.
        """
        if self._lease.state is not LeaseState.HELD:
            self._stop.set()
        return not self._stop.is_set()


class SpreadHost:
    """One call of `spread`. It implements `Host`, and a subclass adds the threads or the tasks.

    The replica's decisions arrive in the engine. They are passed to `_defer`, which runs them where the handlers are
    managed, so that neither user code nor a slow log can hold up a renewal.
    """

    def __init__(self, connection: BaseConnection, terms: Terms, make_lease: type[BaseLease]) -> None:
        self.ended = green.Event()  # no handler is running, and none will start
        self._connection = connection
        self._protocol = connection.protocol
        self._terms = terms
        self._make_lease = make_lease
        self._label = format_name(terms.paths.root)
        self._context = copy_context()
        self._replica = Replica(self._protocol, terms, self)
        self._shards: dict[Run, BaseShard] = {}  # those whose handlers have not ended
        self._has_left = False
        self._error: LessorError | None = None
        self._names: object = None  # the list that the replica has
        self._list_problem = ""

    # --- from any thread ---------------------------------------------------------------------------------------------

    def leave(self, *, at_once: bool = False) -> None:
        """Begin to hand over the shards. This is safe in a signal handler."""
        self._tell(partial(self._replica.leave, at_once=at_once))

    def join(self) -> None:
        """Block until the spread has ended."""
        self.ended.wait()

    def check_not_in_handler(self) -> None:
        if _current_run.get() in self._shards:
            raise LockMisused(
                "a handler of spread cannot close its own client, which waits for it; set the `until` event instead"
            )

    # --- `Host`, in the engine ---------------------------------------------------------------------------------------

    def subscribe(self, lease: LeaseRecord, hook: Callable[[LeaseRecord], None]) -> None:
        LeaseNotifier.for_record(self._connection, lease, make_lease=self._make_lease).add_hook(hook)

    def start_handler(self, run: Run) -> None:
        self._shards[run] = shard = self._make_shard(run.item.name, self._make_lease(self._connection, run.lease))
        self._defer(partial(self._launch, run, shard))

    def stop_handler(self, run: Run) -> None:
        if (shard := self._shards.get(run)) is not None:
            run_inline(shard._stop.set)  # noqa: SLF001 - module-private

    def watch_members(self, *, is_wanted: bool) -> None:
        self._defer(partial(self._set_member_watch, is_wanted=is_wanted))

    def warn(self, message: str) -> None:
        self._defer(partial(log.warning, "spread %s: %s", self._label, message))

    def finish(self, error: LessorError | None) -> None:
        self._error = error
        self._defer(partial(setattr, self, "_has_left", True))

    # --- for subclasses ----------------------------------------------------------------------------------------------

    def _tell(self, step: Callable[[], object]) -> None:
        """Run a step of the replica in the engine, from any thread."""
        raise NotImplementedError

    def _defer(self, action: Callable[[], object]) -> None:
        """Run an action where the handlers are managed, from any thread."""
        raise NotImplementedError

    def _make_shard(self, name: object, lease: Any) -> BaseShard:
        raise NotImplementedError

    def _launch(self, run: Run, shard: Any) -> None:
        raise NotImplementedError

    def _set_member_watch(self, *, is_wanted: bool) -> None:
        raise NotImplementedError

    def _register(self) -> None:
        """Make the client wait for this spread before it closes, or raise if it has begun to close."""
        self._connection.spreads.add(self)
        if self._connection.is_closing:
            raise ClientClosed("the client is closed")

    def _unregister(self) -> None:
        self._connection.spreads.discard(self)
        self.ended.set()

    def _is_over(self) -> bool:
        """Return whether the spread has ended. If the client has failed, stop the handlers without the replica."""
        if self._protocol.closed and not self._has_left:
            self._has_left = True
            self._error = ClientClosed(f"spread {self._label} has ended, because its client has failed or was closed")
            for run in list(self._shards):
                self.stop_handler(run)
        return self._has_left and not self._shards

    def _begin_handler(self, run: Run) -> bool:
        """Return whether the handler is still to be called. Call this in its own context."""
        if not self._shards[run].active:
            return False
        _current_run.set(run)
        log.info("spread %s: starting shard %s with token %d", self._label, format_name(run.item.path), run.lease.token)
        return True

    def _log_end(self, run: Run, error: BaseException | None) -> None:
        name, is_active = format_name(run.item.path), self._shards[run].active
        if error is not None and (is_active or not isinstance(error, ClientClosed)):
            outcome = "; it will be restarted" if is_active else " while it was stopping"
            log.error("spread %s: the handler of shard %s failed%s", self._label, name, outcome, exc_info=error)
        elif is_active:
            message = "spread %s: the handler of shard %s returned while `shard.active` was true; it will be restarted"
            log.warning(message, self._label, name)
        else:
            log.info("spread %s: stopped shard %s", self._label, name)

    def _end_handler(self, run: Run, failure: str = "") -> None:
        del self._shards[run]
        self._tell(partial(self._replica.on_handler_ended, run, failure))

    def _parse_list(self, names: object) -> dict[Key, Item] | None:
        """Return the items if the list has changed, or raise BadRequest if it is invalid."""
        if isinstance(names, list) and names == self._names:
            return None
        items = parse_items(names, self._terms.paths)
        self._names = names
        return items

    def _update_list(self, names: object) -> None:
        """Pass on a later result of the list's function. If it is invalid, the last list stays."""
        try:
            items = self._parse_list(names)
        except BadRequest as error:
            self._log_list_failure(error, with_traceback=False)
            return
        if self._list_problem:
            self._list_problem = ""
            log.warning("spread %s: the shards can be listed again", self._label)
        if items is not None:
            self._tell(partial(self._replica.set_items, items))

    def _log_list_failure(self, error: Exception, *, with_traceback: bool = True) -> None:
        if (problem := f"{type(error).__name__}: {error}") != self._list_problem:
            self._list_problem = problem
            effect = "this replica has none yet" if self._names is None else "the last list stays"
            message = "spread %s: cannot list the shards, so %s: %s"
            log.error(message, self._label, effect, problem, exc_info=error if with_traceback else None)
