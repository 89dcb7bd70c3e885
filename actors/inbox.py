"""An actor inbox that delivers all pending messages, from actors and sockets alike, as a single batch.

Batching lets one commit cover many messages. The inbox replaces Pykka's queue through the `_create_actor_inbox` hook,
and never blocks: the node's loop gives the actor a turn when the inbox is due, and the inbox ends the turn after one
batch.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol, Self

from ..transport.sockets import Socket, is_readable

DEFERRED_MAX: Final = 100
"""An actor with more than this many queued messages is due for a turn, even if they are all deferrable."""

NEVER: Final = 2**62

IDLE_CALL_MS: Final = 1_000
"""The interval between periodic calls that may wait while the process is idle."""

Reader = Callable[[list[Any]], bool | None]
"""Appends a socket's pending messages to a batch. Returns True if it drained the socket, which avoids a recheck."""


class Envelope(Protocol):
    """Pykka's envelope: a message, and a future for the reply if one is expected."""

    @property
    def message(self) -> Any: ...

    @property
    def reply_to(self) -> Any: ...


class Scheduler(Protocol):
    """Gives actors their turns."""

    asleep: bool
    is_idle: bool

    def wake(self) -> None:
        """Re-evaluate which actors are due."""

    def sockets_changed(self) -> None:
        """Rebuild the set of polled sockets."""


class TurnEnded(BaseException):
    """Breaks out of Pykka's loop, which would otherwise block on the next message."""


class Batch:
    """The messages for one turn; possibly empty if a timer triggered the turn. A batch acts as its own envelope.

    `error` holds any exception that occurred while reading. Raising it in the inbox would silently kill the loop's
    thread.
    """

    __slots__ = ("error", "messages")
    reply_to: Final = None

    def __init__(self, messages: list[Any], error: Exception | None = None) -> None:
        self.messages = messages
        self.error = error

    @property
    def message(self) -> Self:
        """The batch itself. An attribute would create a cycle that keeps the messages alive until a collection."""
        return self


@dataclass(slots=True)
class _PeriodicCall:
    callback: Callable[[], int]
    waits_when_idle: bool
    due_ms: int = 0
    idle_due_ms: int = 0


class Inbox:
    """A queue that also reads sockets. Any thread may call `put`; use the other methods only during a turn."""

    scheduler: Scheduler

    def __init__(self) -> None:
        self.wake_at_ms: int | None = 0  # the first tick is due immediately
        self.deferrable: tuple[type, ...] = ()
        """Message types that wait for the next turn instead of triggering one."""
        self.woken = False
        """Whether the actor needs a turn now."""
        self.due_ms = 0
        """When the next turn is due if nothing wakes the actor."""
        self.idle_due_ms = 0
        """The same, while the process is idle."""
        self.busy = False
        """Whether a turn is in progress."""
        self.may_block = False
        """Whether the next turn is likely to block on a slow disk."""
        self.readers: dict[Socket, Reader] = {}
        self._queue: deque[Envelope] = deque()
        self._signalled: dict[Socket, None] = {}
        self._to_recheck: dict[Socket, None] = {}
        self._periodic_calls: list[_PeriodicCall] = []
        self._calls_due_ms = self._calls_idle_due_ms = NEVER
        self._turn_at_ms: int | None = None  # cleared once this turn's batch is taken
        self._closed = False

    def add_reader(self, socket: Socket, reader: Reader) -> None:
        """Call `reader` to extend the batch whenever `socket` may have messages."""
        self.readers[socket] = reader
        self.signal(socket)
        self.scheduler.sockets_changed()

    def remove_reader(self, socket: Socket) -> None:
        """Stop reading a socket, without closing it."""
        del self.readers[socket]
        self._signalled.pop(socket, None)
        self._to_recheck.pop(socket, None)
        self.scheduler.sockets_changed()

    def signal(self, socket: Socket) -> None:
        """Schedule a socket to be read in the next turn."""
        self._signalled[socket] = None
        self.woken = True

    def mark_used(self, socket: Socket) -> None:
        """Recheck a socket at the end of this turn. Any ZeroMQ call can consume its edge-triggered event."""
        self._to_recheck[socket] = None

    def call_periodically(self, callback: Callable[[], int], *, waits_when_idle: bool = False) -> None:
        """Run `callback` periodically during the actor's turns, whether or not messages arrive.

        The callback runs after the sockets have been read, and returns the delay in milliseconds until its next call.
        The delay is shortened by up to half to align the calls with multiples of it. Calls with the same delay then
        share one wakeup, even across roles.

        `waits_when_idle` is for calls that only keep up with incoming traffic. While the process is idle, they run
        every `IDLE_CALL_MS` instead.
        """
        self._periodic_calls.append(_PeriodicCall(callback, waits_when_idle))
        self._calls_due_ms = self._calls_idle_due_ms = 0

    def begin_turn(self, now_ms: int) -> None:
        """Allow `get` to return one batch."""
        self._turn_at_ms, self.woken = now_ms, False

    def close(self) -> None:
        """Stop reading sockets. Called when the actor stops."""
        self._closed = True
        self.readers = {}

    # --- called by Pykka ---------------------------------------------------------------------------------------------

    def put(self, envelope: Envelope, /) -> None:
        """Enqueue an envelope, and wake the actor unless the message is deferrable."""
        self._queue.append(envelope)
        if type(envelope.message) not in self.deferrable or len(self._queue) > DEFERRED_MAX:
            self.woken = True
            if self.scheduler.asleep:
                self.scheduler.wake()

    def empty(self) -> bool:
        """Return whether the queue is empty. Pykka calls this after the actor has stopped."""
        return not self._queue

    def get(self) -> Envelope:
        """Return a batch of all pending messages, or one of Pykka's control messages.

        Raise `TurnEnded` if nothing is pending or this turn has already had its batch.
        """
        if self._closed:
            return self._queue.popleft()
        now_ms, self._turn_at_ms = self._turn_at_ms, None
        try:
            if now_ms is not None and (envelope := self._collect(now_ms)) is not None:
                return envelope
            self._schedule_next_turn()
        except Exception as error:  # noqa: BLE001 - any error must make the actor fail
            return Batch([], error)
        except BaseException as error:  # noqa: BLE001 - Pykka would exit the thread silently
            wrapped = RuntimeError(f"{type(error).__name__}: {error}")
            wrapped.__cause__ = error
            return Batch([], wrapped)
        raise TurnEnded

    def _collect(self, now_ms: int) -> Envelope | None:
        batch: list[Any] = []
        queue = self._queue
        while queue:
            envelope = queue[0]
            if envelope.reply_to is not None or type(envelope.message).__module__ == "pykka.messages":
                # A control message, such as stop, is delivered on its own, after everything queued before it.
                return Batch(batch) if batch else queue.popleft()
            batch.append(queue.popleft().message)
        if self._signalled:
            signalled, self._signalled = self._signalled, {}
            for socket in signalled:
                if not self.readers[socket](batch):
                    self._to_recheck[socket] = None
        if now_ms >= (self._calls_idle_due_ms if self.scheduler.is_idle else self._calls_due_ms):
            self._run_periodic_calls(now_ms)
        return Batch(batch) if batch or (self.wake_at_ms is not None and now_ms >= self.wake_at_ms) else None

    def _run_periodic_calls(self, now_ms: int) -> None:
        for call in self._periodic_calls:
            if now_ms >= call.due_ms:
                delay_ms = max(1, call.callback())
                call.due_ms = call.idle_due_ms = now_ms + delay_ms - min(now_ms % delay_ms, delay_ms // 2)
                if call.waits_when_idle:
                    call.idle_due_ms = max(call.due_ms, now_ms + IDLE_CALL_MS - now_ms % IDLE_CALL_MS)
        self._calls_due_ms = min([call.due_ms for call in self._periodic_calls])
        self._calls_idle_due_ms = min([call.idle_due_ms for call in self._periodic_calls])
        self._to_recheck = dict.fromkeys(self.readers)

    def _schedule_next_turn(self) -> None:
        while self._to_recheck:
            socket, _ = self._to_recheck.popitem()
            if is_readable(socket):
                self.signal(socket)
        if self._queue or self._signalled:  # a message deferred by another thread may no longer be deferrable
            self.woken = True
        wake_at_ms = NEVER if self.wake_at_ms is None else self.wake_at_ms
        if wake_at_ms < self._calls_due_ms:
            self.due_ms = self.idle_due_ms = wake_at_ms
        else:
            self.due_ms, self.idle_due_ms = self._calls_due_ms, min(wake_at_ms, self._calls_idle_due_ms)
