"""Non-blocking stdout and stderr for a node, so that a stalled log reader cannot block any of its threads."""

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

QUEUE_SIZE_MAX: Final = 10_000
"""How many writes (mostly single lines, 1–2 MB in total) may be queued. Further writes are dropped."""

RESUME_THRESHOLD: Final = QUEUE_SIZE_MAX // 2
"""Once dropping starts, it continues until the queue is below this size. That way, a slow reader sees a few long gaps
instead of many short ones."""

DRAIN_TIMEOUT_S: Final = 2.0
"""How long to wait at exit for queued output to be written."""


class NonBlockingWriter(io.TextIOBase):
    """A text stream that hands its writes to a background thread, and drops them instead of blocking.

    `write` is safe to call from any thread and from a signal handler. `format_notice` receives the number of dropped
    lines and returns the line to write in their place.
    """

    def __init__(self, fd: int, format_notice: Callable[[int], str]) -> None:
        self._fd = fd
        self._format_notice = format_notice
        self._queue: SimpleQueue[str | None] = SimpleQueue()
        self._dropped = 0  # lines dropped since the last notice
        self._pipe_broken = False
        self._write_failed = False
        self._thread = threading.Thread(target=self._run, name="lessor-output", daemon=True)
        self._thread.start()

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return "utf-8"

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return os.isatty(self._fd)

    def fileno(self) -> int:
        return self._fd

    def write(self, text: str, /) -> int:
        if self._queue.qsize() >= (RESUME_THRESHOLD if self._dropped else QUEUE_SIZE_MAX):
            self._dropped += text.count("\n")
        else:
            self._report_dropped(self._queue.put)
            self._queue.put(text)
        return len(text)

    def drain(self, timeout_s: float = DRAIN_TIMEOUT_S) -> None:
        """Wait up to `timeout_s` for queued text to be written. Anything written afterwards is dropped."""
        self._queue.put(None)
        self._thread.join(timeout_s)

    def _report_dropped(self, write: Callable[[str], None]) -> None:
        if self._dropped:
            dropped, self._dropped = self._dropped, 0
            write(self._format_notice(dropped))

    def _run(self) -> None:
        while (text := self._dequeue()) is not None:
            self._write(text)

    def _dequeue(self) -> str | None:
        try:
            return self._queue.get_nowait()
        except Empty:
            if not self._write_failed:  # after a write error, do not retry until there is new output
                self._report_dropped(self._write)
            return self._queue.get()

    def _write(self, text: str) -> None:
        if self._pipe_broken:
            return
        data = memoryview(text.encode("utf-8", "backslashreplace"))
        while data:
            try:
                data = data[_write_bytes(self._fd, data) :]
            except BlockingIOError:  # another process sharing this file has set O_NONBLOCK
                select.select([], [self._fd], [])  # on macOS, `poll` does not wait for terminals
            except BrokenPipeError:
                self._pipe_broken = True
                return
            except OSError:  # possibly transient, such as a full disk
                self._dropped += text.count("\n")
                self._write_failed = True
                return
        self._write_failed = False


def _write_bytes(fd: int, data: memoryview) -> int:
    if sys.platform == "win32":  # `os.write` would let a console decode UTF-8 with its own code page
        with open(fd, "wb", buffering=0, closefd=False) as stream:
            return stream.write(data)
    return os.write(fd, data)


@contextmanager
def non_blocking_output(format_notice: Callable[[int], str]) -> Iterator[None]:
    """Replace `sys.stdout` and `sys.stderr` with non-blocking writers, and drain both on exit."""
    originals = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = [_wrap(stream, format_notice) for stream in originals]
    try:
        yield
    finally:
        drain_output()
        sys.stdout, sys.stderr = originals


def drain_output(timeout_s: float = DRAIN_TIMEOUT_S) -> None:
    """Wait up to `timeout_s` in total for stdout and stderr to drain."""
    deadline = time.monotonic() + timeout_s
    for stream in (sys.stderr, sys.stdout):
        if isinstance(stream, NonBlockingWriter):
            stream.drain(max(0.0, deadline - time.monotonic()))


def _wrap(stream: Any, format_notice: Callable[[int], str]) -> Any:
    try:
        stream.flush()
        return NonBlockingWriter(stream.fileno(), format_notice)
    except AttributeError, OSError, ValueError:  # closed, or not backed by a file descriptor
        return stream
