"""A client's one connection to each node's event feed, which all its watches share. Feed events are only hints.

A thread of its own reads the feed, and runs only while a watch is open. It passes each hint on without waiting for the
watch's reader, so no reader can delay another, and a busy feed cannot delay the engine's renewals. Other threads take
no lock, so the garbage collector and signal handlers may close a watch at any point.
"""

import logging
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Final

import zmq

from ....core.effects import Role
from ....core.endpoints import for_role
from ....core.errors import Malformed
from ....platforms import native
from ....platforms.fd_limits import NoDescriptors
from ....platforms.internal_threads import is_internal_thread, mark_internal_thread
from ....transport import sockets
from ....transport.feed_subscriber import FeedSubscriber, decode_event
from ....transport.local.endpoint import find_directory
from ....transport.subscriptions import CHECK_CONNECTED_MS, CHECK_MS
from ....transport.topics import encode_topic
from ....transport.waker import Waker, make_waker
from ...logs import log
from ...runtime import green
from ...runtime.engine_log import log_from_engine
from ...runtime.process import register_fork_reset, retain_for_parent
from ...sansio.feed import FeedTopics
from ...sansio.protocol import Protocol
from ...sansio.watch import POLL_INTERVAL_NO_FEED_S, WatchState

BURST: Final = 32
"""Messages that are read before the thread looks for new watches."""

RETRY_S: Final = 0.5
"""The delay before another attempt to open the sockets. The watches poll meanwhile."""

UNREADABLE: Final = "cannot read the event feed, so watches poll until that works again: %s"


class Feed:
    """Passes hints to the watches that have joined. It keeps neither them nor their client alive."""

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = weakref.ref(protocol)
        self._members: dict[WatchState, weakref.WeakMethod[Callable[[], None]]] = {}
        self._changed: deque[WatchState] = deque()  # those that have joined or left
        self._running = native.allocate_lock()  # held by the thread, which alone changes the attributes below
        self._waker: Waker | None = None
        self._topics: FeedTopics[WatchState] = FeedTopics()
        self._context: sockets.Context | None = None
        self._subscriber: FeedSubscriber | None = None
        self._local_node: object = None
        self._start_error: str | None = None
        self._is_live = self._has_warned = False
        register_fork_reset(self, reset=retain_for_parent)

    # --- called from any thread, and safe to interrupt ---------------------------------------------------------------

    def join(self, state: WatchState, wake: Callable[[], None]) -> None:
        """Pass hints to `state`, and call the method `wake` when its reader has something to do. Idempotent."""
        if state not in self._members:
            state.has_feed = False
            self._members[state] = weakref.WeakMethod(wake)
            self._announce(state)
        if not self._running.locked():
            try:
                native.start_bare_thread(self._launch)
            except RuntimeError as error:  # the watch polls, and tries again each time
                self._start_error = str(error)
        if self._start_error is not None and not self._has_warned:
            self._has_warned = True
            log.warning(UNREADABLE, self._start_error)  # here, since `log_from_engine` would need a thread

    def leave(self, state: WatchState) -> None:
        """Stop passing hints to `state`. Idempotent."""
        if self._members.pop(state, None) is not None:
            self._announce(state)

    def wait_closed(self) -> None:
        """If no watch is left, wait briefly for the sockets to be closed."""
        deadline = time.monotonic() + sockets.TERMINATE_WAIT_S
        while self._running.locked() and not (self._members or is_internal_thread()) and time.monotonic() < deadline:
            green.sleep(0.001)

    def _announce(self, state: WatchState) -> None:
        if self._running.locked():  # otherwise the next thread begins with all members
            self._changed.append(state)
            if (waker := self._waker) is not None:
                waker.wake()

    # --- the feed's thread -------------------------------------------------------------------------------------------

    def _launch(self) -> None:
        """Start the feed's thread from a bare one, so that `join` neither waits nor takes the locks of `threading`.

        A bare thread cannot do the work itself. Once it joins a thread or logs, `threading` lists it forever.
        """
        mark_internal_thread()
        if self._claim_thread():
            try:
                native.start_thread(self._run, "lessor-feed")
            except (RuntimeError, MemoryError) as error:
                self._start_error = str(error) or "out of memory"
                self._running.release()

    def _claim_thread(self) -> bool:
        return bool(self._members) and self._running.acquire(blocking=False)

    def _run(self) -> None:
        mark_internal_thread()
        while True:
            try:
                self._serve()
            except Exception as error:  # noqa: BLE001 - the watches do not depend on the feed
                self._report(error)
                native.sleep(RETRY_S)
            finally:
                self._running.release()
            if not self._claim_thread():  # a watch that joined just before the release has started no thread
                return

    def _report(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            is_shortage = isinstance(error, NoDescriptors | OSError)
            log_from_engine(log, logging.WARNING, UNREADABLE, error, error=None if is_shortage else error)

    def _serve(self) -> None:
        """Read the feed until no watch is left."""
        try:
            self._changed.clear()
            waker = self._waker = make_waker()
            self._changed.extend(self._members.copy())
            drained_at = time.monotonic()
            while self._members and (subscriber := self._update_subscriptions()) is not None:
                delay_ms = CHECK_CONNECTED_MS if subscriber.check() and subscriber.is_connected else CHECK_MS
                messages = subscriber.receive(BURST)
                for frames in messages:
                    self._deliver(frames)
                if len(messages) < BURST:
                    drained_at = time.monotonic()
                # If this thread falls behind, as it may while others keep the GIL, polling is faster than the feed.
                self._set_live(subscriber.is_connected and time.monotonic() - drained_at < POLL_INTERVAL_NO_FEED_S)
                if len(messages) < BURST:
                    _wait_readable([waker.fileno(), *subscriber.descriptors], delay_ms)
                    waker.clear()
                    drained_at = time.monotonic()
        finally:
            self._waker = None  # its last reference closes it
            self._disconnect()
            self._topics = FeedTopics()

    def _update_subscriptions(self) -> FeedSubscriber | None:
        """Return the subscriber, or None if the client has been collected, along with its watches."""
        if (protocol := self._protocol()) is None:
            self._members.clear()
            return None
        while self._changed:
            state = self._changed.popleft()
            self._topics.remove(state)
            if state in self._members:
                self._topics.add(state, encode_topic(state.namespace, state.path))
                self._tell_liveness(state)
        subscriber = self._subscriber
        if subscriber is None or protocol.local_node is not self._local_node or self._topics.needs_new_connections:
            subscriber = self._connect(protocol)
        for topic in self._topics.take_subscriptions():
            subscriber.subscribe(topic)
        return subscriber

    def _connect(self, protocol: Protocol) -> FeedSubscriber:
        self._disconnect()
        endpoints, credentials = protocol.endpoints, protocol.credentials
        node = self._local_node = protocol.local_node
        if find_directory(endpoints):
            endpoints, credentials = ([node.address], node.credentials) if node else ([], None)
        self._topics.start_over()
        self._context = sockets.make_context(credentials)
        feeds = [for_role(endpoint, Role.FEED) for endpoint in endpoints]
        self._subscriber = FeedSubscriber(self._context, *feeds, namespace=None)
        return self._subscriber

    def _disconnect(self) -> None:
        self._set_live(False)
        subscriber, self._subscriber = self._subscriber, None
        context, self._context = self._context, None
        if subscriber is not None:
            subscriber.close()
        if context is not None:
            sockets.terminate_context(context)

    def _deliver(self, frames: list[bytes]) -> None:
        if not (states := self._topics.route(frames[0])):
            return
        if all(state.is_unread for state in states):
            for state in states:
                state.hint_blindly()
                self._wake(state)  # its reader may have caught up since the check
            return
        try:
            events = [decode_event(frames)]
        except Malformed:  # sent by a node that runs another version
            events = []
        for state in states:
            if events:
                state.hint(events)
            else:
                state.note_lost_hints()
            if state.needs_reader:
                self._wake(state)

    def _set_live(self, is_live: bool) -> None:  # noqa: FBT001 - a setter
        if is_live != self._is_live:
            self._is_live = is_live
            for state in self._topics.watches:
                self._tell_liveness(state)

    def _tell_liveness(self, state: WatchState) -> None:
        if state.has_feed != self._is_live:
            state.has_feed = self._is_live
            state.note_lost_hints()
            self._wake(state)

    def _wake(self, state: WatchState) -> None:
        reference = self._members.get(state)
        if reference is not None and (wake := reference()) is not None:
            wake()


def _wait_readable(descriptors: list[int], timeout_ms: int) -> None:
    poller = native.make_poller()
    for descriptor in descriptors:
        poller.register(descriptor, zmq.POLLIN)
    poller.poll(timeout_ms)
