"""Event loop helpers, including descriptor polling for loops that lack `add_reader`."""

import asyncio
import sys
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import zmq

from ...platforms import native
from ...platforms.modules import get_loaded
from ...transport.waker import make_waker

type FailureCallback = Callable[[BaseException], object]

LOOP_CHECK_INTERVAL_S: Final = 1.0
"""How often a polling thread checks that its loop has not been closed."""

_NEEDS_ASYNCIO: Final = (
    "no running event loop: lessor.aio requires asyncio; with another framework, such as trio, run the blocking "
    "client (lessor.connect) in a thread"
)


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the running event loop, or raise a RuntimeError that suggests using the blocking client."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(_NEEDS_ASYNCIO) from None


def check_not_trio() -> None:
    """Raise RuntimeError if the caller is running under trio. A missing loop is fine: one may be started later."""
    if (current_task := get_loaded("trio.lowlevel", "current_task")) is None:
        return
    try:
        current_task()
    except RuntimeError:
        return
    running_loop()


def is_current_loop(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether `loop` is running in the current thread."""
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> bool:
    """Schedule a callback from any thread. Return False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback)
    except RuntimeError:
        return False
    return True


def call_at_loop_end(method: Callable[[], Awaitable[None]]) -> object:
    """Await a method when the running loop shuts down, provided that its object keeps the returned one.

    asyncio has no such hook, but `asyncio.run` closes asynchronous generators after it has cancelled all tasks.
    """
    loop, reference = running_loop(), weakref.WeakMethod(method)

    async def wait_for_end() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            if (callback := reference()) is not None and is_current_loop(loop):  # otherwise it is being collected
                await callback()

    generator, hooks = wait_for_end(), sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(finalizer=None)  # the loop's finalizer would start a task, which might never run
        with suppress(StopIteration):
            generator.asend(None).send(None)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    return generator


class ReaderSet:
    """Watches descriptors, and calls `on_readable` in the loop with those that are, or recently were, readable.

    If it needs a thread for that, and the thread fails, it calls `on_failure` in the loop.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, on_readable: Callable[..., object], on_failure: FailureCallback
    ) -> None:
        self._loop = loop
        self._on_readable = on_readable
        self._on_failure = on_failure
        self._registered: list[int] = []
        self._thread: _PollingThread | None = None

    def add(self, descriptor: int) -> None:
        if self._thread is None:
            try:
                self._loop.add_reader(descriptor, self._on_readable, descriptor)
            except NotImplementedError:  # the Proactor loop, the default on Windows
                self._thread = _PollingThread(self._loop, on_readable=self._on_readable, on_failure=self._on_failure)
            else:
                self._registered.append(descriptor)
                return
        self._thread.add(descriptor)

    def clear(self) -> None:
        """Stop watching all descriptors. Call this before closing any of them."""
        descriptors, self._registered = self._registered, []
        if not self._loop.is_closed():
            for descriptor in descriptors:
                self._loop.remove_reader(descriptor)
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.stop()


class _PollingThread:
    """Polls descriptors on behalf of a loop. It never reads them, so only the loop's thread uses the sockets."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, on_readable: Callable[..., object], on_failure: FailureCallback
    ) -> None:
        self._loop = loop
        self._on_readable = on_readable
        self._on_failure = on_failure
        self._descriptors: list[int] = []
        self._waker = make_waker()
        self._pending = False  # a callback is scheduled; until it runs, the descriptors stay readable, so skip them
        self._stopped = False
        native.start_thread(self._run, "lessor-poll")

    def add(self, descriptor: int) -> None:
        self._descriptors.append(descriptor)
        self._waker.wake()

    def stop(self) -> None:
        self._stopped = True
        self._waker.wake()

    def _run(self) -> None:
        try:
            self._poll()
        except BaseException as error:  # noqa: BLE001 - reported in the loop
            call_soon(self._loop, partial(self._report, error))
        finally:
            self._waker.close()

    def _report(self, error: BaseException) -> None:
        if not self._stopped:
            self._on_failure(error)

    def _poll(self) -> None:
        waker = self._waker.fileno()
        while not self._stopped and not self._loop.is_closed():
            poller = zmq.Poller()
            for descriptor in [waker] if self._pending else [waker, *self._descriptors]:
                poller.register(descriptor, zmq.POLLIN)
            with suppress(zmq.ZMQError):  # a descriptor was closed after `stop`
                ready = dict(poller.poll(int(1000 * LOOP_CHECK_INTERVAL_S)))
                self._waker.clear()
                if descriptors := ready.keys() - {waker}:
                    self._pending = True
                    call_soon(self._loop, partial(self._deliver, descriptors))

    def _deliver(self, descriptors: set[int]) -> None:
        try:
            if not self._stopped:
                self._on_readable(*descriptors)
        finally:
            self._pending = False
            self._waker.wake()
