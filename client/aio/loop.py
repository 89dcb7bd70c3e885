"""Finds the running event loop, and watches descriptors in it, also where the loop itself cannot."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import zmq

from ...transport import native
from ...transport.waker import make_waker

CHECK_LOOP_S: Final = 1.0
"""How often a polling thread checks that its loop has not been closed."""

_NEEDS_ASYNCIO: Final = (
    "no running event loop: lessor.aio needs a loop of asyncio; under another one, such as trio's, call the client of "
    "lessor.connect in a thread"
)


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that runs in this thread.

    Raises:
        RuntimeError: asyncio runs none here.
    """
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(_NEEDS_ASYNCIO) from None


def refuse_trio() -> None:
    """Return unless trio runs the caller instead of asyncio. No loop at all is fine: one may be started later.

    Raises:
        RuntimeError: it does.
    """
    if (lowlevel := sys.modules.get("trio.lowlevel")) is None:
        return
    try:
        lowlevel.current_task()
    except RuntimeError:
        return
    running_loop()


def runs_here(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a loop is what runs in this thread."""
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def call_soon(loop: asyncio.AbstractEventLoop, step: Callable[[], object]) -> bool:
    """Have a loop run a step, from any thread; False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(step)
    except RuntimeError:
        return False
    return True


class Readers:
    """Calls a function in a loop with those of some descriptors that are readable, or were a moment ago."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, on_readable: Callable[..., object]) -> None:
        self._loop = loop
        self._on_readable = on_readable
        self._in_loop: list[int] = []
        self._thread: _PollingThread | None = None

    def add(self, descriptor: int) -> None:
        """Watch a descriptor."""
        if self._thread is None:
            try:
                self._loop.add_reader(descriptor, self._on_readable, descriptor)
            except NotImplementedError:  # the Proactor loop, the default on Windows
                self._thread = _PollingThread(self._loop, on_readable=self._on_readable)
            else:
                self._in_loop.append(descriptor)
                return
        self._thread.add(descriptor)

    def clear(self) -> None:
        """Stop watching all descriptors. Call this before closing one."""
        descriptors, self._in_loop = self._in_loop, []
        if not self._loop.is_closed():
            for descriptor in descriptors:
                self._loop.remove_reader(descriptor)
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.stop()


class _PollingThread:
    """Polls descriptors for a loop. It never reads them, so the sockets stay with the loop's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, on_readable: Callable[..., object]) -> None:
        self._loop = loop
        self._on_readable = on_readable
        self._descriptors: list[int] = []
        self._waker = make_waker()
        self._pending = False  # the descriptors stay readable until the loop has run the callback
        self._stopped = False
        native.start_thread(self._run, "lessor-poll")

    def add(self, descriptor: int) -> None:
        self._descriptors.append(descriptor)
        self._waker.ring()

    def stop(self) -> None:
        self._stopped = True
        self._waker.ring()

    def _run(self) -> None:
        waker = self._waker.fileno()
        while not self._stopped and not self._loop.is_closed():
            poller = zmq.Poller()
            for descriptor in [waker] if self._pending else [waker, *self._descriptors]:
                poller.register(descriptor, zmq.POLLIN)
            with suppress(zmq.ZMQError):  # a descriptor was closed after `stop`
                ready = dict(poller.poll(int(1000 * CHECK_LOOP_S)))
                self._waker.clear()
                if descriptors := ready.keys() - {waker}:
                    self._pending = True
                    call_soon(self._loop, partial(self._deliver, descriptors))
        self._waker.close()

    def _deliver(self, descriptors: set[int]) -> None:
        try:
            if not self._stopped:
                self._on_readable(*descriptors)
        finally:
            self._pending = False
            self._waker.ring()
