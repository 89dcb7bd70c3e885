"""Standard output and error of a node, written by threads of their own: a reader that stops reading blocks no role."""

import io
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import Empty, SimpleQueue
from typing import Any, Final

PARTS_MAX: Final = 10_000
"""How many parts of text, mostly lines, wait for the reader: a megabyte or two. Later ones are dropped."""

AGAIN: Final = PARTS_MAX // 2
"""After a drop, parts are kept again once so few wait. So a slow reader sees a few long gaps, not many short ones."""

END_S: Final = 2.0
"""How long the process waits at its end until the last lines were read."""


class Outlet(io.TextIOBase):
    """A text stream whose `write` never blocks. It can be called from any thread and from a signal handler."""

    def __init__(self, descriptor: int, dropped_line: Callable[[int], str]) -> None:
        """Write to `descriptor`; `dropped_line` returns the line that reports how many lines were dropped."""
        self._descriptor = descriptor
        self._dropped_line = dropped_line
        self._parts: SimpleQueue[str | None] = SimpleQueue()
        self._dropped = 0
        self._reader_is_gone = False
        self._failed = False
        self._thread = threading.Thread(target=self._run, name="lessor-output", daemon=True)
        self._thread.start()

    @property
    def encoding(self) -> str:  # type: ignore[override]
        """The encoding, UTF-8."""
        return "utf-8"

    def writable(self) -> bool:
        """Return True."""
        return True

    def isatty(self) -> bool:
        """Return whether it is a terminal."""
        return os.isatty(self._descriptor)

    def fileno(self) -> int:
        """Return the file descriptor."""
        return self._descriptor

    def write(self, text: str, /) -> int:
        """Queue the text, or drop it if too much waits already."""
        if self._parts.qsize() >= (AGAIN if self._dropped else PARTS_MAX):
            self._dropped += text.count("\n")
        else:
            self._report_dropped(self._parts.put)
            self._parts.put(text)
        return len(text)

    def end(self, within_s: float = END_S) -> None:
        """Wait until everything was written, but not longer than this. Later text is dropped."""
        self._parts.put(None)
        self._thread.join(within_s)

    def _report_dropped(self, write: Callable[[str], None]) -> None:
        if self._dropped:
            dropped, self._dropped = self._dropped, 0
            write(self._dropped_line(dropped))

    def _run(self) -> None:
        while (part := self._next()) is not None:
            self._write(part)

    def _next(self) -> str | None:
        try:
            return self._parts.get_nowait()
        except Empty:
            if not self._failed:  # after a failure, the next line is the next attempt
                self._report_dropped(self._write)
            return self._parts.get()

    def _write(self, text: str) -> None:
        if self._reader_is_gone:
            return
        data = memoryview(text.encode("utf-8", "backslashreplace"))
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # another process that shares this file made it non-blocking
                waiting = select.poll()
                waiting.register(self._descriptor, select.POLLOUT)
                waiting.poll()
            except BrokenPipeError:
                self._reader_is_gone = True
                return
            except OSError:  # such as a full disk, which may have space again for the next line
                self._dropped += text.count("\n")
                self._failed = True
                return
        self._failed = False


@contextmanager
def outlets(dropped_line: Callable[[int], str]) -> Iterator[None]:
    """Replace `sys.stdout` and `sys.stderr` by such streams, and wait up to `END_S` at the end until both are read."""
    before = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = [_outlet(stream, dropped_line) for stream in before]
    try:
        yield
    finally:
        end_outlets()
        sys.stdout, sys.stderr = before


def end_outlets(within_s: float = END_S) -> None:
    """Wait until the output was read, but not longer than this."""
    deadline = time.monotonic() + within_s
    for stream in (sys.stderr, sys.stdout):
        if isinstance(stream, Outlet):
            stream.end(max(0.0, deadline - time.monotonic()))


def _outlet(stream: Any, dropped_line: Callable[[int], str]) -> Any:
    try:
        stream.flush()
        return Outlet(stream.fileno(), dropped_line)
    except (AttributeError, OSError, ValueError):  # it is closed, or is not a file
        return stream
