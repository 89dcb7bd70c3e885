"""Warns when a lease expires while its event loop is not running.

The engine runs in that loop, so it can then neither react to the loss nor report it. Warning as soon as the loop stops
would be wrong, because the program may be about to exit, or to continue in another loop.
"""

import logging
from typing import Final

from ...core.text import format_name
from ...platforms import native
from ..clock import now_ms
from ..runtime.engine_log import log_from_engine
from ..sansio.records import LeaseRecord
from ..warnings import is_first_warning
from .engine import LoopEngine

CHECK_INTERVAL_S: Final = 0.5

log = logging.getLogger("lessor.client.shared.notify")


class StoppedLoopCheck:
    """Checks the leases that have a reaction to their loss, on a thread that runs only while there are any."""

    def __init__(self, engine: LoopEngine) -> None:
        self._engine = engine
        self._leases: dict[int, tuple[LeaseRecord, str]] = {}  # with the name of the option, by the record's ID
        self._running = native.allocate_lock()

    def add(self, record: LeaseRecord, option: str) -> None:
        self._leases[id(record)] = record, option
        self._start()

    def _start(self) -> None:
        if self._leases and self._running.acquire(blocking=False):
            try:
                native.start_thread(self._run, "lessor-loop-check")
            except RuntimeError:  # a warning is not worth failing the call for
                self._running.release()

    def _run(self) -> None:
        while self._leases:
            native.sleep(CHECK_INTERVAL_S)
            for key, (record, option) in self._leases.copy().items():
                if record.has_ended or self._engine.ended:
                    del self._leases[key]
                elif not self._engine.loop.is_running() and now_ms() >= self._engine.protocol.safe_until_ms(record):
                    del self._leases[key]
                    _warn(record, option)
        self._running.release()
        self._start()  # a lease may have been added since the last check


def _warn(record: LeaseRecord, option: str) -> None:
    if is_first_warning("stopped_loop", option, *record.path):
        message = (
            "the lease on %s has expired while its event loop is not running, so %s cannot act; acquire the lock in "
            "the loop that does the work, or with the blocking API"
        )
        log_from_engine(log, logging.WARNING, message, format_name(record.path), option)
