"""A command's behaviour must not depend on inherited signals, streams, locale or user."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.process import decode_argument, encode_for_environment

from ..support.waiting import until
from .commands import CliResult, finish, lessor_process, read_until, run_process

pytestmark = pytest.mark.system

ASCII = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}
"""An environment in which Python decodes all text as ASCII."""


def run_after(prepare: str, *args: str, **settings: object) -> CliResult:
    """Run the Python code in `prepare`, then exec the command in the same process."""
    program = (
        f"import os, signal, sys\n{prepare}\nos.execv(sys.executable, [sys.executable, '-m', 'lessor', *sys.argv[1:]])"
    )
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | settings
    result = subprocess.run([sys.executable, "-c", program, *args], text=True, timeout=120, check=False, **streams)  # type: ignore[call-overload]
    return CliResult(result.returncode, result.stdout or "", result.stderr or "")


def lock(service: str, *options: str) -> tuple[str, ...]:
    return ("lock", "x", "--endpoints", service, "--ttl", "600", *options, "--")


# --- signals ---------------------------------------------------------------------------------------------------------


def test_an_ignored_sigchld_does_not_lose_the_exit_code(service: str) -> None:
    ignored = "signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
    assert run_after(ignored, *lock(service), "sh", "-c", "exit 7").code == 7


@pytest.mark.deep
def test_the_command_starts_without_blocked_signals(service: str) -> None:
    """SIGTERM must be able to stop the command when the lease ends."""
    blocked = "signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT, signal.SIGCHLD})"
    result = run_after(blocked, *lock(service), "grep", "SigBlk", "/proc/self/status")
    assert int(result.out.split()[1], 16) == 0


@pytest.mark.deep
def test_sigterm_ends_a_watch_even_if_it_was_blocked_before(service: str) -> None:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        process = lessor_process("watch", "--endpoints", service)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    read_until(process, "watching")
    process.terminate()
    assert finish(process).code == -signal.SIGTERM


@pytest.mark.deep
def test_an_inherited_alarm_ends_the_command_and_releases_the_lock(service: str, client: lessor.Client) -> None:
    """`perl -e 'alarm 10; exec @ARGV'` limits how long a command runs."""
    process = lessor_process(*lock(service), "sh", "-c", "echo go; exec sleep 600")
    assert process.stdout is not None
    assert process.stdout.readline() == "go\n"
    process.send_signal(signal.SIGALRM)
    assert finish(process).code == exit_codes.SIGNALLED + signal.SIGALRM
    with client.lock("x", timeout=60):
        pass


# --- standard streams ------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize("closed", [0, 2])
def test_a_closed_standard_stream_is_replaced_by_dev_null(closed: int, service: str) -> None:
    result = run_after(f"os.close({closed})", *lock(service), "sh", "-c", f"readlink /proc/self/fd/{closed}; exit 3")
    assert (result.code, result.out) == (3, "/dev/null\n")


@pytest.mark.deep
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs /proc")
def test_the_command_inherits_exactly_the_files_open_before(service: str) -> None:
    """`lessor lock x -- diff <(a) <(b)` in a shell needs this, and so does the job server of `make -j`."""
    opened = "into, out = os.pipe(); os.write(out, b'told'); os.close(out); os.dup2(into, 63); os.close(into)"
    assert run_after(opened, *lock(service), "cat", "/dev/fd/63").out == "told"
    listing = run_after(opened, *lock(service), "ls", "/proc/self/fd").out.split()
    assert sorted(map(int, listing)) == [0, 1, 2, 3, 63], "ls itself opens the folder as 3"


def test_a_script_without_an_interpreter_gets_a_hint(service: str, tmp_path: Path) -> None:
    """A shell runs such a script, so its author may never have noticed."""
    script = tmp_path / "script"
    script.write_text("echo never\n")
    script.chmod(0o755)
    result = run_process(*lock(service), str(script))
    assert (result.code, result.out) == (exit_codes.NOT_EXECUTABLE, "")
    assert "a script must start with an interpreter line" in result.err


@pytest.mark.deep
def test_errors_do_not_reach_stdout_if_stderr_is_closed(service: str) -> None:
    result = run_after("os.close(2)", "show", "nobody-holds-it", "--json", "--endpoints", service)
    assert result.code == exit_codes.FAILED
    assert json.loads(result.out)["holder"] is None
    assert run_after("os.close(2)", "ls", "--endpoints", service).out == ""


@pytest.mark.deep
def test_no_confirmation_is_requested_if_stdin_is_closed(service: str, client: lessor.Client) -> None:
    with client.lock("x"):
        result = run_after("os.close(0)", "break", "x", "--reason", "r", "--endpoints", service)
    assert result.code == exit_codes.USAGE
    assert "cannot prompt for confirmation without a terminal" in result.err


@pytest.mark.deep
def test_an_unwritable_stderr_does_not_change_the_exit_code(service: str, client: lessor.Client) -> None:
    """Python itself would exit with 120, which means that the lock was not granted."""
    with Path("/dev/full").open("w") as full, client.lock("x"):
        assert run_process("ls", "--namespace", "empty", "--endpoints", service, stderr=full).code == 0
        conflict = run_process(*lock(service, "--timeout", "0", "-E", "9"), "true", stderr=full)
        assert conflict.code == 9


@pytest.mark.deep
def test_a_blocked_stderr_does_not_delay_stopping_the_command(service: str, client: lessor.Client) -> None:
    """P8: writing to a full pipe blocks, for instance while `less` shows the first page."""
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    os.write(write_end, bytes(1 << 20))  # as much as fits
    os.set_blocking(write_end, True)
    process = lessor_process(*lock(service), "sh", "-c", "echo go; exec sleep 600", stderr=write_end)
    assert process.stdout is not None
    assert process.stdout.readline() == "go\n"
    client.break_lease(client.describe("x")[0].token, "gone")
    assert finish(process).code == exit_codes.LEASE_LOST
    os.close(read_end)
    os.close(write_end)


# --- locale ----------------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_names_are_the_same_in_an_ascii_locale(service: str, client: lessor.Client) -> None:
    plain = os.environ | ASCII | {"LESSOR_ENDPOINTS": service}
    with client.lock("Grüße") as lease:
        listing = run_process("ls", env=plain)
        assert (listing.code, listing.err) == (0, "")
        assert r"Gr\xfc\xdfe" in listing.out
        assert run_process("ls", "--json", env=plain).json["leases"][0]["name"] == "Grüße"
        assert run_process("show", "Grüße", "--json", env=plain).json["token"] == lease.token
        assert run_process("show", "--json", "--", "Grüße", env=plain).json["token"] == lease.token
    environment = plain | {"LESSOR_HOLDER": "Jürgen"}
    result = run_process("lock", "Grüße", "--", "sh", "-c", 'echo "$LESSOR_LOCK_NAME" ü', env=environment)
    assert (result.code, result.out) == (0, "Grüße ü\n")


@pytest.mark.deep
def test_binary_arguments_are_stored_unchanged(service: str, client: lessor.Client) -> None:
    with client.lock("x") as lease:
        args = ("register", "put", "x", "--token", str(lease.token), "--endpoints", service)
        assert run_process(*args, os.fsdecode(b"\xff\x00"[:1])).code == 0
        register = client.read_register("x")
        assert register is not None
        assert register.data == b"\xff"


def test_undecodable_text_stays_unchanged() -> None:
    assert decode_argument("plain") == "plain"
    assert decode_argument("\udcff") == "\udcff"
    assert encode_for_environment("Grüße") == "Grüße"


# --- processes -------------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize("proc", ["umount -l /proc", "mount -t tmpfs none /proc", "true"])
def test_the_command_is_killed_even_if_proc_does_not_show_it(service: str, proc: str) -> None:
    """P8: as in a chroot, or with another PID namespace's /proc, where the PIDs refer to other processes."""
    unshare = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", f'{proc} && exec "$@"', "sh")
    if os.geteuid() != 0 or not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("needs root, for its own mounts")
    stubborn = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); signal.pause()"
    limits = ("--ttl", "60", "--max-hold", "3", "--grace", "1")
    args = ("lock", "x", "--endpoints", service, *limits, "--", sys.executable, "-c", stubborn)
    result = subprocess.run(
        [*unshare, sys.executable, "-m", "lessor", *args], capture_output=True, text=True, timeout=120, check=False
    )
    assert result.returncode == exit_codes.LEASE_LOST
    assert "its child processes may still be running: /proc does not list them" in result.stderr


# --- users -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def without_cap_kill() -> tuple[str, ...]:
    """A command prefix that runs as root but without CAP_KILL."""
    if os.geteuid() != 0 or not shutil.which("setpriv"):
        pytest.skip("needs root and setpriv, to make processes of two users")
    return ("setpriv", "--bounding-set", "-kill", "--inh-caps", "-kill")


OTHER_USER = ("setpriv", "--reuid", "65534", "--clear-groups")


@pytest.mark.deep
def test_the_lock_is_held_while_a_command_of_another_user_runs(
    service: str, client: lessor.Client, without_cap_kill: tuple[str, ...], tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    # The shell opens the pipe before switching to a user who cannot.
    command = ("sh", "-c", 'echo go; exec "$@" <"$0"', str(gate), *OTHER_USER, "cat")
    args = (*without_cap_kill, sys.executable, "-m", "lessor", *lock(service), *command)
    process = subprocess.Popen(args, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    with gate.open("w"):
        child = until(lambda: find_non_root_child(process.pid), "the command to switch users")
        process.terminate()
        assert "cannot signal sh: it runs as another user" in read_until(process, "cannot signal")
        assert client.try_acquire("x") is None
        assert find_non_root_child(process.pid) == child
    assert finish(process).code == 0
    with client.lock("x", timeout=60):
        pass


@pytest.mark.deep
def test_a_command_that_cannot_be_stopped_is_reported(
    service: str, client: lessor.Client, without_cap_kill: tuple[str, ...], tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    command = ("sh", "-c", 'exec "$@" <"$0"', str(gate), *OTHER_USER, "cat")
    args = (*without_cap_kill, sys.executable, "-m", "lessor", *lock(service, "--grace", "100ms"), *command)
    process = subprocess.Popen(args, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    with gate.open("w"):
        until(lambda: find_non_root_child(process.pid), "the command to switch users")
        client.break_lease(client.describe("x")[0].token, "gone")
        assert "is still running WITHOUT the lease" in read_until(process, "WITHOUT")
        assert process.poll() is None
    assert finish(process).code == exit_codes.LEASE_LOST


def find_non_root_child(parent: int) -> int:
    """Return the PID of a child that does not run as root, or 0 if there is none."""
    for pid in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
        if Path(f"/proc/{pid}").stat().st_uid:
            return int(pid)
    return 0
