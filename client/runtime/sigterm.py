"""Lets `spread` hand over its shards at SIGTERM, in a process that the signal would otherwise kill at once.

The handler stands in for the default action, and only while a spread runs on the main thread. The process still ends.
"""

import os
import signal
from contextlib import suppress
from typing import Final

from ...platforms import native
from .process import register_fork_hook
from .process_exit import Spread
from .stopping import STAND_INS, is_handled_here, stop_this_process

EXIT_STATUS: Final = 128 + signal.SIGTERM

EXIT_TIMEOUT_S: Final = 10.0
"""How long the process may take to exit once its spreads have ended. Other threads could keep it alive for ever."""


class _State:
    """What one process knows. A forked child gets a new one."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.spreads: set[Spread] = set()
        self.on_main_thread: set[Spread] = set()  # those that keep the handler installed
        self.is_terminating = False
        self.is_exiting = False


_state = _State()


def add(spread: Spread) -> None:
    """Call this in the thread that runs the spread."""
    _state.spreads.add(spread)
    if _state.is_terminating:
        spread.leave()
    elif _is_installed() or (
        signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and not is_handled_here(signal.SIGTERM)
    ):
        _state.on_main_thread.add(spread)
        try:
            signal.signal(signal.SIGTERM, _on_sigterm)
        except ValueError:  # this is not the main thread
            _state.on_main_thread.discard(spread)


def remove(spread: Spread) -> bool:
    """Undo `add`, in the same thread. Return whether the caller must end the process, once `can_exit` is true."""
    was_on_main_thread = spread in _state.on_main_thread
    if _state.on_main_thread == {spread}:
        _uninstall()
    _state.on_main_thread.discard(spread)
    _state.spreads.discard(spread)
    return was_on_main_thread and _state.is_terminating


def can_exit() -> bool:
    return not _state.spreads


def exit_once() -> None:
    """Raise SystemExit, unless that has been done. A second one would cut short the program's cleanup."""
    if not _state.is_exiting:
        _state.is_exiting = True
        raise SystemExit(EXIT_STATUS)


def _on_sigterm(_signum: int, _frame: object) -> None:
    if _state.pid != os.getpid() or _state.is_terminating or not _state.on_main_thread:
        stop_this_process("terminate")  # as the default action would
    _state.is_terminating = True
    if os.getpid() != 1:  # which ignores the signals that it does not handle
        _uninstall()  # so that a second signal works even if the main thread is stuck
    for spread in list(_state.spreads):
        spread.leave()
    with suppress(RuntimeError):
        native.start_bare_thread(_enforce_exit)


def _enforce_exit() -> None:
    for spread in list(_state.spreads):
        spread.join()
    native.sleep(EXIT_TIMEOUT_S)
    os._exit(EXIT_STATUS)


def _is_installed() -> bool:
    return signal.getsignal(signal.SIGTERM) is _on_sigterm


def _uninstall() -> None:
    if _is_installed():  # otherwise the program has set its own since
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _reset_after_fork() -> None:
    global _state  # noqa: PLW0603 - per-process state
    _state = _State()
    with suppress(ValueError):  # on another thread. The handler then applies the default action by itself
        _uninstall()


STAND_INS.append(_on_sigterm)
register_fork_hook(_reset_after_fork)
