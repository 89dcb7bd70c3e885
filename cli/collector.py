"""Keeps Python's garbage collector from scanning a large state. Only for commands, which own their process."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def loading_state() -> Iterator[None]:
    """Pause the collector during a block that allocates many objects and frees few.

    If the block succeeds, its objects are frozen. Otherwise the next collection would scan all of them at once.
    """
    was_enabled = gc.isenabled()
    try:
        gc.disable()
        yield
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()
