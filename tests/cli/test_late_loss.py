"""`lessor lock` and `lessor hold` report a loss that they notice only when the work has ended, and no other."""

import signal
import subprocess

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands import hold
from lessor.cli.commands.lock.signals import ReceivedSignal, SignalReceiver
from lessor.client.sansio import held_leases
from lessor.client.shared.marks.unused_marks import UnusedMarks
from lessor.client.sync.recipes import job_recorder

from ..support.missed_notices import miss_notices
from ..support.platforms import needs_linux
from ..support.processes import has_process_exited, process_state
from ..support.waiting import until
from .commands import finish, lessor_process

pytestmark = pytest.mark.shared_node

RECORDED = ("--overdue-after", "1h")
each_mode = pytest.mark.parametrize("options", [(), RECORDED], ids=["plain", "recorded"])


@pytest.fixture(autouse=True)
def _frozen(monkeypatch):
    miss_notices(monkeypatch)
    monkeypatch.setattr(job_recorder, "TIMEOUT_MS", 60_000)
    monkeypatch.setattr("lessor.cli.commands.lock.claim.RELEASE_TIMEOUT_S", 60)


def lock(service, options, script):
    return ("lock", "job", "--endpoints", service, "--ttl", "600", *options, "--", "sh", "-c", script)


def revoke(client):
    client.break_lease(client.describe("job")[0].token, "stuck")


def before(monkeypatch, owner, name, action):
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments, **options: (action(), original(*arguments, **options))[1])


def be_unsure(monkeypatch):
    """Take every refusal for one that an expiry after the work, or an earlier copy of the release, could explain."""
    monkeypatch.setattr(held_leases.HeldLeases, "_check_refusal", lambda *_: None)


@each_mode
@pytest.mark.parametrize(("code", "expected"), [(0, exit_codes.LEASE_LOST), (3, 3)])
def test_lock_names_the_loss_and_keeps_only_a_failure(service, client, run, monkeypatch, options, code, expected):
    before(monkeypatch, UnusedMarks, "keep", lambda: revoke(client))
    result = run(*lock(service, options, f"exit {code}"))
    assert result.code == expected
    assert f"sh has exited with code {code}, but the lease was already lost: " in result.err


@each_mode
def test_lock_succeeds_if_a_refusal_may_be_innocent(service, client, run, monkeypatch, options):
    be_unsure(monkeypatch)
    before(monkeypatch, lessor.Lease, "release", lambda: revoke(client))
    result = run(*lock(service, options, "true"))
    assert (result.code, result.err) == (exit_codes.OK, "")


def test_a_recorded_success_shows_that_a_break_came_after_the_command(service, client, run, monkeypatch):
    before(monkeypatch, lessor.Lease, "release", lambda: revoke(client))
    result = run(*lock(service, RECORDED, "true"))
    assert (result.code, result.err) == (exit_codes.OK, "")


def test_an_expiry_while_the_outcome_is_recorded_is_no_loss(service, run, monkeypatch):
    def expire(recorder, _error):
        lease = recorder._lease
        lease._record.hold_until_ms = 1
        until(lambda: lease._connection.run_step(lease._protocol._leases.tick) or lease._record.has_ended, "it expires")

    monkeypatch.setattr(job_recorder.JobRecorder, "end", expire)
    assert run(*lock(service, RECORDED, "true")).code == exit_codes.OK


@needs_linux("the state of a process")
@pytest.mark.slow
def test_a_frozen_lock_whose_command_has_succeeded_meanwhile(service, client):
    process = lessor_process(*lock(service, (), "echo $$; read pid; kill -STOP $pid"), stdin=subprocess.PIPE)
    try:
        command = int(process.stdout.readline())
        print(process.pid, file=process.stdin, flush=True)
        until(lambda: process_state(process.pid) == "T" and has_process_exited(command), "only the command has ended")
        revoke(client)
        assert client.acquire("job", timeout=60).held
        process.send_signal(signal.SIGCONT)
        until(lambda: process.poll() is not None, "it exits")
    finally:
        process.kill()
    assert finish(process).code == exit_codes.LEASE_LOST


@pytest.mark.parametrize(("is_sure", "code", "kind"), [(True, exit_codes.LEASE_LOST, "lost"), (False, 0, "released")])
def test_hold_never_exits_in_silence(service, client, run, monkeypatch, is_sure, code, kind):
    def interrupt(*_):
        revoke(client)
        return ReceivedSignal(signal.SIGINT, from_terminal=False)

    if not is_sure:
        be_unsure(monkeypatch)
    before(monkeypatch, hold, "_format_grant", lambda: monkeypatch.setattr(SignalReceiver, "next", interrupt))
    result = run("hold", "job", "--endpoints", service, "--ttl", "600", "--json")
    assert (result.code, f'"{kind}"' in result.out.splitlines()[-1]) == (code, True)
    assert ("the lease on 'job' was lost: " in result.err) is is_sure
