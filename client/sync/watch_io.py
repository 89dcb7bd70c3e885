"""The clock and the reader lock of a blocking watch."""

import _thread
import time

from ...platforms import native
from ..runtime import green
from ..runtime.process import check_fork


class WatchIO:
    """The base class of `Watch`."""

    def _make_reader_lock(self) -> None:
        self._read_lock = native.allocate_lock()

    def _reader_lock(self) -> _thread.LockType:
        """Return the reader lock, yielding to other greenlets until it is free. The caller must acquire it at once."""
        check_fork()
        green.yield_while(self._read_lock.locked)
        return self._read_lock

    @staticmethod
    def _now() -> float:
        return time.monotonic()
