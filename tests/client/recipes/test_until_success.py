"""With `until_success`, only a success uses up a period, in both APIs and in `lessor lock`."""

import asyncio
import signal
import subprocess
import sys
import threading
from concurrent.futures import Future
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

import lessor
import lessor.recipes.aio
from lessor.cli.app import main as run_command
from lessor.cli.commands.lock import command, recording
from lessor.client import operations
from lessor.client.aio.connection import AsyncConnection
from lessor.client.sansio.work.job_record import decode_record, to_record_path
from lessor.client.sync.connection import BlockingConnection
from lessor.client.sync.inspector import Inspector
from lessor.recipes import SKIPPED
from lessor.testing import Cluster

from ...cli.commands import finish, lessor_process, read_until, run_main
from ...support.children import default_signal_handling
from ...support.tiers import mostly_deep
from ...support.waiting import until
from .test_periods import HOUR_MS, aio_markers, client, endpoints, markers, wall  # noqa: F401 - fixtures

# ruff: noqa: F811 - the fixtures

in_python = pytest.mark.parametrize("call", ["blocking", "asyncio"], indirect=True)


def call_blocking(client, work, **options):
    with lessor.connect(client._config.endpoints, client.namespace) as own:
        return own.singleton("job", **options)(lambda: work())()  # noqa: PLW0108 - a mock has parameters


def call_asyncio(client, work, **options):
    async def job():
        return work()

    async def main():
        async with lessor.aio.connect(client._config.endpoints, client.namespace) as own:
            return await own.singleton("job", **options)(job)()

    return asyncio.run(main())


def call_command(client, work, **options):
    """Run `lessor lock` in this process, with a function in place of its child."""
    results = []

    def run_under_lease(_lease, _options, _signals, on_started, on_exited):
        on_started()
        try:
            results.append(work())
        except ZeroDivisionError:
            pass
        on_exited(False)
        return 0 if results else 1

    flags = [
        f"--{name.replace('_', '-')}={value}".removesuffix("=True")
        for name, value in options.items()
        if value is not False and value is not None
    ]
    with pytest.MonkeyPatch.context() as patch:
        for module in (command, recording):
            patch.setattr(module, "run_under_lease", run_under_lease)
        code = run_command(["lock", "job", *flags, *address(client), "--", "true"])
    if error := {1: ZeroDivisionError(), 121: lessor.ServiceBusy("busy"), 122: lessor.LeaseLost("lost")}.get(code):
        raise error
    return {0: results, 120: [SKIPPED]}[code][0]


def address(client):
    return ["--endpoints", ",".join(client._config.endpoints), "--namespace", client.namespace]


@pytest.fixture(params=["blocking", "asyncio", "command"])
def call(request, client):
    """Calls the job once, from a host of its own."""
    caller = {"blocking": call_blocking, "asyncio": call_asyncio, "command": call_command}[request.param]
    return partial(caller, client, every="1h", ttl=600, until_success=True)


def succeed():
    return True


def fail():
    return 1 / 0


def list_marks(client):
    return Inspector(client).marks_below(client.namespace, ("job",), 9).marks


def read_record(client):
    return decode_record(client.read_register(to_record_path(("job",))).data)


def when_queued(client, action):
    """Call `action` in another thread once somebody waits for the job."""

    def wait_and_act():
        until(lambda: any(view.waiting for view in client.describe("job")), "the call waits")
        action()

    threading.Thread(target=wait_and_act, daemon=True).start()


def test_only_a_success_uses_up_the_period(call, client, wall, caplog):
    failing = Mock(side_effect=fail)
    with pytest.raises(ZeroDivisionError):
        call(failing)
    assert (failing.call_count, list(list_marks(client))) == (1, [])
    assert "will be skipped" not in caplog.text
    assert [call(succeed), call(fail), call(fail, until_success=False)] == [True, SKIPPED, SKIPPED]
    wall.ms += HOUR_MS
    assert call(succeed) is True
    assert client.leases() == []


def test_the_start_of_a_host_without_the_option_counts(call):
    with pytest.raises(ZeroDivisionError):
        call(fail, until_success=False)
    assert call(succeed) is SKIPPED


def test_a_call_waits_for_a_run_and_takes_over_if_that_fails(call, client):
    running = client.acquire("job", ttl=600)
    assert call(succeed, timeout=0) is SKIPPED
    when_queued(client, running.release)
    assert call(succeed) is True


@in_python
def test_a_call_does_not_list_the_others_that_wait(call, monkeypatch):
    """The cost of each would otherwise grow with their number."""
    listing = Mock(wraps=operations.list_claims_on)
    monkeypatch.setattr(operations, "list_claims_on", listing)
    assert [call(succeed), call(fail), listing.call_count] == [True, SKIPPED, 0]


def test_a_call_that_has_waited_for_a_success_is_skipped(call, client, background):
    started, may_end = threading.Event(), threading.Event()
    options = {"every": "1h", "ttl": 600, "until_success": True}
    first = background(partial(call_blocking, client, lambda: started.set() or may_end.wait(), **options))
    assert started.wait(60)
    when_queued(client, may_end.set)
    assert (call(fail), first.result(60)) == (SKIPPED, True)


@pytest.mark.slow
@pytest.mark.usefixtures("long_grace_periods")
def test_the_wait_ends_with_the_period(call, client):
    client.acquire("job", ttl=600)
    assert call(fail, every="100ms") is SKIPPED


@pytest.mark.slow
@pytest.mark.usefixtures("long_grace_periods")
def test_the_wait_outlasts_the_longest_request(call, client, monkeypatch):
    """That is a day, which is less than the period of a weekly job."""

    def release_after_second_request():
        claims = set()
        until(lambda: claims.update(view.claim for view in client.describe("job")) or len(claims) > 2, "it asks again")
        running.release()

    monkeypatch.setattr("lessor.client.shared.deadline.limits", SimpleNamespace(WAIT_MS_MAX=500))
    running = client.acquire("job", ttl=600)
    when_queued(client, release_after_second_request)
    assert call(succeed) is True


def test_a_run_counts_for_the_period_of_its_call(call, wall):
    def outlast_period():
        wall.ms += HOUR_MS
        return True

    assert [call(outlast_period), call(succeed), call(fail)] == [True, True, SKIPPED]
    wall.ms -= HOUR_MS
    assert call(fail) is SKIPPED


@pytest.fixture
def sleep_at_once(wall, monkeypatch):
    def sleep(seconds):
        wall.ms += round(1000 * seconds)

    monkeypatch.setattr(BlockingConnection, "sleep", Mock(side_effect=sleep))
    monkeypatch.setattr(AsyncConnection, "sleep", AsyncMock(side_effect=sleep))


@pytest.mark.usefixtures("sleep_at_once")
def test_an_early_call_waits_however_recent_the_success(call, client, wall):
    wall.ms += HOUR_MS - 2000
    assert [call(succeed), call(succeed), call(fail)] == [True, True, SKIPPED]
    assert len(list_marks(client)) == 2


@pytest.mark.usefixtures("sleep_at_once")
@pytest.mark.parametrize("overrun_ms", [0, 60_000])
def test_an_early_call_that_finds_a_run_at_work_runs_in_the_next_period(call, client, wall, background, overrun_ms):
    def work():
        started.set()
        may_end.wait()
        wall.ms += overrun_ms

    started, may_end = threading.Event(), threading.Event()
    first = background(partial(call_blocking, client, work, every="1h", ttl=600, until_success=True))
    assert started.wait(60)
    wall.ms += HOUR_MS - 5000
    when_queued(client, may_end.set)
    assert [call(succeed), first.result(60), call(fail)] == [True, None, SKIPPED]
    assert len(list_marks(client)) == 2


def test_a_call_that_loses_its_lease_before_its_start_waits_again(call, client, monkeypatch):
    def lose_once(own, _jobs):
        if not lost:
            (record,) = own._connection.protocol.list_leases()
            lost.append(record.token)
            client.release(record.token)
            own._connection.run_soon(partial(own._connection.protocol.renew, record, None, on_done=Mock()))
            until(lambda: record.has_ended, "the holder learns of the loss")

    lost = []
    monkeypatch.setattr(markers, "_check_room_for_marks", lose_once)
    monkeypatch.setattr(aio_markers, "_check_room_for_marks", partial(asyncio.to_thread, lose_once))
    assert call(lambda: client.describe("job")[0].token > lost[0]) is True


def test_min_hold_spaces_the_attempts(call, client, monkeypatch):
    def end_min_hold(*_):
        (marker,) = client.describe("job.started")
        client.release(marker.token)

    with pytest.raises(ZeroDivisionError):
        call(fail, min_hold="10m")
    assert call(succeed, min_hold="10m", timeout=0) is SKIPPED
    wait = Mock(side_effect=end_min_hold)
    monkeypatch.setattr(markers, "wait_for_marker", wait)
    monkeypatch.setattr(aio_markers, "wait_for_marker", AsyncMock(side_effect=wait))
    assert [call(succeed, min_hold="10m"), call(fail, min_hold="10m")] == [True, SKIPPED]
    assert wait.call_count == 1


def test_a_timeout_that_outlasts_min_hold_waits_for_it(call, monkeypatch):
    options = {"every": None, "until_success": False, "min_hold": 0.1, "timeout": "10m"}
    assert [call(succeed, **options), call(succeed, **options)] == [True, True]


@pytest.mark.slow
def test_a_run_that_has_lost_its_lease_does_not_count(call, client):
    def outlast_lease():
        until(lambda: not client.describe("job"), "the lease ends")
        return True

    with pytest.raises(lessor.LeaseLost):
        call(outlast_lease, ttl=3, max_hold=1)
    assert call(succeed) is True


def test_a_quota_without_room_for_the_mark_is_an_error_before_the_work(call, client):
    client.create_namespace(client.namespace, claims_max=1)
    work = Mock()
    with pytest.raises(lessor.ServiceBusy):
        call(work)
    work.assert_not_called()


def test_show_and_the_record_agree_on_a_success(call, client, capfd):
    assert call(succeed, overdue_after="26h") is True
    assert read_record(client).success
    assert " completed it " in run_main(capfd, "show", "job", *address(client)).err


@in_python
@pytest.mark.parametrize("code", [None, 0, 3])
def test_system_exit_is_no_success(call, client, code):
    with pytest.raises(SystemExit) as caught:
        call(partial(sys.exit, code), overdue_after="26h")
    assert caught.value.code == 3 if code else "return from the function" in caught.value.code
    record = read_record(client)
    assert (record.success, record.failure.error) == (None, "exit code 3" if code else "SystemExit")
    assert call(succeed) is True


@in_python
@pytest.mark.parametrize("make_result", [ValueError, Future])
def test_a_returned_exception_or_future_is_no_success(call, make_result):
    with pytest.raises(lessor.BadRequest, match="until_success"):
        call(make_result)
    assert call(succeed) is True


@in_python
@pytest.mark.parametrize("options", [{}, {"overdue_after": "26h"}])
def test_the_skip_of_an_inner_job_is_no_success(call, client, options):
    assert call(lambda: SKIPPED, **options) is SKIPPED
    if options:
        record = read_record(client)
        assert (record.success, record.failure.error) == (None, "SKIPPED")
    assert call(succeed) is True


@pytest.mark.parametrize("api", [lessor, lessor.aio])
@pytest.mark.parametrize("options", [{"until_success": True}, {"until_success": "no", "every": "1h"}])
def test_invalid_arguments_fail_when_the_job_is_defined(api, options):
    with pytest.raises(lessor.BadRequest, match="until_success"):
        api.singleton("job", **options)


@pytest.mark.parametrize(
    ("flags", "named"), [("", "--every"), ("--every 1h --read", "--read"), ("--every 1h --count 1", "--count")]
)
def test_the_command_refuses_what_cannot_work(client, capfd, flags, named):
    result = run_main(capfd, "lock", "job", "--until-success", *flags.split(), *address(client), "--", "true")
    assert (result.code, named in result.err.rpartition("--until-success ")[2]) == (2, True)


CLEAN_SHUTDOWN = """
import select, signal, sys
for number in (signal.SIGTERM, signal.SIGINT):
    signal.signal(number, lambda *_: sys.exit(0))
print("working", file=sys.stderr, flush=True)
while True:
    select.select([], [], [], 0.1)
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", mostly_deep([signal.SIGTERM, signal.SIGINT]))
def test_a_command_that_shuts_down_cleanly_has_not_succeeded(client, number):
    flags = ["--every", "365d", "--until-success", "--overdue-after", "400d", "--ttl", "600", *address(client)]
    process = lessor_process("lock", "job", *flags, "--", sys.executable, "-c", CLEAN_SHUTDOWN)
    read_until(process, "working")
    process.send_signal(number)
    assert finish(process).code == 128 + number
    assert (read_record(client).failure.error, list(list_marks(client))) == (number.name, [])


WORK = "print('working', file=sys.stderr, flush=True); input()"
OPTIONS = '"job", every="365d", ttl=600, until_success=True'
PROGRAMS = {
    "blocking": f"""
with lessor.connect(sys.argv[1], request_timeout=2) as client:
    @client.singleton({OPTIONS})
    def job():
        {WORK}
    job()
""",
    "asyncio": f"""
async def main():
    @lessor.aio.connect(sys.argv[1], request_timeout=2).singleton({OPTIONS})
    async def job():
        {WORK}
    await job()
asyncio.run(main())
""",
}


def start_job(entry, endpoints):
    if entry == "command":
        flags = ["--every=365d", "--until-success", "--ttl=600", "--request-timeout=2", f"--endpoints={endpoints}"]
        arguments = ["-m", "lessor", "lock", "job", *flags, "--", sys.executable, "-c", f"import sys; {WORK}"]
    else:
        arguments = ["-c", f"import asyncio, sys, lessor, lessor.aio\n{PROGRAMS[entry]}", endpoints]
    with default_signal_handling():
        return subprocess.Popen([sys.executable, *arguments], stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.deep
@pytest.mark.parametrize("entry", mostly_deep(["blocking", "asyncio", "command"]))
def test_the_exit_waits_for_a_mark_that_an_outage_delays(entry):
    with Cluster(1) as cluster:
        process = start_job(entry, cluster.endpoints)
        try:
            read_until(process, "working")
            cluster.kill(1)
            process.stdin.write("\n")
            process.stdin.flush()
            read_until(process, "before exiting")
            cluster.restart(1)
            assert finish(process).code == 0
        finally:
            process.kill()
        client = cluster.client()
        assert (len(list_marks(client)), client.leases()) == (1, [])
