"""An inbox that returns everything that has arrived, from actors and sockets, as one batch.

So one commit serves many messages. It replaces Pykka's queue: Pykka lets each type of actor create its own inbox
(`_create_actor_inbox`). The actor's own thread polls its sockets here. This saves a thread for each socket, and two
hand-overs for each message.
"""

import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

import zmq

from ..transport.clock import now_ms
from ..transport.sockets import Socket, readable
from ..transport.waker import make_waker

RARE_BATCHES = 100
"""An actor that never sleeps reads its monitors once in this many batches."""

DEFERRED_MAX = 100
"""This many messages wake a sleeping actor, even if each of them could wait."""


class Envelope(Protocol):
    """Pykka's envelope: a message, and where to put an answer if one is expected."""

    message: Any
    reply_to: Any


class Batch:
    """All messages that had arrived; empty if only time has passed.

    `error` is what went wrong while reading. Raised in the inbox, it would end the actor's thread without a report.
    """

    __slots__ = ("error", "message", "messages", "reply_to")

    def __init__(self, messages: list[Any], error: Exception | None = None) -> None:
        """Be both envelope and message."""
        self.messages = messages
        self.error = error
        self.message = self
        self.reply_to = None


class Inbox:
    """A queue that also polls sockets. Any thread may call `put`; only the actor's thread may call the rest."""

    def __init__(self) -> None:
        """Start without sockets. The actor is woken at once for its first tick."""
        self.wake_at_ms: int | None = 0
        self.deferrable: tuple[type, ...] = ()
        """Message types that need not wake the actor, and are read when something else does: waking it costs more than
        a message."""
        self._queue: deque[Envelope] = deque()
        self._waker = make_waker()
        self._asleep = False
        self._readers: list[tuple[Socket, Callable[[list[Any]], None]]] = []
        self._rarely_read: list[tuple[Socket, Callable[[list[Any]], None]]] = []
        self._regular_calls: list[Callable[[], int]] = []
        self._next_call_ms: list[tuple[int, int]] = []
        self._batches_awake = 0
        self._woken_by: list[Any] | None = None
        self._poller = zmq.Poller()
        self._poller.register(self._waker.fileno(), zmq.POLLIN)
        self._closed = False
        self._waker_lock = threading.Lock()

    def read_from(self, socket: Socket, reader: Callable[[list[Any]], None], *, rare: bool = False) -> None:
        """Let `reader` append what `socket` has received to each batch.

        A `rare` socket (a monitor) is read only after the actor has slept, or every `RARE_BATCHES` batches.
        """
        (self._rarely_read if rare else self._readers).append((socket, reader))
        self._poller.register(socket, zmq.POLLIN)

    def stop_reading(self, socket: Socket) -> None:
        """Forget a `rare` socket, which its owner closes."""
        self._rarely_read = [(known, reader) for known, reader in self._rarely_read if known is not socket]
        self._poller.unregister(socket)

    def call_regularly(self, look: Callable[[], int]) -> None:
        """Call a function in the actor's thread, whether it sleeps or not.

        It returns after how many milliseconds to call it again. It runs after the sockets were read and, if the actor
        is awake anyway, after half of that time.
        """
        self._regular_calls.append(look)
        self._next_call_ms.append((0, 0))

    def put(self, envelope: Envelope, /) -> None:
        """Add an envelope, and wake the actor if it sleeps and the message cannot wait."""
        self._queue.append(envelope)
        if self._asleep and (type(envelope.message) not in self.deferrable or len(self._queue) > DEFERRED_MAX):
            with self._waker_lock:  # not after it is closed: its descriptor may belong to another file by then
                if not self._closed:
                    self._asleep = False
                    self._waker.ring()

    def empty(self) -> bool:
        """Return whether no envelope is left. Pykka asks this after the actor has stopped."""
        return not self._queue

    def get(self) -> Envelope:
        """Wait for messages, or until the actor wants to wake, and return everything there is."""
        if self._closed:
            return self._queue.popleft()
        try:
            return self._next()
        except Exception as error:  # noqa: BLE001 - any error must make the actor fail
            return Batch([], error)
        except BaseException as error:  # noqa: BLE001 - Pykka would end the thread without telling anybody
            told = RuntimeError(f"{type(error).__name__}: {error}")
            told.__cause__ = error
            return Batch([], told)

    def _next(self) -> Envelope:
        while True:
            batch: list[Any] = []
            control = self._take_envelopes(batch)
            if control is not None:
                return control
            woken_by, self._woken_by = self._woken_by, None
            for socket, reader in self._readers:
                if readable(socket) if woken_by is None else socket in woken_by:
                    reader(batch)
            self._batches_awake += 1
            if self._batches_awake >= RARE_BATCHES:
                self._batches_awake = 0
                for socket, reader in self._rarely_read:
                    if readable(socket):
                        reader(batch)
            look_ms = self._run_regular_calls()
            if batch:
                return Batch(batch)
            wait_ms = self._wait_ms()
            if wait_ms == 0:
                return Batch(batch)
            self._asleep = True
            if not self._queue:  # messages put before `_asleep` was set did not wake it
                self._sleep(look_ms if wait_ms is None else min(wait_ms, look_ms or wait_ms))
            self._asleep = False

    def close(self) -> None:
        """Close the waker. The actor calls this at its end."""
        with self._waker_lock:
            self._closed = True
            self._waker.close()

    def _take_envelopes(self, batch: list[Any]) -> Envelope | None:
        queue = self._queue
        while queue:
            envelope = queue[0]
            if envelope.reply_to is not None or type(envelope.message).__module__.startswith("pykka"):
                # a message of Pykka itself, such as the one to stop: return it alone, after those before it
                if batch:
                    return Batch(batch)
                return queue.popleft()
            batch.append(queue.popleft().message)
        return None

    def _sleep(self, wait_ms: int | None) -> None:
        self._woken_by = [ready for ready, _ in self._poller.poll(wait_ms)]
        for ready in self._woken_by:
            if ready == self._waker.fileno():
                self._waker.clear()
            elif any(ready is socket for socket, _ in self._rarely_read):
                self._batches_awake = RARE_BATCHES

    def _run_regular_calls(self) -> int | None:
        """Run the regular calls that are due, and return in how many milliseconds the next one is."""
        if not self._regular_calls:
            return None
        now = now_ms()
        for index, (early, _) in enumerate(self._next_call_ms):
            if now >= early:
                after_ms = self._regular_calls[index]()
                self._next_call_ms[index] = now + after_ms // 2, now + after_ms
        return max(1, min([due for _, due in self._next_call_ms]) - now)

    def _wait_ms(self) -> int | None:
        if self.wake_at_ms is None:
            return None
        return max(0, self.wake_at_ms - now_ms())
