"""A command's behaviour must not depend on inherited signals, streams, locale or user."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.process import decode_argument, encode_for_environment

from ..support.platforms import needs_linux
from .commands import CliResult, finish, lessor_process, read_until, run_process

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


@pytest.mark.shared_node
@pytest.mark.slow
def test_an_ignored_sigchld_does_not_lose_the_exit_code(service: str) -> None:
    ignored = "signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
    assert run_after(ignored, *lock(service), "sh", "-c", "exit 7").code == 7


@pytest.mark.deep
@needs_linux("/proc")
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
@needs_linux("/proc")
def test_a_closed_standard_stream_is_replaced_by_dev_null(closed: int, service: str) -> None:
    result = run_after(f"os.close({closed})", *lock(service), "sh", "-c", f"readlink /proc/self/fd/{closed}; exit 3")
    assert (result.code, result.out) == (3, "/dev/null\n")


@pytest.mark.deep
@needs_linux("/proc")
def test_the_command_inherits_exactly_the_files_open_before(service: str) -> None:
    """`lessor lock x -- diff <(a) <(b)` in a shell needs this, and so does the job server of `make -j`."""
    opened = "into, out = os.pipe(); os.write(out, b'told'); os.close(out); os.dup2(into, 63); os.close(into)"
    assert run_after(opened, *lock(service), "cat", "/dev/fd/63").out == "told"
    listing = run_after(opened, *lock(service), "ls", "/proc/self/fd").out.split()
    assert sorted(map(int, listing)) == [0, 1, 2, 3, 63], "ls itself opens the folder as 3"


@pytest.mark.shared_node
@pytest.mark.slow
def test_a_script_without_an_interpreter_gets_a_hint(service: str, tmp_path: Path) -> None:
    """A shell runs such a script, so its author may never have noticed."""
    script = tmp_path / "script"
    script.write_text("echo never\n")
    script.chmod(0o755)
    result = run_process(*lock(service), str(script))
    assert (result.code, result.out) == (exit_codes.NOT_EXECUTABLE, "")
    assert "a script must start with an interpreter line" in result.err


@pytest.mark.shared_node
@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "hint"),
    [(b"#!/bin/sh\r\n", "Windows line endings"), (b"#! /missing/python -u\n", "interpreter '/missing/python'")],
)
def test_a_script_whose_interpreter_is_missing_gets_a_hint(
    service: str, tmp_path: Path, line: bytes, hint: str
) -> None:
    """The kernel says only that there is no such file, although the script exists."""
    script = tmp_path / "script"
    script.write_bytes(line)
    script.chmod(0o755)
    result = run_process(*lock(service), str(script))
    assert (result.code, hint in result.err) == (exit_codes.NOT_EXECUTABLE, True)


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
@needs_linux("/dev/full")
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
