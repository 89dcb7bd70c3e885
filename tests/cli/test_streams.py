"""A node's output streams: a reader that stalls never blocks the node."""

import errno
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes, streams
from lessor.cli.streams import NonBlockingWriter

from ..support.sockets import free_port
from ..support.waiting import until

BYTES = 4096
LINE = "x" * 99 + "\n"


class Pipe:
    """A one-page pipe that is read only on demand."""

    def __init__(self) -> None:
        self.read_end, self.write_end = os.pipe()
        if sys.platform == "linux":
            fcntl.fcntl(self.write_end, fcntl.F_SETPIPE_SZ, BYTES)
        os.set_blocking(self.read_end, False)
        self.text = ""

    def fill(self) -> None:
        os.set_blocking(self.write_end, False)
        try:
            while True:
                os.write(self.write_end, b"." * BYTES)
        except BlockingIOError:
            os.set_blocking(self.write_end, True)

    def has(self, text: str) -> bool:
        """Drain the pipe, and return whether `text` has arrived."""
        try:
            while data := os.read(self.read_end, 1 << 20):
                self.text += data.decode()
        except BlockingIOError:
            pass
        return text in self.text


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    pipe = Pipe()
    yield pipe
    pipe.has("")
    for end in (pipe.read_end, pipe.write_end):
        os.close(end)


def dropped_line(lines: int) -> str:
    return f"{lines} dropped\n"


@pytest.mark.slow
def test_lines_wait_for_the_reader_and_dropped_lines_are_counted(pipe: Pipe) -> None:
    stream = NonBlockingWriter(pipe.write_end, dropped_line)
    total = streams.QUEUE_SIZE_MAX + 2_000
    for _ in range(total):
        stream.write(LINE)
    until(lambda: pipe.has(" dropped\n"), "the report of dropped lines")
    stream.write("after\n")
    until(lambda: pipe.has("after\n"), "the next line")
    dropped = int(pipe.text.partition(" dropped\n")[0].rpartition("\n")[2])
    assert pipe.text.count(LINE) == total - dropped
    assert 0 < dropped <= 2_000
    stream.drain()


def test_drain_writes_all_lines(pipe: Pipe) -> None:
    stream = NonBlockingWriter(pipe.write_end, dropped_line)
    for number in range(20):
        stream.write(f"{number}\n")
    stream.drain(60)
    assert pipe.has("".join(f"{number}\n" for number in range(20)))
    stream.write("too late\n")
    assert not pipe.has("too late")


def test_drain_does_not_wait_for_a_blocked_reader(pipe: Pipe) -> None:
    pipe.fill()
    stream = NonBlockingWriter(pipe.write_end, dropped_line)
    stream.write("last words\n")
    stream.drain(0.01)
    assert stream._thread.is_alive(), "it did not wait for the reader"
    until(lambda: pipe.has("last words"), "the waiting line")


def test_a_non_blocking_pipe_loses_no_line(pipe: Pipe) -> None:
    """O_NONBLOCK applies to the open file description, which the node shares with a shell or log driver."""
    pipe.fill()
    os.set_blocking(pipe.write_end, False)
    stream = NonBlockingWriter(pipe.write_end, dropped_line)
    for _ in range(200):
        stream.write(LINE)
    until(lambda: pipe.has(LINE * 200), "all lines")
    stream.drain()


def test_output_continues_after_a_full_disk(pipe: Pipe, monkeypatch: pytest.MonkeyPatch) -> None:
    full = [True]
    write = os.write

    def failing_write(descriptor: int, data: bytes) -> int:
        if full[0] and descriptor == pipe.write_end:
            raise OSError(errno.ENOSPC, "no space left on device")
        return write(descriptor, data)

    monkeypatch.setattr(os, "write", failing_write)
    stream = NonBlockingWriter(pipe.write_end, dropped_line)
    stream.write("lost\n" * 3)
    until(lambda: stream._dropped == 3, "the loss to be counted")
    full[0] = False
    stream.write("kept\n")
    until(lambda: pipe.has("kept"), "the next line")
    assert pipe.text == "3 dropped\nkept\n"
    stream.drain()


def test_a_closed_pipe_does_not_stop_the_writer() -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    stream = NonBlockingWriter(write_end, dropped_line)
    for _ in range(10):
        stream.write(LINE)
    stream.drain(60)
    assert not stream._thread.is_alive()
    os.close(write_end)


# --- real nodes ------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_a_node_with_an_unread_log_still_serves_and_stops(pipe: Pipe, tmp_path: Path) -> None:
    endpoint = f"tcp://127.0.0.1:{free_port()}"
    pipe.fill()
    lessor_serve = [sys.executable, "-m", "lessor", "serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data"]

    def start_node(data: str) -> "subprocess.Popen[bytes]":
        return subprocess.Popen([*lessor_serve, str(tmp_path / data)], stdout=pipe.write_end, stderr=pipe.write_end)

    with start_node("first") as node, lessor.connect(endpoint) as client:
        try:
            assert client.acquire("x", ttl=60).held
            with start_node("second") as second:  # its port is in use, and nothing reads its message
                assert second.wait(60) == exit_codes.FAILED
            client.close()
            node.send_signal(signal.SIGTERM)
            assert node.wait(60) == exit_codes.OK
        finally:
            node.kill()
    assert not pipe.has("node 1"), "the log was not read"
