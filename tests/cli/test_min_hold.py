"""`lessor lock --min-hold`: a job that cron starts on several hosts runs once."""

import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.lock import acquire

from ..support.nodes import running_node
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run, finish, lessor_process, run_process

pytestmark = pytest.mark.shared_node

RAN = CliResult(0, "ran\n", "")
SKIPPED = CliResult(exit_codes.NOT_ACQUIRED, "", "")


def job(service: str, *options: str, script: str = "echo ran") -> tuple[str, ...]:
    """Return the arguments for a quiet job. The long times keep anything from expiring on a busy machine."""
    defaults = ("--endpoints", service, "--ttl", "600", "--min-hold", "1h", "-q")
    return ("lock", *defaults, *options, "--", "sh", "-c", script)


@contextmanager
def running(service: str, *options: str) -> "Iterator[subprocess.Popen[str]]":
    """Start a job that runs until its stdin is closed."""
    process = lessor_process(*job(service, *options, script="echo started; exec cat"), stdin=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "started\n"
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            finish(process)


def test_a_short_job_is_not_repeated_by_a_host_that_starts_late(service: str, client: lessor.Client, run: Run) -> None:
    assert run_process(*job(service, "backup", "--holder", "early")) == RAN
    assert client.describe("backup") == []
    assert run_process(*job(service, "backup", "-E", "0")) == CliResult(0, "", "")
    late = run(*job(service, "backup", "--no-quiet"))
    assert (late.code, late.out) == (exit_codes.NOT_ACQUIRED, "")
    assert late.err.startswith("lessor lock: skipped 'backup': early started it ")


@pytest.mark.deep
def test_hosts_that_start_together_run_the_job_once(service: str) -> None:
    results = [finish(process) for process in [lessor_process(*job(service, "backup")) for _ in range(4)]]
    assert (results.count(RAN), results.count(SKIPPED)) == (1, 3)


@pytest.mark.deep
def test_a_job_that_outlasts_the_hold_still_excludes_others(service: str, client: lessor.Client) -> None:
    with running(service, "backup", "--min-hold", "200ms") as first:
        until(lambda: not client.describe("backup.started"), "the marker expires")
        assert run_process(*job(service, "backup")) == SKIPPED
        assert finish(first) == CliResult(0, "", "")
    assert run_process(*job(service, "backup")) == RAN  # the skipped run left no marker


@pytest.mark.deep
def test_a_failed_job_is_not_repeated(service: str) -> None:
    assert run_process(*job(service, "backup", script="exit 3")).code == 3
    assert run_process(*job(service, "backup")) == SKIPPED


@pytest.mark.deep
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_job_is_not_repeated(signum: int, service: str, client: lessor.Client) -> None:
    with running(service, "backup") as first:
        first.send_signal(signum)
        first.wait()
        finish(first)
    for view in client.describe("backup"):  # a killed process leaves its lease behind until it expires
        client.break_lease(view.token, "its host is gone")
    assert client.describe("backup") == []
    assert run_process(*job(service, "backup")) == SKIPPED


@pytest.mark.deep
def test_a_run_with_a_timeout_does_not_wait_for_a_recent_run(service: str) -> None:
    with running(service, "backup"):
        assert run_process(*job(service, "backup", "--timeout", "59m")) == SKIPPED


@pytest.mark.deep
def test_only_one_of_the_runs_that_wait_for_an_older_one_starts(service: str, client: lessor.Client) -> None:
    with client.lock("backup", ttl=600):
        waiters = [lessor_process(*job(service, "backup", "--timeout", "59m")) for _ in range(2)]
        until(lambda: len(client.describe("backup")) == 3, "both runs are queued")
    assert {finish(process) for process in waiters} == {RAN, SKIPPED}


@pytest.mark.deep
def test_ctrl_c_while_waiting_does_not_count_as_a_start(service: str, client: lessor.Client) -> None:
    with client.lock("backup", ttl=600):
        waiter = lessor_process(*job(service, "backup", "--timeout", "59m"))
        until(lambda: len(client.describe("backup")) == 2, "the run is queued")
        waiter.send_signal(signal.SIGINT)
        assert finish(waiter).code == exit_codes.INTERRUPTED
    assert client.describe("backup.started") == []


@pytest.mark.slow
def test_the_marker_is_shared_with_singleton(service: str, client: lessor.Client, run: Run) -> None:
    assert client.singleton("python-first", min_hold="1h")(lambda: "ran")() == "ran"
    assert run(*job(service, "python-first")) == SKIPPED
    assert run_process(*job(service, "--path", "jobs/shell-first")) == RAN
    assert client.singleton(("jobs", "shell-first"), min_hold="1h")(lambda: "ran")() is lessor.recipes.SKIPPED


@pytest.mark.deep
@pytest.mark.parametrize("mode", [("--read",), ("--count", "1", "--limit", "4")])
def test_a_shared_lease_also_starts_once(mode: tuple[str, ...], service: str) -> None:
    with running(service, "backup", *mode):
        assert run_process(*job(service, "backup", *mode)) == SKIPPED


@pytest.mark.deep
def test_a_job_with_several_names_marks_all_or_none(service: str, client: lessor.Client) -> None:
    assert run_process(*job(service, "a", "b")) == RAN
    assert run_process(*job(service, "c", "b")) == SKIPPED
    assert [len(client.describe(f"{name}.started")) for name in "abc"] == [1, 1, 0]


def test_a_job_does_not_start_if_its_lease_is_lost_first(
    service: str, client: lessor.Client, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_the_lease(own: lessor.Client, _options: object, own_token: int) -> list[str]:
        client.break_lease(own_token, "stalled")
        until(lambda: not own._connection.list_tokens(), "the holder notices")
        return []

    monkeypatch.setattr(acquire, "find_name_hints", break_the_lease)
    result = run(*job(service, "backup"))
    assert (result.code, result.out) == (exit_codes.LEASE_LOST, "")
    assert "before the command could start" in result.err
    assert client.describe("backup.started") == [], "another host can still run the job"


@pytest.mark.deep
def test_an_outage_is_not_mistaken_for_a_skipped_run() -> None:
    result = run_process(*job(DEAD_ENDPOINT, "backup", "-E", "0", "--request-timeout", "200ms"))
    assert (result.code, result.out) == (exit_codes.UNAVAILABLE, "")
    assert "unavailable" in result.err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("x", "--min-hold", "1ms"), "--min-hold must be 0 or between 100ms and 366d00h, got 1ms"),
        (("x", "--min-hold", "367d"), "--min-hold must be 0 or between"),
        (("--path", "/"), "--min-hold cannot be used with the path /"),
        (("x", "x.started"), "its marker 'x.started' overlaps 'x.started'"),
        (("--path", "a", "a/b"), "its marker --path '/a/b.started' overlaps 'a'"),
    ],
)
def test_unusable_options_are_rejected(options: tuple[str, ...], message: str, run: Run) -> None:
    result = run(*job(DEAD_ENDPOINT, *options))
    assert (result.code, result.out) == (exit_codes.USAGE, "")
    assert message in result.err


@pytest.mark.parametrize("min_hold", ["1h", "0"])
def test_a_skip_due_to_the_marker_of_another_job_is_always_reported(
    min_hold: str, service: str, client: lessor.Client, run: Run
) -> None:
    client.acquire(
        ("jobs", "backup.started"), ttl="1h", detached=True, auto_renew=False
    )  # a stored marker from before marks
    result = run(*job(service, "--path", "/jobs", "-E", "0", "--timeout", "0", "--min-hold", min_hold))
    assert (result.code, result.out) == (0, "")
    assert "'jobs' is not free: --path '/jobs/backup.started' records the start of another job" in result.err


def test_only_a_lease_on_the_job_itself_causes_a_quiet_skip(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("jobs", ttl=600):
        assert run(*job(service, "jobs")) == SKIPPED
        assert "'jobs' is held by" in run(*job(service, "--path", "/jobs/backup")).err


@pytest.mark.slow
@pytest.mark.own_node
def test_commands_point_to_the_marker_and_to_a_way_to_rerun(service: str, client: lessor.Client, run: Run) -> None:
    client.singleton("backup", min_hold="1h")(lambda: None)()
    (marker,) = client.describe("backup.started")
    remedy = f"break --token {marker.token} --reason rerun"
    for arguments in (
        ("show", "backup", "--endpoints", service),
        ("break", "backup", "--reason", "test", "--yes", "--endpoints", service),
        job(service, "backup", "--no-quiet"),
    ):
        message = run(*arguments).err
        assert "'backup.started'" in message
        assert message.endswith(f"lessor {remedy} --endpoints {service}\n")
    assert run(*remedy.split(), "--yes", "--endpoints", service).code == 0
    assert run_process(*job(service, "backup")) == RAN


def test_an_error_names_the_origin_of_an_option_that_was_not_typed(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_TIMEOUT", "2h")
    assert "(--timeout is set by environment variable LESSOR_TIMEOUT)" in run(*job(DEAD_ENDPOINT, "x")).err
    assert "is set by" not in run(*job(DEAD_ENDPOINT, "x", "--timeout", "2d")).err


def test_the_help_states_the_longest_hold(run: Run) -> None:
    assert "at most 366 days" in " ".join(run("lock", "--help").out.split())


@pytest.mark.deep
def test_an_outage_does_not_extend_the_hold(tmp_path: Path) -> None:
    """The node is down until the interval has passed, so the marker is left with most of its TTL."""
    with running_node(tmp_path) as node:
        assert run_process(*job(node.endpoints, "backup", "--min-hold", "8s")) == RAN
    overdue_at = time.monotonic() + 8.5
    until(lambda: time.monotonic() > overdue_at, "the interval to pass")
    with running_node(tmp_path) as node:
        assert run_process(*job(node.endpoints, "backup")) == RAN
        assert run_process(*job(node.endpoints, "backup")) == SKIPPED
