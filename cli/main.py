"""Start of the `lessor` command: loads everything else, and exits quietly if Ctrl-C comes while it loads."""

import gc
import os
import sys

TYPE_CHECKING = False  # type checkers know this name; importing `typing` would take time in which Ctrl-C prints a trace
if TYPE_CHECKING:
    from typing import NoReturn

USAGE = 2
INTERRUPTED = 130


def main() -> int:
    """Run the command line of this process, and return its exit code."""
    if sys.platform == "win32":
        print(
            "lessor: the command needs POSIX: run it in WSL or a container, or use the Python client", file=sys.stderr
        )
        return USAGE
    try:
        import signal

        interruptible = signal.getsignal(signal.SIGINT) is signal.default_int_handler
        if interruptible:  # nohup and shells ignore SIGINT on purpose; then it stays ignored
            signal.signal(signal.SIGINT, _exit)
        gc.disable()  # loading makes many objects and no garbage
        from . import process

        process.settle()
        from . import app

        def on_loaded() -> None:
            gc.freeze()  # also spares the collections at exit
            gc.enable()
            if interruptible:
                signal.signal(signal.SIGINT, signal.default_int_handler)

        try:
            return app.main(on_loaded=on_loaded)
        finally:
            if interruptible:
                signal.signal(signal.SIGINT, _exit)
    except KeyboardInterrupt:
        return INTERRUPTED


def _exit(_number: int, _frame: object) -> "NoReturn":
    # At once: an exception can surface anywhere while modules are loaded or unloaded, and would be printed there.
    os._exit(INTERRUPTED)


if __name__ == "__main__":
    sys.exit(main())
