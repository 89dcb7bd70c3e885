"""Keeps an engine's work with files out of its event loop."""

import logging
from collections import deque
from collections.abc import Callable

from ....platforms import native
from ....platforms.event_loops import running_loop_id
from ...runtime.engine_log import report_failure

log = logging.getLogger("lessor.client.shared.presence")


class FileWorker:
    """Runs jobs in order: at once outside an event loop, and otherwise on a thread. Only one thread may call `run`."""

    def __init__(self) -> None:
        self.deferred_count = 0  # how many jobs have been left to a thread
        self._jobs: deque[Callable[[], object]] = deque()  # a job stays here until it has finished
        self._lock = native.allocate_lock()  # held while a job runs

    @property
    def is_busy(self) -> bool:
        return bool(self._jobs)

    def run(self, job: Callable[[], object]) -> None:
        if running_loop_id() is None and not self._jobs:
            job()
            return
        self.deferred_count += 1
        self._jobs.append(job)
        try:
            native.start_thread(self._run_next, "lessor-files")
        except RuntimeError:  # out of threads, or exiting. Blocking is better than leaving the file as it is
            self._run_next()

    def _run_next(self) -> None:
        with self._lock:
            try:
                self._jobs[0]()
            except Exception as error:  # noqa: BLE001 - no caller is waiting for it
                report_failure(log, "could not update the session's file", error)
            finally:
                self._jobs.popleft()
