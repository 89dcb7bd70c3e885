"""Reports changes of a lease: it sets events, calls callbacks, or sends a signal to this process."""

import logging
import os
import signal
import sys
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from ...transport import native
from ..errors import BadRequest
from ..plain import plain
from ..sansio.records import LeaseRecord
from ..states import LeaseState, Loss
from .callbacks import Calls
from .connection import BaseCaller
from .functions import check_callback

log = logging.getLogger(__name__)

SIGNALS: Final = {"terminate": signal.SIGTERM, "kill": getattr(signal, "SIGKILL", signal.SIGTERM)}
"""What `on_lost` may name. Windows has no SIGKILL: see `_signal_this_process`."""


class News:
    """Reports the changes of one lease. The protocol calls it with each change. It keeps no client alive.

    Signals and events come first, where the change was noticed. Callbacks run where they cannot delay the client, for
    each lease one after the other in the order of its changes.
    """

    def __init__(self, caller: BaseCaller, record: LeaseRecord, lease_of: Callable[[Any, LeaseRecord], Any]) -> None:
        """Tell nothing yet."""
        self._caller = weakref.ref(caller)
        self._lease_of = lease_of
        self._callbacks: list[Callable[[Any, LeaseState], object]] = []
        self._first: list[Callable[[LeaseRecord], None]] = []
        self._events: list[Any] = []
        self._ends: list[Any] = []
        self._untold: deque[LeaseState] = deque()
        self._telling = False
        self._lock = native.allocate_lock()
        record.on_change = self

    @classmethod
    def of(cls, caller: BaseCaller, record: LeaseRecord, lease_of: Callable[[Any, LeaseRecord], Any]) -> "News":
        """Return what tells of this record."""
        return record.on_change if isinstance(record.on_change, cls) else cls(caller, record, lease_of)

    def tell_first(self, step: Callable[[LeaseRecord], None]) -> None:
        """Have a step done at once with each change; it must neither wait nor fail."""
        self._first.append(step)

    def set_on_loss(self, event: Any) -> None:
        """Have an event set when the lease is lost."""
        self._events.append(event)

    def set_on_end(self, event: Any) -> None:
        """Have an event set when the lease is lost or released."""
        self._ends.append(event)

    def tell(self, callback: Callable[[Any, LeaseState], object]) -> None:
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
            _at_once(lambda step=step: step(record))  # type: ignore[misc]
        caller = self._caller()
        if not self._callbacks or caller is None:
            return
        with self._lock:
            self._untold.append(record.state)
            begin, self._telling = not self._telling, True
        if begin:
            lease = self._lease_of(caller, record)
            post(caller, self._calls(lease))

    def _forked(self) -> None:
        """Set the events in the child of a fork; callbacks and signals are for the parent alone."""
        for event in (*self._events, *self._ends):
            _at_once(event.set)

    def _calls(self, lease: Any) -> Iterator[Callable[[], object]]:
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


def post(caller: BaseCaller, calls: Calls) -> None:
    """Have user code called where it cannot delay the client; if that is impossible now, the client tries again."""
    if not caller.post(calls):
        caller.protocol.untold.append(lambda: post(caller, calls))


def on_loss(caller: BaseCaller, on_lost: Any, lease_of: Callable[[Any, LeaseRecord], Any]) -> Callable[[Any], None]:
    """Return the step that does what `on_lost` says once a lease is lost."""
    reference = weakref.ref(caller)

    def step(record: LeaseRecord) -> None:
        if record.state is not LeaseState.LOST:
            return
        if isinstance(on_lost, str):
            log.critical("%r was lost (%s): this process is told to end", "/".join(record.path), record.reason)
            _signal_this_process(plain(on_lost))
            return
        found = reference()
        if found is not None:
            lease = lease_of(found, record)
            post(found, [partial(on_lost, lease)])

    return step


def _signal_this_process(action: str) -> None:
    if sys.platform == "win32" and action == "terminate":
        signal.raise_signal(signal.SIGTERM)  # there `os.kill` ends a process without running its handler
    else:
        os.kill(os.getpid(), SIGNALS[action])


def teller(caller: BaseCaller, callback: Callable[[str], object]) -> Callable[[str], None]:
    """Return the step that has a callback called with a text. It does not keep the caller alive.

    Raises:
        BadRequest: the callback is not callable, or this client cannot run it.
    """
    if not callable(callback):
        raise BadRequest(f"a callback must be callable, got {callback!r:.80}")
    check_callback(callback, awaited=caller.awaits_callbacks)
    reference = weakref.ref(caller)

    def tell(text: str) -> None:
        found = reference()
        if found is not None:
            post(found, [partial(callback, text)])

    return tell


def check_on_lost(on_lost: Any, *, awaited: bool) -> None:
    """Refuse an invalid `on_lost`; `awaited`: the client runs coroutines.

    Raises:
        BadRequest: it is neither a callable that this client can run nor the name of a signal.
    """
    if callable(on_lost):
        check_callback(on_lost, awaited=awaited)
    elif on_lost is not None and plain(on_lost) not in list(SIGNALS):  # the value may not be hashable
        raise BadRequest(f"on_lost is a callable, 'terminate' or 'kill', not {on_lost!r:.80}")
