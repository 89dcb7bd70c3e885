"""Ties a reservation to the worker that has its message. After a kill, Redis keeps that message for an hour."""

import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ...client.errors import AcquireTimeout, LessorError, ServiceBusy, Unavailable
from ...client.sync.lease import Lease
from ...client.warnings import is_first_warning
from . import reservations

BATCH_S: Final = 0.05
"""How long a worker collects messages before it signs. A task that has ended by then costs no request."""

CHECK_INTERVAL_S: Final = 2.0
"""How often an idle worker checks that it still holds its name, and how long it pauses after a failure."""

HANDOVER_S: Final = 3600.0
"""How long a worker's signatures count after a clean shutdown, which returns its messages to the queue."""


class Receipts:
    """Signs in a thread, so that lessor never delays the loop that receives all of a worker's messages."""

    def __init__(self) -> None:
        self._unsigned: dict[tuple[str, str], Callable[[], bool]] = {}
        self._added = threading.Event()
        self._thread: threading.Thread | None = None
        self._worker = ""
        self._lease: Lease | None = None

    def add(self, task: str, task_id: str, has_left: Callable[[], bool]) -> None:
        """Sign a task's reservation soon, unless `has_left` then says that this worker is done with the message."""
        self._unsigned[task, task_id] = has_left
        self._added.set()
        if self._thread is None or not self._thread.is_alive():
            self._worker = self._worker or uuid.uuid4().hex  # not on import, since workers may be forked after that
            self._thread = threading.Thread(target=self._run, name="lessor-celery-receipts", daemon=True)
            self._thread.start()

    def hand_over(self) -> None:
        """Keep this worker's signatures valid until another worker has had time to receive its messages."""
        if self._lease is not None:
            with suppress(LessorError):  # at worst, duplicates are sent
                self._lease.renew(HANDOVER_S, timeout=reservations.REQUEST_TIMEOUT_S)

    def _run(self) -> None:
        while True:
            self._added.wait(CHECK_INTERVAL_S)
            self._added.clear()
            try:
                self._sign_batch()
            except LessorError as error:
                _warn(error)
                time.sleep(CHECK_INTERVAL_S)

    def _sign_batch(self) -> None:
        keys = list(self._unsigned)
        time.sleep(BATCH_S)
        for key in keys:
            has_left = self._unsigned.pop(key)
            try:
                if not has_left():  # or this could replace the signature of the next worker, as after a retry
                    self._sign(*key)
            except AcquireTimeout, Unavailable, ServiceBusy:
                self._unsigned.setdefault(key, has_left)
                raise
            except LessorError as error:  # another attempt would be refused too
                _warn(error)
        if self._lease is not None:  # a long outage ends it, but the worker still has its messages
            self._hold_name()

    def _sign(self, task: str, task_id: str) -> None:
        if (reservation := reservations.find_reservation(task, task_id)) is not None:
            self._hold_name()
            reservations.sign_reservation(reservation, self._worker)

    def _hold_name(self) -> None:
        if self._lease is None or self._lease.ended.is_set():
            self._lease = reservations.hold_worker_name(self._worker)


def _warn(error: LessorError) -> None:
    if is_first_warning("unsigned_reservation", type(error).__name__):
        text = "if this worker is killed now, the tasks that it has prefetched may keep their reservations: %s"
        reservations.log.warning(text, error)
