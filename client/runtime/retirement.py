"""Ends the session of a client that has been garbage collected, and tracks its engine until that has stopped."""

import weakref
from typing import Protocol

from ...platforms import native
from ..sansio.protocol import Protocol as ClientProtocol
from .process import Finalizer, register_fork_hook, retain_for_parent

SHUTDOWN_TIMEOUT_MS = 1_000
"""How long to wait for the service at interpreter exit, or after a client has been garbage collected."""


class Engine(Protocol):
    """The part of an engine that is needed to shut it down in the background."""

    protocol: ClientProtocol

    def retire(self, timeout_ms: int) -> None:
        """Start to end the session, without blocking."""

    def join(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the engine to stop."""


class _Retirement:
    """Retires the engine of a collected client once, whether the garbage collector or the exit gets there first."""

    def __init__(self, client: object, engine: Engine) -> None:
        self.client = weakref.ref(client)
        self.engine = engine
        self._called = native.allocate_lock()

    def run(self) -> None:
        if self._called.acquire(blocking=False):
            try:
                self.engine.retire(SHUTDOWN_TIMEOUT_MS)
            finally:
                pending_finalizers.discard(self)


pending_finalizers: set[_Retirement] = set()
"""At exit, one may still be running on another thread, or be about to."""

stopping_engines: set[Engine] = set()
"""The engines of garbage-collected clients that are still shutting down."""


def retire_when_collected(client: object, engine: Engine) -> Finalizer:
    """Shut down the engine once its client has been garbage collected."""
    pending_finalizers.add(finalizer := _Retirement(client, engine))
    return Finalizer(client, finalizer.run)


def wait_at_exit(engine: Engine) -> None:
    """Make interpreter exit wait for the engine to stop."""
    stopping_engines.add(engine)


def forget_engine(engine: Engine) -> None:
    """Undo `wait_at_exit` for an engine that has stopped."""
    stopping_engines.discard(engine)


def _retain_parent_engines() -> None:
    for engine in stopping_engines:
        retain_for_parent(engine)
    stopping_engines.clear()
    retain_for_parent(pending_finalizers.copy())
    pending_finalizers.clear()


register_fork_hook(_retain_parent_engines)
