"""`lessor lock`: the command runs only while the lease is held, and is stopped before another client can get it."""

import argparse
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.lock import acquire, supervisor
from lessor.cli.commands.lock.signals import ReceivedSignal
from lessor.client import clock
from lessor.client.resources import read, units

from ..support.nodes import running_node
from ..support.platforms import require_linux
from ..support.processes import has_process_exited
from ..support.sockets import free_port
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, Run, finish, lessor_process, read_until, run_process, wait_for_file

pytestmark = pytest.mark.shared_node

# Writes its own and its child's PID to a file. Both ignore SIGTERM and run until they are killed.
STUBBORN = """
import os, signal, subprocess, sys, time
signal.signal(signal.SIGTERM, lambda *_: open(sys.argv[1] + ".sigterm", "a").write("x"))
other = os.fork()
if other:
    open(sys.argv[1], "w").write(f"{os.getpid()} {other}\\n")
else:
    os.setsid()
while True:
    time.sleep(0.05)
"""


GO = ("sh", "-c", "echo go; exec sleep 600")


def lock(service: str, name: str, *options: str) -> tuple[str, ...]:
    """Return `lessor lock` arguments with a TTL long enough for a busy machine."""
    return ("lock", name, "--endpoints", service, "--ttl", "600", *options, "--")


@pytest.mark.deep
def test_lock_exits_with_the_code_of_the_command(service: str) -> None:
    assert run_process(*lock(service, "x"), "sh", "-c", "exit 7").code == 7
    assert run_process(*lock(service, "x"), "true").code == 0


@pytest.mark.slow
def test_too_many_names_are_refused_with_the_advice_to_lock_their_parent(service: str) -> None:
    result = run_process(*lock(service, "--path", *[f"stock/{number}" for number in range(65)]), "echo", "ran")
    assert (result.code, result.out, "lock their parent" in result.err) == (exit_codes.USAGE, "", True)


@pytest.mark.slow
def test_a_name_that_starts_with_a_dash_can_be_locked_and_shown(service: str, client: lessor.Client, run: Run) -> None:
    result = run_process(
        "lock", "--endpoints", service, "--", "-x", "--", "sh", "-c", 'echo "$LESSOR_LOCK_NAME" "$@"', "--"
    )
    assert (result.code, result.out) == (0, "-x\n")
    with client.lock("-x"):
        assert run("show", "--endpoints", service, "--json", "--", "-x").json["holder"] == "tester"


@pytest.mark.slow
def test_command_killed_by_a_signal_exits_with_128_plus_the_signal(service: str) -> None:
    result = run_process(*lock(service, "x"), "sh", "-c", "kill -9 $$")
    assert result.code == exit_codes.SIGNALLED + signal.SIGKILL


@pytest.mark.slow
@pytest.mark.own_node
def test_the_command_gets_the_standard_streams_and_its_token(service: str, client: lessor.Client) -> None:
    with client.lock("x") as before:
        pass
    read_end, write_end = os.pipe()
    os.write(write_end, b"input\n")
    os.close(write_end)
    script = (
        'read line; echo "$line $LESSOR_LOCK_NAME $LESSOR_LOCK_NAMESPACE $LESSOR_LOCK_TOKEN"; echo oops >&2; exit 3'
    )
    result = run_process(*lock(service, "x"), "sh", "-c", script, stdin=read_end)
    os.close(read_end)
    line, name, namespace, token = result.out.split()
    assert (line, name, namespace) == ("input", "x", "default")
    assert int(token) > before.token
    assert (result.err, result.code) == ("oops\n", 3)


def test_any_tells_the_command_which_names_it_got(service: str, client: lessor.Client) -> None:
    with client.lock("gpu0"):
        arguments = lock(service, "gpu0", "gpu1", "gpu2", "--any", "--count", "2")
        assert run_process(*arguments, "sh", "-c", 'echo "$LESSOR_LOCK_NAME"').out == "gpu1\ngpu2\n"


@pytest.mark.deep
def test_any_waits_for_a_name_or_says_who_is_in_the_way(service: str, client: lessor.Client) -> None:
    with client.lock("gpu0"):
        with client.lock("gpu1"):
            refused = run_process(*lock(service, "gpu0", "gpu1", "--any", "--timeout", "0"), "true")
            assert (refused.code, client.holder in refused.err) == (exit_codes.NOT_ACQUIRED, True)
            process = lessor_process(*lock(service, "gpu0", "gpu1", "--any"), "sh", "-c", 'echo "$LESSOR_LOCK_NAME"')
            until(lambda: len(client.describe("gpu1")) == 2, "the command to wait")
        assert finish(process).out == "gpu1\n"


@pytest.mark.parametrize("flags", ["--read", "--limit 2", "--every 1h", "--min-hold 1h", "--count 3"])
def test_any_names_the_flag_that_it_cannot_honor(run: Run, flags: str) -> None:
    result = run(*lock(DEAD_ENDPOINT, "a", "b", "b", "--any", *flags.split()), "true")
    assert (result.code, flags.split(maxsplit=1)[0] in result.err) == (exit_codes.USAGE, True)


@pytest.mark.slow
def test_lock_holds_several_names_and_paths_at_once(service: str, client: lessor.Client, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    args = ("lock", "left", "users/42", "--path", "--endpoints", service, "--ttl", "600", "--")
    process = lessor_process(*args, "sh", "-c", 'echo "$LESSOR_LOCK_NAME"; cat "$0"', str(gate))
    until(lambda: client.describe("left"), "the lease to be held")
    assert {resource.path for resource in client.describe("left")[0].resources} == {("left",), ("users", "42")}
    assert client.try_acquire(("users", "42", "deep")) is None
    gate.write_text("")
    assert finish(process).out == "left\nusers/42\n"


@pytest.mark.deep
def test_readers_share_a_lock_and_writers_do_not(service: str, client: lessor.Client) -> None:
    with client.lock(read("cat")):
        assert run_process(*lock(service, "cat", "--read", "--timeout", "0"), "true").code == 0
        result = run_process(*lock(service, "cat", "--timeout", "0"), "true")
        assert result.code == exit_codes.NOT_ACQUIRED
        assert "'cat' is not free: held by tester" in result.err
        assert "(read, token" in result.err


@pytest.mark.deep
def test_lock_takes_units_of_a_semaphore_while_some_are_free(service: str, client: lessor.Client) -> None:
    with client.lock(units("seats", 3, limit=4)):
        args = ("--count", "1", "--limit", "4", "--timeout", "0")
        assert run_process(*lock(service, "seats", *args), "true").code == 0
        result = run_process(*lock(service, "seats", *args, "--count", "2"), "true")
        assert result.code == exit_codes.NOT_ACQUIRED
        assert "(3 of 4 units, token" in result.err


def test_a_refusal_of_the_service_has_its_own_exit_code(service: str, run: Run, tmp_path: Path) -> None:
    """Exit code 1 would be indistinguishable from the command's own."""
    result = run(*lock(service, "none", "--count", "1", "-E", "0"), "touch", str(tmp_path / "ran"))
    assert result.code == exit_codes.USAGE
    assert "no semaphore 'none'" in result.err
    assert not (tmp_path / "ran").exists()


@pytest.mark.deep
def test_the_command_is_stopped_before_max_hold(service: str) -> None:
    result = run_process(*lock(service, "x", "--max-hold", "2s", "--grace", "1500ms"), "sleep", "60")
    assert result.code == exit_codes.LEASE_LOST
    # If the machine stalls, the loss may be reported only after the limit has passed.
    assert "the lease reaches its --max-hold of 2.0s in" in result.err or "(max_hold)" in result.err


class SlowStart:
    """A command that starts half a second into its lease, and exits when asked to stop."""

    def __init__(self, lease: lessor.Lease) -> None:
        until(lambda: lease.remaining() < 29.5, "half a second has passed")
        self._stopped = False

    def wait_for_signal(self, signals: Any, timeout: float) -> None:
        signals.next(timeout)

    def poll(self) -> int | None:
        return 0 if self._stopped else None

    def stop(self) -> bool:
        self._stopped = True
        return True

    def list_survivors(self) -> list[int]:
        return []

    def close(self) -> None:
        pass

    def kill(self) -> bool:
        return True


@pytest.mark.deep
@pytest.mark.parametrize(
    ("ttl", "max_hold", "reason"),
    [(600, 30, "the lease reaches its --max-hold of 30.0s in 2"), (30, 600, "could not be renewed")],
)
def test_the_reason_for_stopping_uses_the_clock_of_the_lease(
    ttl: int,
    max_hold: int,
    reason: str,
    client: lessor.Client,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """After a stall just after the grant, reaching --max-hold must not be reported as a failed renewal."""
    lease = client.acquire("x", ttl=ttl, max_hold=max_hold)
    monkeypatch.setattr(supervisor, "ProcessTree", lambda *_: SlowStart(lease))
    options = argparse.Namespace(command_line=["work"], max_hold=max_hold, grace=29.9)
    signals: Any = SimpleNamespace(next=lambda _: None, restore=None)
    assert supervisor.run_under_lease(lease, options, signals) == exit_codes.LEASE_LOST
    assert reason in capsys.readouterr().err
    lease.release()


def test_lock_reports_a_name_closed_by_the_lock_delay(service: str, client: lessor.Client, run: Run) -> None:
    client.create_namespace("delayed", lock_delay=60)
    with lessor.connect(service, "delayed") as delayed:
        client.break_lease(delayed.acquire("x").token, "gone")
        result = run(*lock(service, "x", "--namespace", "delayed", "--timeout", "0"), "true")
    assert result.code == exit_codes.NOT_ACQUIRED
    assert "after its last lease expired or was broken (lock delay)" in result.err


def test_the_lock_is_held_while_the_command_runs_and_then_released(
    service: str, client: lessor.Client, tmp_path: Path
) -> None:
    """P3. The next client does not have to wait for the TTL to expire."""
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    process = lessor_process(*lock(service, "x", "--holder", "me"), "cat", str(gate))
    until(lambda: client.describe("x"), "the lease to be held")
    assert client.describe("x")[0].holder == "me"
    assert client.try_acquire("x") is None
    gate.write_text("")
    lease = client.acquire("x", timeout=60)
    lease.release()
    assert finish(process).code == 0


@pytest.mark.deep
def test_lock_reports_who_holds_a_name_that_is_not_free(service: str, client: lessor.Client, tmp_path: Path) -> None:
    """P9: exit code 120 means that the command definitely did not run."""
    ran = tmp_path / "ran"
    with client.lock("x") as lease:
        result = run_process(*lock(service, "x", "--timeout", "0"), "touch", str(ran))
        assert result.code == exit_codes.NOT_ACQUIRED
        assert "'x' is not free: held by tester" in result.err
        assert f"(token {lease.token})" in result.err
        for seconds in (5, 10, 20):
            result = run_process(*lock(service, "x", "--timeout", f"{seconds}s"), "touch", str(ran))
            if result.code != exit_codes.UNAVAILABLE:  # the service responded in time
                break
        assert result.code == exit_codes.NOT_ACQUIRED
        assert f"'x' was not granted within {seconds}.0s" in result.err
        assert run_process(*lock(service, "x", "--timeout", "0", "-E", "0"), "touch", str(ran)).code == 0
    assert not ran.exists()


@pytest.mark.progress_messages
@pytest.mark.deep
def test_lock_reports_the_holder_while_waiting(service: str, client: lessor.Client) -> None:
    lease = client.acquire("x")
    process = lessor_process(*lock(service, "x"), "true")
    assert "waiting for 'x': held by tester for" in read_until(process, "waiting")
    lease.release()
    result = finish(process)
    assert result.code == 0
    assert "acquired 'x' after" in result.err


@pytest.mark.progress_messages
@pytest.mark.deep
def test_lock_waits_for_a_service_that_is_down(tmp_path: Path) -> None:
    port = free_port()
    endpoint = f"tcp://127.0.0.1:{port}"
    process = lessor_process(*lock(endpoint, "x"), "true")
    message = read_until(process, "waiting")
    assert message == f"lessor lock: waiting for 'x': no response from {endpoint}; still trying\n"
    with lessor.embedded(tmp_path / "data", port):
        result = finish(process)
    assert result.code == 0
    assert "acquired 'x' after" in result.err


class EndlessWait:
    """An acquire that never completes, and a signal source that delivers SIGTERM after `times` timeouts."""

    started = 1000.0

    def __init__(self, times: int) -> None:
        self.done = False
        self.now = self.started + 0.25
        self.waits: list[float] = []
        self.times = times

    def next(self, timeout: float) -> ReceivedSignal | None:
        self.now += timeout
        self.waits.append(self.now - self.started)
        return None if len(self.waits) <= self.times else ReceivedSignal(signal.SIGTERM, from_terminal=False)


@pytest.mark.progress_messages
@pytest.mark.parametrize("quiet", [False, True])
def test_progress_messages_back_off(monkeypatch: pytest.MonkeyPatch, *, quiet: bool) -> None:
    reports: list[threading.Thread] = []
    monkeypatch.setattr(acquire, "_report_progress", lambda *_: reports.append(threading.current_thread()))
    wait: Any = EndlessWait(6)
    monkeypatch.setattr(acquire, "time", SimpleNamespace(monotonic=lambda: wait.now))
    wait.options, wait.signals = argparse.Namespace(quiet=quiet, name="x"), wait
    assert acquire.wait_for_lease(wait) == exit_codes.SIGNALLED + signal.SIGTERM
    assert wait.waits == [1, 5, 25, 125, 425, 725, 1025]
    until(lambda: len(reports) == (0 if quiet else 6), "all messages were printed")


@pytest.mark.progress_messages
@pytest.mark.deep
def test_quiet_hides_progress_messages(service: str, client: lessor.Client) -> None:
    lease = client.acquire("x")
    process = lessor_process(*lock(service, "x", "--quiet"), "true")
    until(lambda: [view for view in client.describe("x") if view.waiting and view.held_for > 1.2], "it has waited")
    lease.release()
    assert finish(process).err == ""


@pytest.mark.deep
def test_lock_exits_with_121_if_the_service_does_not_respond() -> None:
    result = run_process(*lock(DEAD_ENDPOINT, "x", "--timeout", "200ms"), "true")
    assert result.code == exit_codes.UNAVAILABLE
    assert "the service is unavailable" in result.err
    result = run_process(*lock(DEAD_ENDPOINT, "x", "--timeout", "0", "--request-timeout", "200ms"), "true")
    assert result.code == exit_codes.UNAVAILABLE


@pytest.mark.deep
def test_a_missing_command_is_reported_without_waiting(service: str, client: lessor.Client, tmp_path: Path) -> None:
    plain = tmp_path / "plain"
    plain.write_text("text")
    with client.lock("x"):
        assert run_process(*lock(service, "x"), "no-such-command").code == exit_codes.NOT_FOUND
        result = run_process(*lock(service, "x"), str(plain))
        assert result.code == exit_codes.NOT_EXECUTABLE
        assert f"cannot run {plain}: permission denied" in result.err
    plain.chmod(0o755)
    plain.write_text("#!/no/such/interpreter\n")
    result = run_process(*lock(service, "x"), str(plain))
    assert result.code == exit_codes.NOT_EXECUTABLE
    assert f"cannot run {plain}: " in result.err


@pytest.mark.deep
def test_a_ttl_out_of_bounds_is_refused(service: str) -> None:
    result = run_process(*lock(service, "x", "--ttl", "1ms"), "true")
    assert result.code == exit_codes.USAGE
    assert "ttl" in result.err


@pytest.mark.parametrize(
    "signum",
    [
        signal.SIGTERM,
        *(pytest.param(other, marks=pytest.mark.deep) for other in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR1)),
    ],
)
def test_signals_are_forwarded_and_the_lock_is_held_until_the_command_ends(
    signum: signal.Signals, service: str, client: lessor.Client
) -> None:
    # No handler: it could run just before a wait begins, or inside a finalizer, which ignores its SystemExit.
    script = f"""
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [{signum}])
print("ready", flush=True)
signal.sigwait([{signum}])
print("received", flush=True)
sys.stdin.read()
sys.exit(9)
"""
    process = lessor_process(*lock(service, "x"), sys.executable, "-c", script, stdin=subprocess.PIPE)
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    process.send_signal(signum)
    assert process.stdout.readline() == "received\n"
    assert client.try_acquire("x") is None, "it is still held"
    assert finish(process).code == 9
    lease = client.try_acquire("x")
    assert lease is not None
    lease.release()


# A step of a script. It prints its parent's PID, and after SIGTERM, it cleans up until its input ends.
STEP = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(os.getppid(), flush=True)
signal.alarm(120)
signal.sigwait([signal.SIGTERM])
print("cleaning up", flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "target", "code"),
    mostly_deep(
        mostly_slow(
            [
                ('"$@"; echo finished', "lessor", 128 + signal.SIGTERM),
                ('trap "exit 0" TERM; exec 3<&0; "$@" <&3 & wait', "lessor", 0),
                ('"$@"; echo finished', "script", 128 + signal.SIGKILL),
            ]
        )
    ),
)
def test_after_a_signal_the_lock_is_held_until_the_descendants_have_stopped(
    script: str, target: str, code: int, service: str, client: lessor.Client
) -> None:
    """P3: the script's current step must not run beside the next holder."""
    if target == "script":
        require_linux("adopting orphans")
    command = ("sh", "-c", script, "sh", sys.executable, "-c", STEP)
    process = lessor_process(*lock(service, "x", "--grace", "100ms"), *command, stdin=subprocess.PIPE)
    assert process.stdout is not None
    shell = int(process.stdout.readline())
    os.kill(*((process.pid, signal.SIGTERM) if target == "lessor" else (shell, signal.SIGKILL)))
    assert process.stdout.readline() == "cleaning up\n"
    read_until(process, "holding the lease until they exit")
    assert client.try_acquire("x") is None
    assert finish(process).code == code
    assert client.describe("x") == []


@pytest.mark.parametrize(
    ("before", "script"),
    mostly_deep([("", "sleep 600 >&- 2>&- & echo $!"), ("sleep 600 >&- 2>&- & echo $!;", "kill $$")]),
    ids=["left by a command that exits", "not started by the command"],
)
@pytest.mark.slow
def test_a_daemon_is_left_alone(before: str, script: str, service: str) -> None:
    require_linux("adopting orphans")
    result = run_process(*lock(service, "x"), "sh", "-c", script, before=("sh", "-c", f'{before} exec "$@"', "sh"))
    assert not has_process_exited(int(result.out))
    os.kill(int(result.out), signal.SIGKILL)


@pytest.mark.deep
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_while_waiting_leaves_no_claim_in_the_queue(
    signum: signal.Signals, service: str, client: lessor.Client
) -> None:
    """P7: a process that exits leaves the queue."""
    with client.lock("x"):
        process = lessor_process(*lock(service, "x"), "true")
        until(lambda: len(client.describe("x")) == 2, "the waiter to be queued")
        process.send_signal(signum)
        assert finish(process).code == exit_codes.SIGNALLED + signum
        assert len(client.describe("x")) == 1


@pytest.mark.deep
def test_the_command_ends_when_lessor_is_killed(service: str, client: lessor.Client, tmp_path: Path) -> None:
    """Otherwise nothing would stop the command when the lease ends."""
    pid_file = tmp_path / "pid"
    command_line = (*lock(service, "x"), sys.executable, "-c", STUBBORN, str(pid_file))
    process = lessor_process(*command_line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    command, other = map(int, wait_for_file(pid_file).split())
    process.kill()
    process.wait()
    try:
        until(lambda: has_process_exited(command), "the command is gone")
    finally:
        with suppress(ProcessLookupError):  # on Linux, the guard has killed it
            os.kill(other, signal.SIGKILL)
    assert client.release(client.describe("x")[0].token)


@pytest.mark.deep
def test_a_lost_lease_stops_the_command_and_its_child_processes(tmp_path: Path) -> None:
    """P8: they get SIGTERM before the lease ends and SIGKILL when it ends, even outside the process group."""
    pid_file = tmp_path / "pid"
    with running_node(tmp_path / "data") as node:
        arguments = lock(node.endpoints, "x", "--ttl", "7", "--grace", "3500ms")
        process = lessor_process(*arguments, sys.executable, "-c", STUBBORN, str(pid_file))
        command, other = map(int, wait_for_file(pid_file).split())
    # the service is gone: the lease cannot be renewed
    output = read_until(process, f"stopping {sys.executable}")
    assert "the lease could not be renewed and expires in" in output
    until((tmp_path / "pid.sigterm").exists, "it received SIGTERM")
    result = finish(process)
    assert result.code == exit_codes.LEASE_LOST
    assert f"the lease has ended; killed {sys.executable}" in result.err
    assert has_process_exited(command)
    assert has_process_exited(other)


@pytest.mark.deep
def test_a_command_that_stops_on_sigterm_is_not_killed(tmp_path: Path) -> None:
    with running_node(tmp_path / "data") as node:
        process = lessor_process(*lock(node.endpoints, "x", "--ttl", "7", "--grace", "3500ms"), *GO)
        assert process.stdout is not None
        assert process.stdout.readline() == "go\n"
    result = finish(process)
    assert result.code == exit_codes.LEASE_LOST
    assert "; stopping sh\n" in result.err
    assert "killed" not in result.err


@pytest.mark.deep
def test_a_loss_reported_by_the_service_stops_the_command_at_once(service: str, client: lessor.Client) -> None:
    """P8: the command must not run until the next deadline, which can be far away."""
    process = lessor_process(*lock(service, "x", "--ttl", "60"), *GO)
    assert process.stdout is not None
    assert process.stdout.readline() == "go\n"
    client.release(client.describe("x")[0].token)
    result = finish(process)
    assert result.code == exit_codes.LEASE_LOST
    assert "the lease was lost: the service reports that it is no longer held" in result.err


@pytest.mark.deep
def test_operators_reason_is_reported(service: str, client: lessor.Client) -> None:
    process = lessor_process(*lock(service, "x", "--ttl", "60"), *GO)
    assert process.stdout is not None
    assert process.stdout.readline() == "go\n"
    client.break_lease(client.describe("x")[0].token, "host h7 is gone")
    result = finish(process)
    assert result.code == exit_codes.LEASE_LOST
    assert "the lease was lost: an operator broke it: host h7 is gone; " in result.err


class SuspendedMachine:
    """A lease, a command and signals on a machine that is suspended soon after the command has started."""

    namespace, token, held, why_lost = "n", 1, True, "it expired while the machine was suspended"
    resources = ()

    def __init__(self, monkeypatch: pytest.MonkeyPatch, asleep_s: float) -> None:
        self.actions: list[tuple[str, float]] = []
        self._asleep_s = asleep_s
        self._now = self._until = 1000.0
        self._until += 30.0
        monkeypatch.setattr(supervisor, "ProcessTree", lambda *_: self)
        monkeypatch.setattr(clock, "_read_ns", lambda: int(self._now * 1e9))

    def remaining(self) -> float:
        return max(0.0, self._until - self._now)

    def poll(self) -> int | None:
        return -signal.SIGKILL if self.actions and self.actions[-1][0] == "kill" else None

    def stop(self) -> bool:
        self.actions.append(("stop", self._now))
        return True

    def kill(self) -> bool:
        self.actions.append(("kill", self._now))
        return True

    def restore(self) -> None:
        pass

    def close(self) -> None:
        pass

    def wait_for_signal(self, signals: "SuspendedMachine", timeout: float) -> None:
        signals.next(timeout)

    def next(self, timeout: float) -> None:
        """Advance the clock. The first call also suspends the machine."""
        self._now += timeout + self._asleep_s
        self._asleep_s = 0.0


@pytest.mark.parametrize(("asleep_s", "grace_s"), [(120.0, 0.0), (28.0, 2.0)])
def test_after_a_suspend_the_command_has_only_the_rest_of_the_lease(
    monkeypatch: pytest.MonkeyPatch, asleep_s: float, grace_s: float
) -> None:
    """P3: no time is left if the lease expired during the suspend, even though most clocks were stopped."""
    machine: Any = SuspendedMachine(monkeypatch, asleep_s)
    options = argparse.Namespace(command_line=["work"], max_hold=None, grace=5.0)
    assert supervisor.run_under_lease(machine, options, machine) == exit_codes.LEASE_LOST
    (stopped, stopped_at), (killed, killed_at) = machine.actions[:2]
    assert (stopped, killed) == ("stop", "kill")
    assert killed_at - stopped_at <= grace_s
