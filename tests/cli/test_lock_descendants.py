"""`lessor lock` lets the descendants of a signalled command clean up, holds the lease meanwhile, and stops the rest."""

import argparse
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.lock import processes, supervisor, witness
from lessor.cli.commands.lock.signals import ReceivedSignal

from ..support.platforms import require_linux
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .commands import finish, lessor_process, read_until

pytestmark = pytest.mark.shared_node

# A step of a script. It prints its parent's PID and then the name of each signal, and exits when its input ends.
STEP = """
import os, signal, sys, threading
numbers = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGWINCH]
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
if sys.argv[1:]:
    os.setsid()
threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0))).start()
print(os.getppid(), os.getpid(), flush=True)
signal.alarm(120)
while True:
    print(signal.Signals(signal.sigwait(numbers)).name, flush=True)
"""

SIGNALS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT]


class Job:
    """A `lessor lock` with its own process group, whose script is running `STEP`."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self.process = process
        self.script, self.step = map(int, process.stdout.readline().split())

    def read_signal(self) -> str:
        return self.process.stdout.readline().strip()

    def has_no_more_signals(self) -> bool:
        os.kill(self.step, signal.SIGWINCH)  # lower numbers are delivered first
        return self.read_signal() == "SIGWINCH"


@contextmanager
def run_job(service: str, grace: str, action: str = "exit 3", *step_arguments: str) -> Iterator[Job]:
    """Run a script whose trap for each signal is `action`."""
    require_linux("adopting orphans")
    script = f"ulimit -c 0; trap '{action}' TERM INT HUP QUIT; exec 3<&0; \"$@\" <&3 & wait"
    options = ("--endpoints", service, "--ttl", "600", "--grace", grace)
    command = ("sh", "-c", script, "sh", sys.executable, "-c", STEP, *step_arguments)
    with lessor_process(
        "lock", "x", *options, "--", *command, stdin=subprocess.PIPE, start_new_session=True
    ) as process:
        try:
            yield Job(process)
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("number", mostly_deep(SIGNALS, keep=2), ids=lambda number: number.name)
@pytest.mark.parametrize("target", mostly_slow(["group", "lessor", "command"]))
def test_a_cleanup_gets_no_second_signal_and_keeps_the_lock(
    target: str, number: signal.Signals, service: str, client: lessor.Client
) -> None:
    """Unless the whole group is signalled, the script passes the signal on. Then it dies of it, without waiting."""
    name = number.name.removeprefix("SIG")
    pass_on = "" if target == "group" else f"kill -{name} $!;"
    with run_job(service, "300", f"{pass_on} trap - {name}; kill -{name} $$") as job:
        os.kill({"group": -job.process.pid, "lessor": job.process.pid, "command": job.script}[target], number)
        assert job.read_signal() == number.name
        assert "stopping" not in read_until(job.process, "holding the lease until")
        assert client.try_acquire("x") is None
        assert job.has_no_more_signals()
        assert finish(job.process).code == exit_codes.SIGNALLED + number
    assert client.describe("x") == []


@pytest.mark.slow
def test_a_cleanup_that_the_groups_sigterm_began_may_outlast_the_grace_period(service: str) -> None:
    with run_job(service, "1") as job:
        os.killpg(job.process.pid, signal.SIGTERM)
        assert job.read_signal() == "SIGTERM"
        assert "stopping" not in read_until(job.process, "already received SIGTERM")
        assert job.has_no_more_signals()
        assert finish(job.process).code == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "arguments"), mostly_deep(mostly_slow([(signal.SIGTERM, ["setsid"]), (signal.SIGHUP, [])]))
)
def test_a_descendant_that_the_groups_signal_has_missed_or_not_ended_is_stopped(
    number: signal.Signals, arguments: list[str], service: str
) -> None:
    with run_job(service, "100ms", "exit 3", *arguments) as job:
        os.killpg(job.process.pid, number)
        assert "SIGTERM" in iter(job.read_signal, "")
        assert finish(job.process).code == 3


def is_pending(pid: int, number: int) -> bool:
    mask = Path(f"/proc/{pid}/status").read_text().partition("ShdPnd:")[2].split()[0]
    return bool(int(mask, 16) >> (number - 1) & 1)


@pytest.mark.slow
def test_the_command_gets_the_groups_sigterm_once_and_later_ones_too(service: str) -> None:
    require_linux("adopting orphans")
    command = ("lock", "x", "--endpoints", service, "--ttl", "600", "--", sys.executable, "-c", STEP)
    with lessor_process(*command, stdin=subprocess.PIPE, start_new_session=True) as process:
        job = Job(process)
        os.kill(process.pid, signal.SIGSTOP)  # so that a forwarded copy cannot merge with the first
        os.killpg(process.pid, signal.SIGTERM)
        assert job.read_signal() == "SIGTERM"
        os.kill(process.pid, signal.SIGCONT)
        until(lambda: not is_pending(process.pid, signal.SIGTERM), "lessor has taken the signal")
        for later in (signal.SIGHUP, signal.SIGTERM):  # a forwarded copy would show up beside the first of them
            os.kill(process.pid, later)
            assert job.read_signal() == later.name
            assert job.has_no_more_signals()
        assert finish(process).code == 0


def list_children(pid: int) -> set[int]:
    return {process.pid for process, parent in processes._scan_processes().items() if parent == pid}


@pytest.mark.slow
@pytest.mark.parametrize("target", mostly_slow(["lessor", "group"]))
@pytest.mark.parametrize(
    "number", mostly_deep(mostly_slow([signal.SIGTERM, signal.SIGKILL])), ids=lambda number: number.name
)
def test_the_command_gets_one_sigterm_after_the_witness_was_killed(service: str, number: int, target: str) -> None:
    require_linux("adopting orphans")
    command = ("lock", "x", "--endpoints", service, "--ttl", "600", "--", sys.executable, "-c", STEP)
    with lessor_process(*command, stdin=subprocess.PIPE, start_new_session=True) as process:
        job = Job(process)
        (cat,) = list_children(process.pid) - {job.script}  # the step's parent is the guard
        os.kill(cat, number)
        until(lambda: list_children(process.pid) - {job.script, cat}, "there is a new witness")
        os.kill(process.pid if target == "lessor" else -process.pid, signal.SIGTERM)
        assert job.read_signal() == "SIGTERM"
        until(lambda: not is_pending(process.pid, signal.SIGTERM), "lessor has taken the signal")
        os.kill(process.pid, signal.SIGHUP)
        assert job.read_signal() == "SIGHUP"
        assert job.has_no_more_signals()
        assert finish(process).code == 0


def test_a_sigterm_that_reaches_the_children_first_is_still_shared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(witness, "LEAD_S", 600)
    tree = mock.Mock(_process=mock.Mock(returncode=None), _witness=witness.Witness())
    os.kill(tree._witness.pid, signal.SIGTERM)
    until(tree._witness.poll, "the witness has died")
    processes.ProcessTree.wait_for_signal(tree, mock.Mock(next=lambda _: None), 0)
    assert tree._witness.shares_sigterm()
    tree._witness.close()


class Scene:
    """A lease, signals and a command whose child process never exits by itself, in virtual time."""

    namespace, token, held, why_lost, was_killed, restore = "n", 1, True, "it expired", False, None
    resources = ()

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.actions: list[tuple[str, float]] = []
        self.signals: list[tuple[float, int]] = []
        self.command_ends_at = 0.0
        self.child_ends_at = self.lease_ends_at = 1000.0
        self.has_child_been_terminated = False
        monkeypatch.setattr(supervisor, "ProcessTree", lambda *_: self)
        monkeypatch.setattr(supervisor, "_now", lambda: self.now)

    def run(self: Any) -> int:
        options = argparse.Namespace(until_success=False, command_line=["work"], max_hold=None, grace=5.0)
        return supervisor.run_under_lease(self, options, self)

    def remaining(self) -> float:
        return max(0.0, self.lease_ends_at - self.now)

    def next(self, timeout: float) -> ReceivedSignal | None:
        if self.signals and self.signals[0][0] <= self.now:
            return ReceivedSignal(self.signals.pop(0)[1], from_terminal=False)
        self.now += timeout
        return None

    def wait_for_signal(self, signals: "Scene", timeout: float) -> ReceivedSignal | None:
        return signals.next(timeout)

    def poll(self) -> int | None:
        return 3 if self.now >= self.command_ends_at else None

    def list_survivors(self) -> list[int]:
        return [7] if self.now < self.child_ends_at else []

    def list_terminated(self, pids: list[int]) -> list[int]:
        return pids if self.has_child_been_terminated else []

    def has_received_sigterm(self) -> bool:
        return False

    def send(self, number: int) -> bool:
        return True

    def stop(self, pids: list[int] | None = None) -> bool:
        self.actions.append(("stop", self.now))
        self.command_ends_at = self.now
        return True

    def kill(self) -> bool:
        self.actions.append(("kill", self.now))
        return True

    def close(self) -> None:
        pass


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(monkeypatch)


@pytest.mark.parametrize("number", SIGNALS, ids=lambda number: number.name)
@pytest.mark.parametrize("command_ends_at", [0, 20], ids=["before the signal is seen", "later"])
def test_descendants_get_sigterm_a_grace_period_after_the_command_has_ended(
    number: signal.Signals, command_ends_at: float, scene: Scene
) -> None:
    scene.signals, scene.command_ends_at, scene.child_ends_at = [(0, number)], command_ends_at, 200
    assert (scene.run(), scene.actions) == (3, [("stop", command_ends_at + 5)])


def test_a_sigterm_that_only_the_witness_got_spares_no_descendant(scene: Scene) -> None:
    scene.signals, scene.child_ends_at, scene.has_child_been_terminated = [(0, signal.SIGHUP)], 200, True
    assert (scene.run(), scene.actions) == (3, [("stop", 5)])


def test_repeated_signals_neither_hasten_nor_postpone_the_sigterm(scene: Scene) -> None:
    scene.signals, scene.child_ends_at = [(at, signal.SIGTERM) for at in range(5)], 200
    assert (scene.run(), scene.actions) == (3, [("stop", 5)])


@pytest.mark.parametrize(("signalled_at", "stopped_at"), [([0], 5 + supervisor.CLEANUP_S), ([0, 30], 35)])
def test_a_descendant_that_outlives_the_groups_sigterm_gets_another_in_the_end(
    signalled_at: list[float], stopped_at: float, scene: Scene
) -> None:
    scene.signals, scene.child_ends_at = [(at, signal.SIGTERM) for at in signalled_at], 200
    scene.has_child_been_terminated = True
    assert (scene.run(), scene.actions) == (3, [("stop", stopped_at)])


@pytest.mark.parametrize("is_signalled", [True, False], ids=["during a cleanup", "during the work"])
def test_descendants_have_until_the_lease_ends_and_no_longer(scene: Scene, *, is_signalled: bool) -> None:
    scene.lease_ends_at, scene.has_child_been_terminated = 30, True
    scene.signals, scene.command_ends_at = ([(0, signal.SIGTERM)], 0) if is_signalled else ([], 1000)
    assert (scene.run(), scene.actions) == (exit_codes.LEASE_LOST, [("stop", 25), ("kill", 30)])


def test_a_late_renewal_does_not_keep_the_descendants_of_a_stopped_command_alive(scene: Scene) -> None:
    scene.command_ends_at, scene.remaining = 1000, lambda: 30 if scene.actions else 5
    assert (scene.run(), scene.actions) == (exit_codes.LEASE_LOST, [("stop", 0), ("kill", 5)])


def test_descendants_get_no_time_once_the_lease_is_gone(scene: Scene) -> None:
    scene.command_ends_at, scene.lease_ends_at = 1000, 0
    assert scene.run() == exit_codes.LEASE_LOST
    assert scene.actions[:2] == [("stop", 0), ("kill", 0)]
