"""A killed `lessor lock` leaves no work running, and the guard that sees to it is in no correct program's way."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.transport.local.directory import LocalDirectory

from ..support.platforms import needs_linux
from ..support.processes import has_process_exited, process_state
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .commands import finish, lessor_process, read_until, run_process
from .test_lock_descendants import STEP, Job, is_pending, list_children

pytestmark = [pytest.mark.shared_node, needs_linux("adopting orphans")]

WORK = "sh -c 'echo $$; exec sleep 600'"
SCRIPT = f"echo $PPID; ({WORK} &); (setsid env -i {WORK} &); {WORK}; echo next step"
"""Prints the PIDs of the guard, an orphan, a daemon and a step."""


def lock(service: str, name: str = "x") -> tuple[str, ...]:
    return ("lock", name, "--endpoints", service, "--ttl", "600", "--grace", "100ms", "--")


@contextmanager
def start(
    *arguments: str, count: int = 4, options: tuple[str, ...] = ()
) -> "Iterator[tuple[subprocess.Popen[str], list[int]]]":
    """Yield `lessor` and the PIDs that its command prints. Kill whichever of them the test has left running."""
    start_times: dict[int, str | None] = {}
    with lessor_process(*arguments, options=options, stdin=subprocess.PIPE, start_new_session=True) as process:
        try:
            pids = [int(process.stdout.readline()) for _ in range(count)]
            start_times = {pid: read_start_time(pid) for pid in pids}
            yield process, pids
        finally:
            process.kill()
            for pid, start_time in start_times.items():
                with suppress(ProcessLookupError):
                    if start_time is not None and start_time == read_start_time(pid):
                        os.kill(pid, signal.SIGKILL)


def read_start_time(pid: int) -> str | None:
    """Return what tells a process from a later one with the same PID. Not every build of Python has `pidfd_open`."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
    except FileNotFoundError, ProcessLookupError:
        return None


def wait_for_exits(pids: list[int]) -> None:
    until(lambda: all(map(has_process_exited, pids)), "the command's processes have ended")


@pytest.mark.parametrize("target", ["process", pytest.param("group", marks=pytest.mark.slow)])
def test_sigkill_ends_every_descendant_and_keeps_the_lease(service: str, client: lessor.Client, target: str) -> None:
    with start(*lock(service), "sh", "-c", SCRIPT) as (process, pids):
        os.kill(process.pid if target == "process" else -process.pid, signal.SIGKILL)
        wait_for_exits(pids)
        assert finish(process).out == ""
    assert client.try_acquire("x") is None


REFUSE_IMPORTS_AFTER_A_FORK = """
import os, runpy, sys

def refuse(event, arguments, parent=os.getpid()):
    if event == "import" and os.getpid() != parent:
        raise ImportError(arguments[0])

sys.addaudithook(refuse)
del sys.argv[1:3]
runpy.run_module("lessor", run_name="__main__")
"""


@pytest.mark.parametrize("mode", mostly_slow(["normal", "all"]))
def test_the_guard_needs_no_import(service: str, mode: str) -> None:
    """An upgrade may have removed the library by then, and another thread may have held a lock of it at the fork."""
    options = ("-X", f"lazy_imports={mode}", "-c", REFUSE_IMPORTS_AFTER_A_FORK)
    with start(*lock(service), "sh", "-c", SCRIPT, options=options) as (process, pids):
        process.kill()
        wait_for_exits(pids)


@pytest.mark.slow
def test_sigkill_ends_the_descendants_of_a_suspended_job(service: str) -> None:
    with start(*lock(service), "sh", "-c", SCRIPT) as (process, pids):
        for pid in (process.pid, *pids):
            os.kill(pid, signal.SIGSTOP)
            until(lambda pid=pid: process_state(pid) == "T", "it is suspended")
        process.kill()
        wait_for_exits(pids)


@pytest.mark.slow
def test_sigkill_ends_a_cleanup_that_has_ignored_sigterm(service: str) -> None:
    with start(*lock(service), "sh", "-c", f"(trap '' TERM; {WORK}) & wait", count=1) as (process, pids):
        process.terminate()
        read_until(process, "stopping its child processes")
        process.kill()
        wait_for_exits(pids)


@pytest.mark.slow
@pytest.mark.parametrize("target", mostly_deep(["outer", "inner"]))
def test_sigkill_reaches_through_a_nested_lock(service: str, target: str) -> None:
    inner = ("sh", "-c", 'echo $$; exec "$@"', "sh", sys.executable, "-m", "lessor", *lock(service, "y"))
    with start(*lock(service), *inner, "sh", "-c", SCRIPT, count=5) as (process, pids):
        os.kill(process.pid if target == "outer" else pids[0], signal.SIGKILL)
        wait_for_exits(pids)
        assert finish(process).code == (-signal.SIGKILL if target == "outer" else exit_codes.SIGNALLED + signal.SIGKILL)


@pytest.mark.slow
def test_sigkill_spares_a_local_node(service: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed
    directory = LocalDirectory(tmp_path / "locks")
    inner = (sys.executable, "-m", "lessor", *lock(f"local:{directory.path}"))
    try:
        with start(*lock(service), "sh", "-c", f'"$@" true; {SCRIPT}', "sh", *inner) as (process, pids):
            node = directory.read_record().pid
            assert node in list_children(pids[0])
            process.kill()
            wait_for_exits(pids)
            assert not has_process_exited(node)
            assert not is_pending(node, signal.SIGKILL)
    finally:
        directory.stop(retire=True)


@pytest.mark.slow
def test_the_guard_has_its_own_name_and_keeps_no_file_open(service: str) -> None:
    """`pkill -9 -f 'lessor lock'` must miss it."""
    with start(*lock(service), "sh", "-c", SCRIPT) as (process, pids):
        guard = Path(f"/proc/{pids[0]}")
        assert (guard / "comm").read_text().strip() == f"guard-{process.pid}"
        assert (guard / "cmdline").read_text().rstrip("\0") == f"guard-{process.pid}"
        until(lambda: len(list((guard / "fd").iterdir())) == 1, "only its pipe is open")


@pytest.mark.slow
def test_the_death_of_the_guard_ends_the_work_before_the_lease(service: str, client: lessor.Client) -> None:
    with start(*lock(service), "sh", "-c", SCRIPT) as (process, pids):
        os.kill(pids[0], signal.SIGKILL)
        assert finish(process).code == exit_codes.SIGNALLED + signal.SIGKILL
        assert all(map(has_process_exited, pids))
    assert client.describe("x") == []


@pytest.mark.slow
def test_a_suspended_guard_does_not_hide_the_exit_code(service: str) -> None:
    assert run_process(*lock(service), "sh", "-c", "kill -STOP $PPID; exit 7").code == 7


@pytest.mark.slow
@pytest.mark.parametrize(
    "send", mostly_deep(["kill $PPID", "kill -STOP $PPID; (kill $PPID)"]), ids=["itself", "a sender that exits"]
)
def test_the_command_can_signal_lessor_as_its_parent(service: str, send: str) -> None:
    assert run_process(*lock(service), "sh", "-c", f"{send}; exec sleep 600").code == 128 + signal.SIGTERM


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_an_outsider_can_signal_lessor_as_the_parent_that_the_command_has_recorded(service: str, number: int) -> None:
    with start(*lock(service), "sh", "-c", "echo $PPID; exec sleep 600", count=1) as (process, pids):
        os.kill(pids[0], number)
        assert finish(process).code == exit_codes.SIGNALLED + number


@pytest.mark.slow
def test_sigkill_ends_a_descendant_whose_main_thread_has_exited(service: str) -> None:
    program = (
        "import ctypes, os, threading; threading.Thread(target=threading.Event().wait).start();"
        "print(os.getpid(), flush=True); ctypes.CDLL(None).pthread_exit(0)"
    )
    with start(*lock(service), "sh", "-c", '"$@"; :', "sh", sys.executable, "-c", program, count=1) as (process, pids):
        until(lambda: process_state(pids[0]) == "Z", "its main thread has exited")
        process.kill()
        finish(process)  # the output ends only with the last thread


@pytest.mark.slow
@pytest.mark.parametrize("sender", mostly_deep(["stays", "exits"]))
def test_a_sigterm_for_every_process_reaches_the_command_once(service: str, sender: str) -> None:
    """As from systemd or `pkill -u`. The guard gets its copy last, when a relayed one would be forwarded."""
    arguments = (*lock(service), sys.executable, "-c", STEP)
    with lessor_process(*arguments, stdin=subprocess.PIPE, start_new_session=True) as process:
        job = Job(process)
        guard = job.script
        os.killpg(process.pid, signal.SIGTERM)
        assert job.read_signal() == "SIGTERM"
        until(lambda: list_children(process.pid) == {guard}, "the witness has died")
        until(lambda: not is_pending(process.pid, signal.SIGTERM), "lessor has taken the signal")
        process.send_signal(signal.SIGHUP)
        assert job.read_signal() == "SIGHUP"
        if sender == "stays":
            os.kill(guard, signal.SIGTERM)
        else:
            subprocess.run(["sh", "-c", f"kill -STOP {guard}; kill {guard}"], check=True)
        until(lambda: not is_pending(guard, signal.SIGTERM) and process_state(guard) == "S", "the guard has taken it")
        until(lambda: not is_pending(process.pid, signal.SIGTERM), "lessor has taken any copy")
        process.send_signal(signal.SIGHUP)
        assert job.read_signal() == "SIGHUP"
        assert job.has_no_more_signals()
        assert finish(process).code == 0


@pytest.mark.slow
def test_ctrl_z_cannot_suspend_a_job_that_no_shell_would_resume(service: str) -> None:
    """As under `docker run -it` or `ssh -t`, where the kernel discards it because the process group is orphaned."""
    result = run_process(*lock(service), "sh", "-c", "kill -TSTP 0; echo running", start_new_session=True)
    assert (result.code, result.out) == (0, "running\n")


@pytest.mark.slow
def test_the_command_inherits_the_group_the_descriptors_and_no_blocked_signal(service: str) -> None:
    program = "import os, signal as s; print(os.getpgrp(), s.pthread_sigmask(0, []), *sorted(os.listdir('/dev/fd')))"
    with Path(os.devnull).open() as file:
        command, fds = (sys.executable, "-c", program), [file.fileno()]
        expected = subprocess.check_output(command, pass_fds=fds, stdin=subprocess.DEVNULL, text=True)
        assert run_process(*lock(service), *command, pass_fds=fds).out == expected
