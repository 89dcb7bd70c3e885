"""An inbox that returns everything that has arrived, from actors and sockets, as one batch.

So one commit serves many messages. It replaces Pykka's queue: Pykka lets each type of actor create its own inbox
(`_create_actor_inbox`). It never waits. The node's loop gives the actor a turn when the inbox is due, and the inbox
ends that turn after one batch.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from ..transport.sockets import Socket, readable

DEFERRED_MAX: Final = 100
"""This many messages make an actor due, even if each of them could wait."""

NEVER: Final = 2**62

Reader = Callable[[list[Any]], bool | None]
"""Appends what a socket has received to a batch. Returns True if it has found the socket empty, which saves a check."""


class Envelope(Protocol):
    """Pykka's envelope: a message, and where to put a response if one is expected."""

    message: Any
    reply_to: Any


class Scheduler(Protocol):
    """Whoever gives actors their turns."""

    asleep: bool

    def wake(self) -> None:
        """Check again which actors are due."""

    def sockets_changed(self) -> None:
        """Poll the present sockets of all inboxes from now on."""


class TurnEnded(BaseException):
    """Leaves Pykka's loop, which would wait for the next message."""


class Batch:
    """All messages that had arrived; empty if only time has passed.

    `error` is what went wrong while reading. Raised in the inbox, it would end the loop's thread without a report.
    """

    __slots__ = ("error", "message", "messages", "reply_to")

    def __init__(self, messages: list[Any], error: Exception | None = None) -> None:
        """Be both envelope and message."""
        self.messages = messages
        self.error = error
        self.message = self
        self.reply_to = None


@dataclass(slots=True)
class _RegularCall:
    function: Callable[[], int]
    earliest_ms: int = 0
    due_ms: int = 0


class Inbox:
    """A queue that also reads sockets. Any thread may call `put`; the rest is for whoever runs the actor's turn."""

    scheduler: Scheduler

    def __init__(self) -> None:
        """Start without sockets. The actor is due at once for its first tick."""
        self.wake_at_ms: int | None = 0
        self.deferrable: tuple[type, ...] = ()
        """Message types that need no turn of their own, and are read in the next one."""
        self.woken = False
        """Whether the actor needs a turn now."""
        self.due_ms = 0
        """When it needs one otherwise."""
        self.busy = False
        """Whether a thread is running its turn."""
        self.slow = False
        """Whether its next turn is likely to wait for a slow disk."""
        self.readers: dict[Socket, Reader] = {}
        self._queue: deque[Envelope] = deque()
        self._signalled: dict[Socket, None] = {}
        self._used: dict[Socket, None] = {}
        self._calls: list[_RegularCall] = []
        self._calls_earliest_ms = self._calls_due_ms = NEVER
        self._turn_at_ms: int | None = None  # until the batch of this turn is taken
        self._closed = False

    def read_from(self, socket: Socket, reader: Reader) -> None:
        """Let `reader` append what `socket` has received to each batch."""
        self.readers[socket] = reader
        self.signal(socket)
        self.scheduler.sockets_changed()

    def stop_reading(self, socket: Socket) -> None:
        """Forget a socket, which its owner closes."""
        del self.readers[socket]
        self._signalled.pop(socket, None)
        self._used.pop(socket, None)
        self.scheduler.sockets_changed()

    def signal(self, socket: Socket) -> None:
        """Read a socket in the next turn."""
        self._signalled[socket] = None
        self.woken = True

    def used(self, socket: Socket) -> None:
        """Check a socket at the end of this turn. Any call of ZeroMQ may consume the signal of its descriptor."""
        self._used[socket] = None

    def call_regularly(self, function: Callable[[], int]) -> None:
        """Call a function in the actor's turns, also if no message arrives.

        It returns after how many milliseconds to call it again. It runs after the sockets were read and, if the actor
        has a turn anyway, after half of that time.
        """
        self._calls.append(_RegularCall(function))
        self._calls_earliest_ms = self._calls_due_ms = 0

    def begin_turn(self, now_ms: int) -> None:
        """Let `get` return one batch."""
        self._turn_at_ms, self.woken = now_ms, False

    def close(self) -> None:
        """Read no more sockets. The actor calls this at its end."""
        self._closed = True
        self.readers = {}

    # --- what Pykka calls --------------------------------------------------------------------------------------------

    def put(self, envelope: Envelope, /) -> None:
        """Add an envelope, and make the actor due unless the message can wait."""
        self._queue.append(envelope)
        if type(envelope.message) not in self.deferrable or len(self._queue) > DEFERRED_MAX:
            self.woken = True
            if self.scheduler.asleep:
                self.scheduler.wake()

    def empty(self) -> bool:
        """Return whether no envelope is left. Pykka asks this after the actor has stopped."""
        return not self._queue

    def get(self) -> Envelope:
        """Return everything that has arrived, or a message of Pykka itself.

        Raises:
            TurnEnded: there is nothing, or this turn has had its batch.
        """
        if self._closed:
            return self._queue.popleft()
        now_ms, self._turn_at_ms = self._turn_at_ms, None
        try:
            if now_ms is not None and (envelope := self._collect(now_ms)) is not None:
                return envelope
            self._plan()
        except Exception as error:  # noqa: BLE001 - any error must make the actor fail
            return Batch([], error)
        except BaseException as error:  # noqa: BLE001 - Pykka would end the thread without telling anybody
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
                # such as the message to stop: it comes alone, after those before it
                return Batch(batch) if batch else queue.popleft()
            batch.append(queue.popleft().message)
        if self._signalled:
            signalled, self._signalled = self._signalled, {}
            for socket in signalled:
                if not self.readers[socket](batch):
                    self._used[socket] = None
        if now_ms >= self._calls_earliest_ms:
            self._run_regular_calls(now_ms)
        return Batch(batch) if batch or (self.wake_at_ms is not None and now_ms >= self.wake_at_ms) else None

    def _run_regular_calls(self, now_ms: int) -> None:
        for call in self._calls:
            if now_ms >= call.earliest_ms:
                after_ms = call.function()
                call.earliest_ms, call.due_ms = now_ms + after_ms // 2, now_ms + max(1, after_ms)
        self._calls_earliest_ms = min([call.earliest_ms for call in self._calls])
        self._calls_due_ms = min([call.due_ms for call in self._calls])
        self._used = dict.fromkeys(self.readers)

    def _plan(self) -> None:
        """Work out when the next turn is due."""
        while self._used:
            socket, _ = self._used.popitem()
            if readable(socket):
                self.signal(socket)
        if self._queue or self._signalled:  # a message from another thread may have been deferrable only before
            self.woken = True
        wake_at_ms = self.wake_at_ms
        self.due_ms = wake_at_ms if wake_at_ms is not None and wake_at_ms < self._calls_due_ms else self._calls_due_ms
