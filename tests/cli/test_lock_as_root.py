"""`lessor lock` where it cannot see or signal its command. Setting that up needs root."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes

from ..support.waiting import until
from .commands import finish, read_until

pytestmark = [pytest.mark.deep, pytest.mark.root]


@pytest.fixture
def service(unprivileged_service: str) -> str:
    return unprivileged_service


def lock(service: str, *options: str) -> tuple[str, ...]:
    return ("lock", "x", "--endpoints", service, "--ttl", "600", *options, "--")


# --- processes -------------------------------------------------------------------------------------------------------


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
    """Return the PID of a descendant that does not run as root, or 0 if there is none."""
    for pid in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
        if Path(f"/proc/{pid}").stat().st_uid:
            return int(pid)
        if descendant := find_non_root_child(int(pid)):
            return descendant
    return 0
