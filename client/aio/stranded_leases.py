"""Lets go of the clients whose leases have expired while their event loop was not running.

A lease keeps its client alive until its engine ends it, but an engine runs only with its loop. A program that leaves a
lease behind in each of many loops would therefore never close a socket.
"""

import weakref

from ..clock import now_ms
from .engine import LoopEngine

_engines: set[weakref.ref[LoopEngine]] = set()  # unlike a `WeakSet`, it can be copied while other threads add to it
_latest: weakref.ref[LoopEngine] | None = None


def track_engine(engine: LoopEngine) -> None:
    """Register a new engine. If its loop is new too, check the leases that other loops have left behind."""
    global _latest  # noqa: PLW0603 - there is one for the whole process
    previous = None if _latest is None else _latest()
    if previous is None or previous.loop is not engine.loop:  # a check for each client would take quadratic time
        for reference in _engines.copy():
            if (other := reference()) is not None and not other.loop.is_running():
                _let_go_of_expired(other)
    _latest = weakref.ref(engine, _engines.discard)
    _engines.add(_latest)


def _let_go_of_expired(engine: LoopEngine) -> None:
    for lease in engine.protocol.list_leases():
        # Closing its client leaves a detached lease held, so there is nothing to wait for once renewals have ended.
        if (lease.detached and engine.loop.is_closed()) or now_ms() >= engine.protocol.safe_until_ms(lease):
            lease.client = None
