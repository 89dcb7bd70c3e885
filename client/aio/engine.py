"""The engine of the asyncio client. It reads the sockets in the event loop's thread, and starts no thread for that.

Requests that tasks make in one turn of the loop travel together. ZeroMQ's descriptors tell of changes, not of what is
there: an event that was not looked for is not told of again. So each turn reads all that has come, and looks once more
after it has sent, since sending may take in what had arrived.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ...transport import native, sockets
from .. import clock
from ..errors import Unavailable
from ..sansio.protocol import Protocol
from ..shared import green
from ..shared.process_exit import has_ended, wait_at_exit
from ..shared.sockets import FAIL_AGAIN_S, Pump
from .loop import Readers, call_soon, running_loop, runs_here

log = logging.getLogger(__name__)


class LoopEngine:
    """Runs a protocol in the event loop that runs now. Whoever calls the protocol then calls `wake`."""

    def __init__(self, protocol: Protocol) -> None:
        """Start without a socket.

        Raises:
            RuntimeError: asyncio runs no loop here.
        """
        self.protocol = protocol
        self.loop = running_loop()
        self.ended = False  # it takes no turns any more
        self._over = green.Event()
        self._turning = False
        self._retire_ms = 0
        self._pump = Pump(protocol, watch=self._watch, unwatch=self._unwatch)
        self._called = False
        self._readers = Readers(self.loop, on_readable=self._on_readable)
        self._timer: asyncio.Handle | None = None
        self._timer_at = 0.0  # uvloop's handle of a timer that is already due has no `when`
        self._closing = False
        self._session_ended = False

    def _watch(self, descriptor: int) -> None:
        if not self.ended and not self.loop.is_closed():
            self._readers.add(descriptor)

    def _unwatch(self, _descriptor: int) -> None:
        if not self.ended and not self.loop.is_closed():
            self._readers.clear()
            for other in self._pump.descriptors:  # the pump has dropped that one already
                self._watch(other)

    def wake(self) -> None:
        """Have what the protocol has to send be sent in the next turn of the loop."""
        if not self._called and not self.ended and not self.loop.is_closed():
            self._called = True
            self.loop.call_soon(self._turn_as_called)

    def end_session(self, within_ms: int, *, on_ended: Callable[[], object] = lambda: None) -> None:
        """Begin to end the session, unless that has begun. If the loop stops first, `retire` finishes it."""
        if self._closing:
            return
        self._closing = True

        def done(_: object) -> None:
            self._session_ended = True
            on_ended()

        now = self.protocol.now_ms = clock.now_ms()
        self.protocol.close(on_done=done, deadline_ms=now + within_ms)
        self.wake()

    def stop(self) -> None:
        """Close the sockets. What is under way is not waited for."""
        if self.ended:
            return
        self._leave_loop()
        try:
            if (context := self._pump.close()) is not None:
                sockets.end_context(context, wait_s=0)  # the loop is not to wait
        finally:
            self._over.set()

    def retire(self, within_ms: int) -> None:
        """Have the session ended, within this time, and then the engine, by a thread that does only this.

        Waits for nothing and takes no lock: the garbage collector calls it, wherever the program happens to be, and so
        do the interpreter and a client that is closed in another loop. A loop that runs may take no turn any more.
        """
        if self.ended:
            return
        if self.loop.is_running() and not runs_here(self.loop):
            if not call_soon(self.loop, partial(self._hand_over, within_ms)):  # it was closed just now
                self._hand_over(within_ms)
        else:
            self._hand_over(within_ms)

    def join(self, timeout: float) -> None:
        """Wait for the end of the engine."""
        self._over.wait(timeout)

    def _leave_loop(self) -> None:
        self.ended = True
        if self._timer is not None:
            self._timer.cancel()
        self._readers.clear()

    def _hand_over(self, within_ms: int) -> None:
        if self.ended:
            return
        if self._turning:  # the client was collected during a turn, which uses the sockets
            self._retire_ms = within_ms
            return
        self._leave_loop()
        wait_at_exit(self)
        try:
            # a Thread would take a lock of `threading`, which the collector may have interrupted somebody under
            native.start_bare_thread(partial(self._end, within_ms))
        except RuntimeError:  # there is none to be had
            self._end(within_ms)

    def _end(self, within_ms: int) -> None:
        try:
            self.end_session(within_ms)
            self._pump.run(lambda: self._session_ended, within_ms)
            self.protocol.end_calls()
        except Exception:
            log.exception("the end of a client failed")
        finally:
            if (context := self._pump.close()) is not None:
                sockets.end_context(context)
            self._over.set()
            has_ended(self)

    def _turn_as_called(self) -> None:
        self._called = False
        self._turn()

    def _on_readable(self, *descriptors: int) -> None:
        self._pump.signal(descriptors)
        self._turn()

    def _turn(self) -> None:
        if self.ended:
            return
        self._turning = True
        try:
            self._take_turn()
        except (KeyboardInterrupt, SystemExit):
            self._pump.signal(self._pump.descriptors)  # the turn may have consumed their signals
            self.wake()
            raise
        except BaseException as error:
            with suppress(MemoryError):
                log.exception("the client's engine failed")
            self._fail(error)
        finally:
            self._turning = False
        if self._retire_ms:
            self._hand_over(self._retire_ms)

    def _fail(self, error: BaseException) -> None:
        """Tell everybody, as soon as there is memory for it."""
        try:
            told = Unavailable(f"the client's engine failed: {error!r}", indefinite=True)
            told.__cause__ = error
            self.stop()
            self.protocol.fail_all(told)
        except MemoryError:
            self.loop.call_later(FAIL_AGAIN_S, self._fail, error)

    def _take_turn(self) -> None:
        unsent = self._pump.send(self._pump.step(self._pump.receive()))
        for packet in unsent:
            self.protocol.not_sent(packet)
        if self.ended:
            return
        if unsent or self._pump.signalled:
            self.wake()
        else:
            self._set_timer(self._pump.wait_ms())

    def _set_timer(self, wait_ms: int | None) -> None:
        at = None if wait_ms is None else self.loop.time() + wait_ms / 1000
        if self._timer is not None and (at is None or self._timer_at > at):
            self._timer.cancel()
            self._timer = None
        if at is not None and self._timer is None:  # one that comes too early sets the next
            self._timer, self._timer_at = self.loop.call_at(at, self._ring), at

    def _ring(self) -> None:
        self._timer = None
        self._turn()
