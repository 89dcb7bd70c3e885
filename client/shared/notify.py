"""Reports changes of a lease: it sets events, runs callbacks, or sends a signal to this process."""

import logging
import os
import signal
import sys
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Generic, Literal, TypeAlias, TypeVar

from ...transport import native
from ..errors import BadRequest
from ..plain import plain
from ..sansio.records import LeaseRecord
from ..states import LeaseState, Loss
from .callbacks import Callbacks
from .connection import BaseConnection, SettableEvent
from .functions import check_callback

log = logging.getLogger(__name__)

SIGNALS: Final = {"terminate": signal.SIGTERM, "kill": getattr(signal, "SIGKILL", signal.SIGTERM)}
"""What `on_lost` may name. Windows has no SIGKILL: see `_signal_this_process`."""

L = TypeVar("L")

LossAction: TypeAlias = Callable[[L], object] | Literal["terminate", "kill"]
"""What to do when a lease is lost: call a function with the lease, or send SIGTERM or SIGKILL to this process."""

MakeLease: TypeAlias = Callable[[BaseConnection, LeaseRecord], L]


class LeaseNotifier(Generic[L]):
    """Reports the changes of one lease. The protocol calls it with each change. It keeps no client alive.

    Signals and events come first, where the change was noticed. Callbacks run where they cannot delay the client, for
    each lease one after the other in the order of its changes.
    """

    def __init__(self, connection: BaseConnection, record: LeaseRecord, *, make_lease: MakeLease[L]) -> None:
        self._connection = weakref.ref(connection)
        self._make_lease = make_lease
        self._callbacks: list[Callable[[L, LeaseState], object]] = []
        self._first: list[Callable[[LeaseRecord], None]] = []
        self._events: list[SettableEvent] = []
        self._ends: list[SettableEvent] = []
        self._untold: deque[LeaseState] = deque()
        self._telling = False
        self._lock = native.allocate_lock()
        record.on_change = self

    @classmethod
    def of(cls, connection: BaseConnection, record: LeaseRecord, *, make_lease: MakeLease[L]) -> "LeaseNotifier[L]":
        """Return what tells of this record."""
        return record.on_change if isinstance(record.on_change, cls) else cls(connection, record, make_lease=make_lease)

    def tell_first(self, step: Callable[[LeaseRecord], None]) -> None:
        """Have a step done at once with each change; it must neither wait nor fail."""
        self._first.append(step)

    def set_on_loss(self, event: SettableEvent) -> None:
        """Have an event set when the lease is lost."""
        self._events.append(event)

    def set_on_end(self, event: SettableEvent) -> None:
        """Have an event set when the lease is lost or released."""
        self._ends.append(event)

    def tell(self, callback: Callable[[L, LeaseState], object]) -> None:
        """Have a callback called with the lease and its new state."""
        self._callbacks.append(callback)

    def __call__(self, record: LeaseRecord) -> None:
        """Take in a change."""
        if record.loss is Loss.FORK:
            self._forked()
            return
        if record.state is LeaseState.LOST:
            for event in self._events:
                _at_once(event.set)
        if record.over:
            for event in self._ends:
                _at_once(event.set)
        for step in self._first:
            _at_once(partial(step, record))
        connection = self._connection()
        if not self._callbacks or connection is None:
            return
        with self._lock:
            self._untold.append(record.state)
            begin, self._telling = not self._telling, True
        if begin:
            lease = self._make_lease(connection, record)
            post(connection, self._pending_callbacks(lease))

    def _forked(self) -> None:
        """Set the events in the child of a fork; callbacks and signals are for the parent alone."""
        for event in (*self._events, *self._ends):
            _at_once(event.set)

    def _pending_callbacks(self, lease: L) -> Iterator[Callable[[], object]]:
        while True:
            with self._lock:
                if not self._untold:
                    self._telling = False
                    return
                state = self._untold.popleft()
            for callback in list(self._callbacks):
                yield partial(callback, lease, state)


def _at_once(step: Callable[[], object]) -> None:
    try:
        step()
    except RuntimeError:  # it would have woken a task of a closed loop; the others must still be told
        log.debug("a change of a lease could not be told", exc_info=True)


def post(connection: BaseConnection, callbacks: Callbacks) -> None:
    """Have user code called where it cannot delay the client; if that is impossible now, the client tries again."""
    if not connection.post(callbacks):
        connection.protocol.deferred_callbacks.append(lambda: post(connection, callbacks))


def on_loss(
    connection: BaseConnection, *, on_lost: LossAction[L], make_lease: MakeLease[L]
) -> Callable[[LeaseRecord], None]:
    """Return the step that does what `on_lost` says once a lease is lost."""
    reference = weakref.ref(connection)

    def step(record: LeaseRecord) -> None:
        if record.state is not LeaseState.LOST:
            return
        if isinstance(on_lost, str):
            log.critical("%r was lost (%s): this process is told to end", "/".join(record.path), record.reason)
            _signal_this_process(plain(on_lost))
            return
        found = reference()
        if found is not None:
            lease = make_lease(found, record)
            post(found, [partial(on_lost, lease)])

    return step


def _signal_this_process(action: str) -> None:
    if sys.platform == "win32" and action == "terminate":
        signal.raise_signal(signal.SIGTERM)  # there `os.kill` ends a process without running its handler
    else:
        os.kill(os.getpid(), SIGNALS[action])


def teller(connection: BaseConnection, callback: Callable[[str], object]) -> Callable[[str], None]:
    """Return the step that has a callback called with a text. It does not keep the caller alive.

    Raises:
        BadRequest: the callback is not callable, or this client cannot run it.
    """
    if not callable(callback):
        raise BadRequest(f"a callback must be callable, got {callback!r:.80}")
    check_callback(callback, awaited=connection.awaits_callbacks)
    reference = weakref.ref(connection)

    def tell(text: str) -> None:
        found = reference()
        if found is not None:
            post(found, [partial(callback, text)])

    return tell


def check_on_lost(on_lost: object, *, awaited: bool) -> None:
    """Refuse an invalid `on_lost`; `awaited`: the client runs coroutines.

    Raises:
        BadRequest: it is neither a callable that this client can run nor the name of a signal.
    """
    if callable(on_lost):
        check_callback(on_lost, awaited=awaited)
    elif on_lost is not None and plain(on_lost) not in list(SIGNALS):  # the value may not be hashable
        raise BadRequest(f"on_lost is a callable, 'terminate' or 'kill', not {on_lost!r:.80}")
