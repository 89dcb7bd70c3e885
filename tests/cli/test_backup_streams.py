"""Backups through stdout, stdin, pipes, links and devices, none of which is ever replaced by a file."""

import io
import json
import os
import socket
import stat
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.cli.commands.backup.archive import BackupHeader, read_backup, read_stream, stream_backup
from lessor.core.wire.requests import BackupChunk

from .commands import DEAD_ENDPOINT, Run, finish, lessor_process, run_process

pytestmark = pytest.mark.shared_node

RESTORE_ARGS = ("--cluster", "1=tcp://127.0.0.1:1", "--longest-lease", "0")


@pytest.fixture
def pipe(tmp_path: Path) -> Path:
    os.mkfifo(tmp_path / "pipe")
    return tmp_path / "pipe"


@pytest.fixture
def terminal() -> Iterator[int]:
    ends = os.openpty()
    yield ends[1]
    for end in ends:
        os.close(end)


@pytest.mark.deep
def test_a_backup_is_piped_into_a_restore(service: str, tmp_path: Path) -> None:
    backup = lessor_process("backup", "--json", "-", "--endpoints", service, cwd=tmp_path)
    restored = run_process("restore", "-", *RESTORE_ARGS, "--into", "new", "--json", stdin=backup.stdout, cwd=tmp_path)
    report = json.loads(finish(backup).err)
    assert report == {"file": "-", **restored.json["backup"]}
    assert [path.name for path in tmp_path.iterdir()] == ["new"]


@pytest.mark.slow
def test_link_to_stdout_is_streamed_even_if_stdout_is_a_file(service: str, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("/dev/stdout")
    with (tmp_path / "file").open("w+b") as file:
        result = run_process("backup", str(tmp_path / "link"), "--endpoints", service, stdout=file)
        file.seek(0)
        assert f"as of slot {read_stream(file, 'file')[0].slot}" in result.err
    assert (tmp_path / "link").is_symlink()


@pytest.mark.parametrize("extra_args", [(), ("--overwrite",)])
def test_a_named_pipe_gets_the_backup(extra_args: tuple[str, ...], service: str, pipe: Path, run: Run) -> None:
    with ThreadPoolExecutor() as threads:
        reader = threads.submit(read_backup, pipe)
        result = run("backup", str(pipe), "--endpoints", service, "--json", *extra_args)
        assert reader.result(60)[0].slot == result.json["slot"]
    assert pipe.is_fifo()


def test_pipe_reader_gets_eof_if_the_backup_fails(pipe: Path, run: Run) -> None:
    with ThreadPoolExecutor() as threads:
        reader = threads.submit(pipe.read_bytes)
        result = run("backup", str(pipe), "--endpoints", DEAD_ENDPOINT, "--request-timeout", "100ms")
        assert (result.code, reader.result(60)) == (exit_codes.UNAVAILABLE, b"")


@pytest.mark.slow
def test_closed_pipe_is_an_error(service: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    result = run_process("backup", "-", "--endpoints", service, stdout=writer)
    os.close(writer)
    assert (result.code, "the backup is incomplete" in result.err) == (exit_codes.OUTPUT_ERROR, True)


def test_stream_omits_chunks_from_before_a_restart(tmp_path: Path) -> None:
    chunks = [BackupChunk(1, 5, 0, 8, b"lost"), BackupChunk(2, 6, 0, 3, b"ne"), BackupChunk(3, 6, 2, 3, b"w")]
    with (tmp_path / "file").open("wb") as file:
        written = stream_backup(file.fileno(), BackupHeader("c", 1, 0, 0, 0, "1"), chunks)
    assert read_backup(tmp_path / "file") == (written, b"new")


@pytest.mark.slow
@pytest.mark.parametrize("exists", [True, False])
def test_symlink_is_preserved_and_its_target_is_written(
    *, exists: bool, service: str, run: Run, tmp_path: Path
) -> None:
    link, file = tmp_path / "latest", tmp_path / "monday"
    link.symlink_to(file.name)
    if exists:
        file.write_text("older")
    assert run("backup", str(link), "--endpoints", service).code == exit_codes.USAGE
    result = run("backup", str(link), "--endpoints", service, "--overwrite", "--json")
    assert link.is_symlink()
    assert (read_backup(file)[0].slot, stat.S_IMODE(file.stat().st_mode)) == (result.json["slot"], 0o600)


def test_unwritable_target_is_not_replaced(service: str, run: Run, tmp_path: Path) -> None:
    (tmp_path / "loop").symlink_to("loop")
    with socket.socket(socket.AF_UNIX) as bound, pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path)  # the path of a socket must be short
        bound.bind("socket")
        for name in ("loop", "socket"):
            assert run("backup", name, "--endpoints", service, "--overwrite").code == exit_codes.OUTPUT_ERROR
    assert ((tmp_path / "loop").is_symlink(), (tmp_path / "socket").is_socket()) == (True, True)


def test_a_terminal_is_refused(terminal: int, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "is a terminal" in run("backup", os.ttyname(terminal), "--endpoints", DEAD_ENDPOINT).err
    with open(terminal, closefd=False) as stream:
        monkeypatch.setattr(sys, "stdin", stream)
        assert "redirect stdin" in run("restore", "-", *RESTORE_ARGS, "--into", str(tmp_path / "new")).err


def test_restore_from_an_empty_stream_is_reported(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
    result = run("restore", "-", *RESTORE_ARGS, "--into", str(tmp_path / "new"))
    assert (result.code, list(tmp_path.iterdir())) == (exit_codes.FAILED, [])
    assert "stdin is not a lessor backup: it is empty" in result.err
