# Generated from client/aio/recipes/kept.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Releases what each thread has acquired through one recipe object."""

from ...shared.recipes import Entry, Kept
from ..lease import Lease
from ..task_id import flow_number


def leave(kept: Kept[Lease], entry: Entry[Lease]) -> bool:
    """Mark an entry as left; return whether to release its lease, since its thread has no other entry with it."""
    entry.left = True
    return kept.top(entry.flow) is not entry.lease


def release_last(kept: Kept[Lease]) -> bool:
    """Undo the last `acquire` of this thread; True if that released the lease.

    Raises:
        BadRequest: it has acquired nothing.
    """
    entry = kept.acquired(flow_number())
    try:
        return leave(kept, entry) and entry.lease.release()
    except BaseException:
        if leave(kept, entry):
            entry.lease._give_back()  # noqa: SLF001 - a part of the client
        raise
