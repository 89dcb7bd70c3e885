"""Whatever blocks a name appears in `show`, `lock`, `break` and `doctor`, with a command that frees it."""

import asyncio
import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.shared.marks.schedule import Schedule
from lessor.client.shared.marks.unused_marks import UnusedMarks
from lessor.client.sync.inspector import Inspector
from lessor.client.sync.recipes import markers
from lessor.client.sync.recipes.markers import Start, make_marker_data, mark_start

from ..support.nodes import running_node
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .commands import CliResult, Run

Restore = Callable[..., CliResult]


@pytest.fixture
def cli(service: str, run: Run, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setenv("LESSOR_ENDPOINTS", service)
    return run


@pytest.fixture
def restore(cli: Run, endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Restore]:
    """Back up the service unless a backup exists, restore it, and direct later commands to the new cluster."""
    with ExitStack() as stack:

        def restore(*options: str) -> CliResult:
            if not (backup := tmp_path / "backup").exists():
                assert cli("backup", str(backup)).code == exit_codes.OK
            result = cli("restore", str(backup), "--cluster", f"1={endpoint}", "--into", str(tmp_path), *options)
            if result.code == exit_codes.OK:
                stack.enter_context(Node(NodeConfig(1, {1: endpoint}, tmp_path / "node1"))).start()
                monkeypatch.setenv("LESSOR_ENDPOINTS", endpoint)
                until(lambda: cli("status").code == exit_codes.OK, "the restored node to lead")
            return result

        yield restore


def follow_hint(cli: Run, text: str) -> None:
    hint = re.search(r"lessor (break --.*--reason \w+)", text)
    assert hint is not None, text
    assert cli(*shlex.split(hint[1]), "--yes").code == exit_codes.OK


def diagnose(cli: Run) -> list[tuple[str, str]]:
    findings = cli("doctor", "--json").json["findings"]
    return [(finding["level"], finding["text"]) for finding in findings if finding["check"] == "names"]


def try_lock(cli: Run, *options: str) -> CliResult:
    """Run `lessor lock` on a name that is expected to be blocked."""
    return cli("lock", *options, "--timeout", "0", "--", "true")


def start_job(client: lessor.Client, min_hold: int) -> bool:
    return (
        mark_start(
            client, [("job",)], Schedule(0, min_hold_ms=1000 * min_hold), None, UnusedMarks(client._connection.run_soon)
        )
        is Start.ALLOWED
    )


def delay(client: lessor.Client, name: str | tuple[str, ...]) -> int:
    client.create_namespace("default", lock_delay=60)
    token = client.acquire(name, ttl=60).token
    client.break_lease(token, "it hangs")
    return token


@pytest.mark.slow
def test_a_lock_delay_below_a_name_is_explained_and_can_be_ended(client: lessor.Client, cli: Run) -> None:
    token = delay(client, ("a", "b"))
    shown = cli("show", "a")
    assert "on --path '/a/b' (lock delay)" in shown.out
    details = cli("show", "a", "--json").json
    assert details["closed_for"] > 0
    assert [(block["paths"], block["token"]) for block in details["closed_by"]] == [([["a", "b"]], token)]
    assert "pass --path" in cli("show", "a/b").err
    hint = f"lessor break --token {token} --unblock"
    assert hint in try_lock(cli, "a").err
    for target in (("a",), ("--token", str(token))):
        refused = cli("break", *target, "--reason", "r", "--yes")
        assert (refused.code, hint in refused.err) == (exit_codes.FAILED, True)
    [(level, text)] = diagnose(cli)
    assert (level, "'/a/b' in namespace 'default'" in text) == ("good", True)
    assert client.try_acquire("a") is None
    follow_hint(cli, shown.out)
    assert client.try_acquire("a") is not None


def test_breaking_by_token_reports_the_lock_delay_of_another_namespace(client, cli):
    client.create_namespace("default", lock_delay=60)
    token = client.acquire("x", ttl=60).token
    follow_hint(cli, cli("break", "--token", str(token), "--namespace", "other", "--reason", "r", "--yes").out)
    assert client.try_acquire("x") is not None


@pytest.mark.slow
def test_ending_the_pause_names_the_namespaces_that_are_still_blocked(client, cli, restore):
    client.acquire("long", ttl=7200)
    restore("--longest-lease", "1h")
    ended = cli("break", "--path", "/", "--namespace", "typo", "--unblock", "--reason", "r", "--yes")
    assert "still blocks names in 'default'" in ended.err


def test_a_refusal_to_end_one_block_neither_stops_nor_hides_the_others(client, cli, monkeypatch):
    first, unblock = delay(client, ("a", "b")), Inspector.unblock
    client.break_lease(client.acquire(("a", "c"), ttl=60).token, "it hangs")

    def refuse_once(*_):
        monkeypatch.setattr(Inspector, "unblock", unblock)
        raise lessor.NotAllowed("needs manage")

    monkeypatch.setattr(Inspector, "unblock", refuse_once)
    result = cli("break", "a", "--unblock", "--reason", "r", "--yes", "--json")
    assert (result.code, "needs manage" in result.err) == (exit_codes.FAILED, True)
    [ended] = result.json["unblocked"]
    assert client.try_acquire(("a", "b" if ended["token"] == first else "c")) is not None


@pytest.mark.slow
def test_the_age_of_a_job_includes_the_time_that_the_lease_clock_left_out(client, cli, monkeypatch):
    assert start_job(client, 20 * 3600)
    time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + 5 * 3600 * 10**9)
    monkeypatch.setattr(markers, "_host_id", lambda: b"another")
    until(lambda: "started it 5h00m ago" in cli("show", "job").err, "the cluster to record its wall clock")
    assert "further runs for 14h5" in cli("show", "job").err


@pytest.mark.slow
def test_unblock_needs_a_confirmation_and_never_ends_a_lease(client: lessor.Client, cli: Run) -> None:
    token, lease = delay(client, "x"), client.acquire("y")
    assert cli("break", "x", "--unblock", "--reason", "r").code == exit_codes.USAGE
    for target in (("y",), ("--token", str(lease.token))):
        assert cli("break", *target, "--unblock", "--reason", "r", "--yes").code == exit_codes.FAILED
    assert cli("break", "x", "--unblock", "--reason", "r", "--yes", "--json").json == {
        "unblocked": [{"name": "x", "path": ["x"], "namespace": "default", "holder": "tester", "token": token}],
        "reason": "r",
    }
    assert client.validate(lease.token) is not None


@pytest.mark.slow
def test_a_lock_delay_on_a_marker_is_explained_for_its_job(client: lessor.Client, cli: Run) -> None:
    delay(client, "job.started")
    follow_hint(cli, cli("show", "job").err)
    assert start_job(client, 60)


@pytest.mark.parametrize(("name", "pinned"), mostly_deep([("a", ("a", "b")), ("job", ("job.started",))]))
@pytest.mark.slow
def test_a_pin_that_keeps_an_overdue_lease_is_named(
    service: str, client: lessor.Client, cli: Run, name: str, pinned: tuple[str, ...]
) -> None:
    client.pin(pinned, "ticket-42")
    with lessor.connect(service) as holder:
        holder.acquire(pinned, ttl=0.5, data=make_marker_data(), detached=True, auto_renew=False)
    until(lambda: not client.describe(pinned)[0].expires_in, "the lease to be overdue")
    shown = cli("show", name)
    assert "ticket-42 pinned" in shown.out + shown.err
    assert "ticket-42 pinned" in try_lock(cli, name, "--min-hold", "1h").err
    assert any("by ticket-42" in text for _, text in diagnose(cli))
    follow_hint(cli, shown.out + shown.err)
    assert not client.describe(pinned)


def test_the_holds_and_the_pause_after_a_restore_can_be_ended(
    client: lessor.Client, cli: Run, restore: Restore, endpoint: str
) -> None:
    client.acquire("long", ttl=7200)
    client.acquire("longer", ttl=9000)
    assert "the names of 2 leases in the backup stay blocked for up to 2h30m" in restore("--longest-lease", "1h").out
    [(level, text)] = diagnose(cli)
    assert (level, "'long' in namespace 'default'" in text) == ("warning", True)
    assert "restored from a backup" in try_lock(cli, "long", "--min-hold", "1h", "-q", "-E", "0").err
    with lessor.connect(endpoint) as new:
        ended = cli("break", "long", "--unblock", "--reason", "r", "--yes")
        assert (ended.code, new.try_acquire("long")) == (exit_codes.OK, None)
        follow_hint(cli, ended.err)
        assert new.try_acquire("long") is not None
        assert new.try_acquire("longer") is not None


@pytest.mark.slow
def test_a_restored_marker_holds_off_its_job_until_it_is_broken(
    client: lessor.Client, cli: Run, restore: Restore, endpoint: str
) -> None:
    assert start_job(client, 20 * 3600)
    client.acquire("x", ttl=60)
    assert "The longest lease in the backup lasts 1m00s, on 'x'" in restore().err
    restore("--longest-lease", "0")
    assert any("1 job that --min-hold may hold off: 'job.started'" in text for _, text in diagnose(cli))
    with lessor.connect(endpoint) as new:
        assert not start_job(new, 60)
        follow_hint(cli, cli("show", "job").err)
        assert start_job(new, 60)


@pytest.mark.deep
def test_a_restore_does_not_extend_min_hold(cli: Run, restore: Restore, endpoint: str, tmp_path: Path) -> None:
    with running_node(tmp_path / "old") as node, lessor.connect(node.endpoints) as old:
        assert start_job(old, 8)
    due = time.monotonic() + 8.5
    assert cli("backup", str(tmp_path / "backup"), "--from-data", str(tmp_path / "old")).code == exit_codes.OK
    until(lambda: time.monotonic() > due, "the interval to pass")
    restore("--longest-lease", "0")
    assert "holds off" not in cli("show", "job").err
    with lessor.connect(endpoint) as new:
        assert [start_job(new, 3600) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    "options",
    mostly_deep(
        mostly_slow([{"every": "1d"}, {}, {"min_hold": "1h"}, {"timeout": 0.05}, {"every": "1d", "timeout": 0.05}])
    ),
)
@pytest.mark.parametrize("api", mostly_slow([lessor, lessor.aio]))
def test_singleton_warns_of_a_run_that_a_restore_has_skipped(restore: Restore, endpoint: str, caplog, api, options):
    async def job():
        return "ran"

    async def run_job():
        async with api.connect(endpoint) as client:
            return await client.singleton("report", **options)(job)()

    restore("--longest-lease", "1h")
    if api is lessor:
        with lessor.connect(endpoint) as client:
            assert client.singleton("report", **options)(lambda: "ran")() is lessor.SKIPPED
    else:
        assert asyncio.run(run_job()) is lessor.SKIPPED
    (record,) = [record for record in caplog.records if "skipped the job" in record.message]
    assert (record.levelname, "'report': after a restore" in record.message) == ("WARNING", True)
