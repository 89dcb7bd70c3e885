"""Marks the threads of nodes and clients, which must never wait for an answer of the service.

They would wait for themselves, or for one that waits for them. The garbage collector may run code of the program in any
thread: it closes generators, and so ends a `with` in them.
"""

import threading


class _Here(threading.local):
    is_own = False


_here = _Here()


def mark_own_thread() -> None:
    """Mark the calling thread as one of a node or a client."""
    _here.is_own = True


def in_own_thread() -> bool:
    """Return whether the calling thread belongs to a node or a client, of whichever."""
    return _here.is_own
