"""Shuts down the clients of a `multiprocessing` or Celery worker, which skips the interpreter's exit handlers."""

import os
import threading
import weakref
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from ...platforms.modules import get_loaded
from ..sansio.records import LeaseRecord
from .process_exit import IsInUse, shutdown_all
from .task_ids import is_thread_alive, refer_to_thread

FINALIZER_PRIORITY = -1_000
"""Run last, because the program's own finalizers may still need its leases."""

_LAST_THREAD = "lessor-end"

_registered_pids: set[int] = set()
"""The PIDs of the processes (this one or its ancestors) that have registered a `multiprocessing` finalizer."""


def register_worker_finalizer() -> None:
    """Make sure that open clients are also shut down when a `multiprocessing` worker exits.

    The package registers `shutdown_all` with `atexit`, but a `multiprocessing` worker may skip those handlers and run
    only its own finalizers. The same goes for `billiard`, Celery's fork of `multiprocessing`.
    """
    if os.getpid() in _registered_pids:
        return
    for library in ("multiprocessing", "billiard"):
        process = get_loaded(f"{library}.process", "_current_process")  # `current_process` is defined long before it
        if process is not None and process._parent_pid is not None:  # both libraries have it
            _registered_pids.add(os.getpid())
            util = import_module(f"{library}.util")
            util.Finalize(None, _shutdown_after_threads, exitpriority=FINALIZER_PRIORITY)
            if util.is_exiting():  # the caller has outlived the worker's target, and the finalizers have already run
                with suppress(RuntimeError):  # some versions of Python start no threads by then
                    threading.Thread(target=_shut_down_last, name=_LAST_THREAD, daemon=False).start()
            if library == "billiard":
                _extend_pool_exit_hook(getattr(process, "_target", None))


def _extend_pool_exit_hook(worker: Any) -> None:
    """A worker of billiard's pool, such as a Celery child, skips even the finalizers, and calls only its `on_exit`.

    Celery sends `worker_process_shutdown` from there. A receiver of ours could run before those of the program, which
    may still need its leases. The process does not end right afterwards, so its daemon threads need theirs too.
    """
    if not isinstance(worker, get_loaded("billiard.pool", "Worker", ())):
        return
    on_exit = worker.on_exit

    def shut_down_afterwards(pid: int, status: int) -> None:
        try:
            if on_exit is not None:
                on_exit(pid, status)
        finally:
            _shutdown_after_threads(partial(_belongs_to_live_thread, refer_to_thread()))

    worker.on_exit = shut_down_afterwards


def _belongs_to_live_thread(exiting_thread: weakref.ref[object], lease: LeaseRecord) -> bool:
    return lease.acquirer is not None and lease.acquirer != exiting_thread and is_thread_alive(lease.acquirer)


def _shutdown_after_threads(is_in_use: IsInUse | None = None) -> None:
    """Shut down all clients once non-daemon threads finish. Workers run finalizers before joining those threads."""
    if _list_other_threads():
        threading.Thread(target=_shut_down_last, args=(is_in_use,), name=_LAST_THREAD).start()
    else:
        shutdown_all(is_in_use)


def _shut_down_last(is_in_use: IsInUse | None = None) -> None:
    while others := _list_other_threads():
        others[0].join()
    shutdown_all(is_in_use)


def _list_other_threads() -> list[threading.Thread]:
    """Return the threads that the exit waits for. The main thread is the one that does the waiting."""
    own = (threading.current_thread(), threading.main_thread())
    return [each for each in threading.enumerate() if not (each.daemon or each in own or each.name == _LAST_THREAD)]
