"""With PYTHONUNBUFFERED, stdout is a raw file, which may accept only part of a write."""

import io
import os
import resource
import select
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes, process

from ..support.tiers import mostly_deep
from ..support.waiting import until

UNBUFFERED = {"PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": "1"}
SIZE_MAX = 5

PRELUDE = "import sys; from lessor.cli.process import normalize_state; normalize_state()\n"


def assert_short_write_fails(path: Path, *arguments: str, unbuffered: str = "1") -> None:
    """Run a command whose output fills the disk after a few bytes. A limit on the file's size stands in for that."""
    with path.open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-m", "lessor", *arguments],
            stdout=file,
            stderr=subprocess.PIPE,
            env=os.environ | UNBUFFERED | {"PYTHONUNBUFFERED": unbuffered},
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (SIZE_MAX, SIZE_MAX)),
            timeout=120,
            check=False,
        )
    assert (done.returncode, path.stat().st_size) == (exit_codes.OUTPUT_ERROR, SIZE_MAX), done.stderr
    assert b"cannot write to stdout" in done.stderr


@pytest.mark.parametrize(
    "command",
    mostly_deep(
        ["--help", "--version", "--version lock", "lock --help", "manual", "completion bash"], keep=["--help", "manual"]
    ),
)
@pytest.mark.parametrize("unbuffered", ["1", ""])
@pytest.mark.slow
def test_a_short_write_of_text_fails(command: str, unbuffered: str, tmp_path: Path) -> None:
    assert_short_write_fails(tmp_path / "out", *command.split(), unbuffered=unbuffered)


@pytest.mark.slow
def test_a_short_write_of_a_value_fails(service: str, tmp_path: Path) -> None:
    with lessor.connect(service) as client, client.lock("state", ttl=600) as lease:
        lease.write(b"x" * 60_000)
    assert_short_write_fails(tmp_path / "out", "register", "get", "state", "--endpoints", service)


@pytest.mark.slow
def test_output_arrives_without_a_flush() -> None:
    program = PRELUDE + "print('text'); sys.stdout.buffer.write(b'bytes'); sys.stdin.read()"
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-u", "-c", program], stdin=pipe, stdout=pipe) as child:
        assert child.stdout is not None
        assert child.stdout.read(10) == b"text\nbytes"


@pytest.mark.slow
def test_a_non_blocking_pipe_receives_everything() -> None:
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    program = PRELUDE + "sys.stdout.write('x' * 2_000_000)"
    with (
        subprocess.Popen([sys.executable, "-u", "-c", program], stdout=write_end) as child,
        os.fdopen(read_end, "rb") as pipe,
    ):
        until(lambda: not select.select([], [write_end], [], 0)[1], "the pipe is full")
        os.close(write_end)
        assert len(pipe.read()) == 2_000_000
    assert child.returncode == 0


def test_a_captured_stdout_stays_in_place(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with (
        io.TextIOWrapper(io.FileIO(tmp_path / "out", "w"), encoding="utf-8") as captured,
        monkeypatch.context() as patch,
    ):
        patch.setattr(sys, "stdout", captured)
        process._configure_stdout()
        assert sys.stdout is captured
