"""`lessor lock --overdue-after` records each run of its command."""

import signal
import subprocess
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.sansio.work.job_record import NO_RESULT, JobRecord, decode_record, to_record_path
from lessor.client.sync.lease_client import LeaseClient
from lessor.client.sync.recipes import job_recorder, job_start

from ..support.tiers import mostly_slow
from ..support.waiting import until
from .commands import CliResult, Run, finish, lessor_process

pytestmark = pytest.mark.shared_node

PATH = to_record_path(("job",))


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stalled machine from losing a write."""
    monkeypatch.setattr(job_recorder, "TIMEOUT_MS", 60_000)


def job(service: str, *options: str, script: str = "true") -> tuple[str, ...]:
    defaults = ("--endpoints", service, "--ttl", "600", "--overdue-after", "26h", "--holder", "web-1", "-q")
    return ("lock", "job", *defaults, *options, "--", "sh", "-c", script)


def read(client: lessor.Client) -> JobRecord:
    return decode_record(client.read_register(PATH).data)


def get_error(client: lessor.Client) -> str:
    record = read(client)
    ended = record.failure or record.success
    assert ended is not None
    assert (record.running, ended.holder, record.overdue_after_ms) == (None, "web-1", 26 * 3_600_000)
    return ended.error


@pytest.mark.parametrize(
    ("script", "code", "error"),
    mostly_slow(
        [
            ("true", 0, ""),
            ("exit 3", 3, "exit code 3"),
            ("exit 122", 122, "exit code 122"),
            ("exit 137", 137, "exit code 137"),
            ("kill -9 $$", 137, "SIGKILL"),
        ],
        keep=2,
    ),
)
def test_the_outcome(service: str, client: lessor.Client, run: Run, script: str, code: int, error: str) -> None:
    assert run(*job(service, script=script)).code == code
    assert get_error(client) == error


@pytest.mark.slow
def test_a_command_that_cannot_start_fails(service: str, client: lessor.Client, run: Run, tmp_path: Path) -> None:
    (script := tmp_path / "script").write_text("no interpreter line")
    script.chmod(0o755)
    assert run(*job(service, "--min-hold", "1h")[:-3], str(script)).code == exit_codes.NOT_EXECUTABLE
    assert get_error(client) == "exit code 126"
    assert run(*job(service, "--min-hold", "1h")).code == 0


def test_a_skipped_run_writes_nothing(service: str, client: lessor.Client, run: Run) -> None:
    with client.lock("job"):
        assert run(*job(service, "--timeout", "0", "-E", "0")).code == 0
    assert client.registers() == []


@pytest.mark.slow
def test_a_failed_write_keeps_the_exit_code(service: str, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lessor.Lease, "write", Mock(side_effect=lessor.Unavailable("down", indefinite=True)))
    errors = "".join(f"lessor lock: cannot record the {part} of the job 'job': down\n" for part in ("start", "end"))
    assert run(*job(service, script="echo ran; exit 3")) == CliResult(3, "ran\n", errors)


def test_a_loss_during_the_first_write_keeps_the_command_from_starting(
    service: str, client: lessor.Client, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = lessor.Lease.write

    def write_and_lose(lease, *args, **kwargs):
        written = write(lease, *args, **kwargs)
        client.break_lease(lease.token, "test")
        until(lambda: not lease.held, "the holder learns of the loss")
        return written

    monkeypatch.setattr(lessor.Lease, "write", write_and_lose)
    result = run(*job(service, script="echo ran"))
    assert (result.code, result.out, read(client).success) == (exit_codes.LEASE_LOST, "", None)


def test_so_does_a_signal(service: str, client: lessor.Client, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    begin = job_recorder.JobRecorder.begin

    def begin_and_signal(recorder):
        begin(recorder)
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

    with monkeypatch.context() as patch:
        patch.setattr(job_recorder.JobRecorder, "begin", begin_and_signal)
        assert run(*job(service, "--min-hold", "1h", script="echo ran")) == CliResult(143, "", "")
    assert get_error(client) == "SIGTERM"
    assert run(*job(service, "--min-hold", "1h")).code == 0


@pytest.mark.slow
def test_a_command_that_is_stopped_at_max_hold_fails(service: str, client: lessor.Client, run: Run) -> None:
    arguments = job(service, "--max-hold", "61", "--grace", "60", script="exec sleep 600")
    assert run(*arguments).code == exit_codes.LEASE_LOST
    assert get_error(client) == "LeaseLost"


@pytest.mark.slow
def test_the_next_run_counts_a_killed_one_as_a_failure(service: str, client: lessor.Client, run: Run) -> None:
    process = lessor_process(*job(service, script="echo started; exec cat"), stdin=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "started\n"
    finally:
        process.kill()
        finish(process)
    running = read(client).running
    assert running is not None
    client.break_lease(running.token, "test")
    assert run(*job(service)).code == 0
    assert get_error(client) == NO_RESULT


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("job --read", "cannot be used with --read"),
        ("job --count 1 --limit 2", "cannot be used with --count"),
        ("a b", "several NAMEs"),
        ("a b --any", "--any cannot be used with --overdue-after"),
        ("--path /", "the path /"),
        ("--path " + "/".join("a" * 32), "shorter name"),
        ("job --every 1h", "longer than --every (1h00m)"),
        ("job --min-hold 2h", "longer than --min-hold (2h00m)"),
        ("job --overdue-after 0", "must be between"),
        ("job --overdue-after 9999999d", "must be between"),
    ],
)
def test_the_flag_is_refused(service: str, run: Run, arguments: str, message: str) -> None:
    result = run("lock", "--endpoints", service, "--overdue-after", "1h", *arguments.split(), "--", "true")
    assert result.code == exit_codes.USAGE
    assert message in result.err


def test_a_missing_command_leaves_a_record_and_the_period_to_others(
    service: str, client: lessor.Client, run: Run
) -> None:
    options = ("lock", "job", "--endpoints", service, "--every", "365d", "--overdue-after", "400d", "--")
    assert run(*options, "no-such-command").code == exit_codes.NOT_FOUND
    assert decode_record(client.read_register(PATH).data).failure.error == "exit code 127"
    assert run(*options, "echo", "ran") == CliResult(0, "ran\n", "")
    assert run(*options, "no-such-command").code == exit_codes.NOT_FOUND
    assert not decode_record(client.read_register(PATH).data).failures, "a healthy host has done this period's work"


def test_a_healthy_host_waits_for_one_that_is_creating_the_record(
    service: str, client: lessor.Client, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_start, "RECORD_WAIT_S", 60)
    recording, wait_free = client.acquire(PATH), LeaseClient.wait_free
    monkeypatch.setattr(LeaseClient, "wait_free", lambda *arguments: recording.release() and wait_free(*arguments))
    options = ("lock", "job", "--endpoints", service, "--every", "365d", "--overdue-after", "400d", "--")
    assert run(*options, "echo", "ran") == CliResult(0, "ran\n", "")


def test_a_job_does_not_wait_for_any_other_name_below_it(
    service: str, client: lessor.Client, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LeaseClient, "wait_free", Mock(side_effect=AssertionError))
    with client.lock(("job", "part")) as part:
        result = run("lock", "job", "--endpoints", service, "--timeout", "0", "--overdue-after", "1h", "--", "true")
    assert (result.code, part.contended.is_set()) == (exit_codes.NOT_ACQUIRED, False)
