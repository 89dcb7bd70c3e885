"""The `lessor` command on simulated macOS."""

import errno
import fcntl
import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.platforms.fsync import sync_directory
from lessor.storage.journal import SCHEMA
from lessor.storage.sqlite import SqliteDatabase

from ..support.children import default_signal_handling
from ..support.patience import python_path
from ..support.platforms import needs_linux
from ..support.processes import has_process_exited
from ..support.project import MACOS, ROOT
from ..support.waiting import until
from .commands import finish, lessor_process, read_until, run_process, wait_for_file

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    """Start a command on simulated macOS, and kill it after the test."""
    monkeypatch.setenv("PYTHONPATH", python_path(MACOS))
    with ExitStack() as stack:

        def start_process(*arguments: str, **settings: Any) -> "subprocess.Popen[str]":
            process = stack.enter_context(lessor_process(*arguments, **settings))
            stack.callback(process.kill)
            return process

        yield start_process


@pytest.mark.deep
def test_the_help_loads_every_command(start: Start) -> None:
    result = finish(start("--help"))
    assert (result.code, result.err) == (0, "")
    assert "hold a lease until Ctrl-C" in result.out


@pytest.mark.deep
def test_a_node_and_the_commands_that_use_it(start: Start, arguments: list[str], endpoint: str, tmp_path: Path) -> None:
    node = start(*arguments)
    with lessor.connect(endpoint) as client, client.lock("x"):
        backup = str(tmp_path / "backup")
        for command in ("status", "ping", "ls", "show x", "sessions", "pin x upgrade", f"backup {backup}"):
            result = run_process(*command.split(), "--endpoints", endpoint)
            assert result.code == 0, (command, result.err)
        web = start("web", "--port", "0", "--endpoints", endpoint)
        address = read_until(web, "listening at").split()[-1]
        with urlopen(f"{address}/api/leases", timeout=60) as response:
            assert json.load(response)["total"] == 1
    for process in (web, node):
        process.terminate()
        assert finish(process).code == 0


@pytest.mark.deep
def test_bench_measures_without_proc(start: Start) -> None:
    result = finish(start("bench", "--nodes", "1", "--workers", "1", "--seconds", "0.3"))
    assert (result.code, result.err) == (0, "")


@pytest.mark.deep
@needs_linux("the simulation's log of syncs")
def test_a_backup_is_synced_fully(start: Start, service: str, tmp_path: Path) -> None:
    environment = os.environ | {"SYNC_LOG": str(tmp_path / "syncs")}
    assert finish(start("backup", str(tmp_path / "backup"), "--endpoints", service, env=environment)).code == 0
    assert [line.split()[0] for line in (tmp_path / "syncs").read_text().splitlines()] == ["F_FULLFSYNC"] * 2


@pytest.mark.slow
def test_lock_waits_for_the_lease_and_returns_the_exit_code(start: Start, service: str, client: lessor.Client) -> None:
    with client.lock("x") as first:
        process = start("lock", "x", "--endpoints", service, "--", "sh", "-c", "echo $LESSOR_LOCK_TOKEN; exit 7")
        until(lambda: len(client.describe("x")) == 2, "the waiter to be queued")
    result = finish(process)
    assert (result.code, int(result.out), client.describe("x")) == (7, first.token + 1, [])


@pytest.mark.deep
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_lock_forwards_signals(start: Start, service: str, tmp_path: Path, signum: int) -> None:
    script = "echo > running; exec sleep 120"
    process = start("lock", "x", "--endpoints", service, "--", "sh", "-c", script, cwd=tmp_path, start_new_session=True)
    wait_for_file(tmp_path / "running")
    process.send_signal(signum)
    assert finish(process).code == exit_codes.SIGNALLED + signum


@pytest.mark.deep
def test_lock_does_not_forward_ctrl_c(start: Start) -> None:
    program = """
import fcntl, termios
from lessor.cli.commands.lock.signals import FORWARDED, SignalReceiver
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
signals = SignalReceiver(FORWARDED)
print("ready", flush=True)
print(signals.next(120).reached_command)
"""
    master, child_end = pty.openpty()
    with os.fdopen(master, "wb", 0) as keyboard, os.fdopen(child_end) as terminal, default_signal_handling():
        process = subprocess.Popen(
            [sys.executable, "-c", program], stdin=terminal, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        keyboard.write(b"\x03")
        assert finish(process).out == "True\n"


@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="ps is not installed")
@pytest.mark.deep
def test_lock_kills_a_child_that_outlives_the_command(
    start: Start, service: str, client: lessor.Client, tmp_path: Path
) -> None:
    script = """sh -c 'trap "" TERM; echo $$ > child; exec sleep 120' >/dev/null 2>&1 & wait"""
    process = start("lock", "x", "--endpoints", service, "--", "sh", "-c", script, cwd=tmp_path)
    child = int(wait_for_file(tmp_path / "child"))
    client.break_lease(client.describe("x")[0].token, "the test is over")
    assert finish(process).code == exit_codes.LEASE_LOST
    until(lambda: has_process_exited(child), "the child was killed")


@pytest.mark.deep
def test_hold_releases_on_a_signal(start: Start, service: str, client: lessor.Client) -> None:
    process = start("hold", "x", "--endpoints", service)
    assert process.stdout is not None
    assert process.stdout.readline().startswith("holding 'x'")
    process.terminate()
    assert finish(process).code == 0
    until(lambda: not client.describe("x"), "it is released")


@needs_linux("the simulation's log of syncs")
def test_commit_positions_are_synced_fully(tmp_path: Path) -> None:
    program = (
        "import pathlib, lessor.storage.commit_positions as m\n"
        "m.CommitPositions(pathlib.Path('commits'), 1).create('journal')"
    )
    environment = os.environ | {"PYTHONPATH": python_path(MACOS), "SYNC_LOG": "syncs"}
    subprocess.run([sys.executable, "-c", program], env=environment, cwd=tmp_path, check=True)
    assert (tmp_path / "syncs").read_text() == f"F_FULLFSYNC {tmp_path / 'commits'}\n"


def run_on_macos(*arguments: str) -> None:
    environment = os.environ | {"PYTHONPATH": python_path(MACOS)}
    subprocess.run([sys.executable, *arguments], env=environment, cwd=ROOT, check=True, timeout=280)


@pytest.mark.deep
def test_a_test_cluster_restarts_a_node() -> None:
    program = """
from lessor.testing import Cluster
with Cluster(1) as cluster:
    cluster.kill(1)
    cluster.restart(1)
    assert cluster.client().acquire("x", timeout=60).held
"""
    run_on_macos("-c", program)


@pytest.mark.deep
def test_the_proxy_and_the_port_reservations_pass_their_tests() -> None:
    run_on_macos("-m", "pytest", "-q", "tests/testing/test_network.py", "tests/transport/test_ports.py")


@pytest.mark.deep
def test_a_revoked_key_is_disconnected() -> None:
    test = "tests/actors/test_rights.py::test_revoking_a_right_or_a_key_takes_effect_immediately"
    run_on_macos("-m", "pytest", "-q", test)


@pytest.mark.deep
def test_every_test_module_can_be_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PRELOAD", "psutil trio")
    run_on_macos("-m", "pytest", "-qq", "--collect-only")


@pytest.mark.slow
def test_a_child_exits_with_its_parent() -> None:
    program = """
import os, time
from lessor.platforms.prctl import exit_with_parent
parent = os.getpid()
if os.fork() == 0:
    exit_with_parent(parent)
    os.kill(parent, 9)
    time.sleep(60)
    print("survived")
else:
    os.wait()
"""
    environment = os.environ | {"PYTHONPATH": python_path(MACOS)}
    result = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (-signal.SIGKILL, b"", b"")


@pytest.mark.slow
def test_output_waits_for_a_stopped_terminal_without_spinning() -> None:
    program = """
import os, termios
from unittest.mock import Mock
from lessor.cli.streams import NonBlockingWriter
screen, terminal = os.openpty()
os.set_blocking(terminal, False)
termios.tcflow(terminal, termios.TCOOFF)
os.write = Mock(wraps=os.write)
stream = NonBlockingWriter(terminal, str)
stream.write("x\\n")
stream.drain(0.1)
termios.tcflow(terminal, termios.TCOON)
assert os.read(screen, 1) == b"x"
assert os.write.call_count <= 2
"""
    run_on_macos("-c", program)


@pytest.mark.slow
def test_lock_warns_if_it_cannot_find_the_children_of_a_stopped_command(
    service: str, client: lessor.Client, tmp_path: Path
) -> None:
    program = """
import sys
from lessor.cli.commands.lock import processes
from lessor.cli.main import main
processes._LINUX, processes.PS_COMMAND = False, ("./missing",)
sys.exit(main())
"""
    arguments = ["lock", "x", "--endpoints", service, "--", "sh", "-c", "echo > running; exec sleep 120"]
    command = [sys.executable, "-c", program, *arguments]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as process:
        wait_for_file(tmp_path / "running")
        client.break_lease(client.describe("x")[0].token, "the test is over")
        assert "its child processes may still be running: ./missing does not list them" in finish(process).err


def test_sqlite_syncs_fully(tmp_path: Path) -> None:
    with closing(SqliteDatabase(tmp_path / "journal.db", SCHEMA, 1, create=True)) as database:
        for pragma in ("fullfsync", "checkpoint_fullfsync"):
            assert database.connection.execute(f"PRAGMA {pragma}").fetchone() == (1,)


def test_a_full_sync_falls_back_only_where_it_is_unsupported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    errors, plain_syncs = [errno.ENOTSUP, errno.EIO], list[int]()

    def fail(*_: object) -> None:
        raise OSError(errors.pop(0), "the sync failed")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", plain_syncs.append)
    sync_directory(tmp_path)
    with pytest.raises(OSError, match="the sync failed"):
        sync_directory(tmp_path)
    assert len(plain_syncs) == 1
