"""Marks the internal threads of nodes and clients, which must never block on a response from the service.

Doing so would deadlock: the thread would wait for itself, or for a thread that is waiting for it. Application code can
run on any thread, because the garbage collector closes generators and thereby exits their `with` blocks.
"""

import threading


class _ThreadState(threading.local):
    is_internal = False


_state = _ThreadState()


def mark_internal_thread() -> None:
    _state.is_internal = True


def is_internal_thread() -> bool:
    """Return whether the calling thread belongs to any node or client."""
    return _state.is_internal
