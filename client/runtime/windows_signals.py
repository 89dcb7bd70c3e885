"""Delivers a signal to a Python handler on Windows, where no signal but Ctrl-C interrupts a blocked main thread."""

import _thread
import ctypes
import os
import signal
from contextlib import suppress
from typing import Final

from ...platforms import native

HANDLER_TIMEOUT_S: Final = 1.0
"""A main thread that is running starts a handler within milliseconds. One that is blocked in native code cannot."""


def interrupt_or_exit(signum: signal.Signals, status: int) -> None:
    """Have the main thread run the signal's handler. If it does not start in time, exit with `status`."""
    unhandled = {signum}

    def exit_unless_handled() -> None:
        native.sleep(HANDLER_TIMEOUT_S)
        if unhandled:
            os._exit(status)

    native.start_bare_thread(exit_unless_handled)
    _thread.interrupt_main(signum)
    # The main thread makes pending calls where it runs handlers, so this one empties the set once the handler has
    # started. It is a C function, because a ctypes callback would swallow a handler's exception.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(unhandled))  # the call may come at any time
    ctypes.pythonapi.Py_AddPendingCall(ctypes.pythonapi.PySet_Clear, ctypes.py_object(unhandled))
    with suppress(AttributeError):  # CPython does not promise this name; without it, the timeout ends a sleep
        get_event = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("_PyOS_SigintEvent", ctypes.pythonapi))
        ctypes.CDLL("kernel32").SetEvent(ctypes.c_void_p(get_event()))  # what `time.sleep` also waits for
