"""Marks in the operator's commands, and `lessor lock --every`."""

import json
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

import lessor
from lessor.cli import exit_codes, output, polling
from lessor.cli.commands.top import poller
from lessor.client.sync.inspector import Inspector
from lessor.core import limits
from lessor.transport.local.directory import LocalDirectory

from ..support.keyed import keyed
from ..support.waiting import until
from .commands import Run, finish, lessor_process, run_process

pytestmark = pytest.mark.shared_node


@pytest.fixture
def cli(run: Run, service: str) -> Run:
    return lambda command, *arguments: run(command, "--endpoints", service, *arguments)


def do_once(client: lessor.Client, *path: str, keep: str = "1h") -> bool:
    return client.once(path, keep=keep)(lambda: True)() is True


def use_permit(client: lessor.Client, limit: int = 2, timeout: float = 0, per: str = "1h") -> None:
    with client.rate_limit("api", limit, per=per, timeout=timeout):
        pass


@pytest.mark.slow
def test_ls_only_counts_marks_unless_asked(client: lessor.Client, cli: Run) -> None:
    do_once(client, "webhook", "7")
    use_permit(client)
    assert cli("ls", "--json").json == {"leases": [], "mark_count": 2}
    assert "2 marks" in cli("ls").err
    assert "/webhook/7" in cli("ls", "--marks").out
    for options, names in [
        ((), ["webhook/7", "api"]),
        (("--limit", "1"), ["webhook/7"]),
        (("--search", "API", "--held-by", "tester"), ["api"]),
        (("--held-by", "other"), []),
    ]:
        assert [mark["name"] for mark in cli("ls", "--marks", "--json", *options).json["marks"]] == names


@pytest.mark.parametrize("count", [0, 2, 5])
def test_a_listing_in_batches_is_one_table_or_one_json_object(
    client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr(output, "BATCH_SIZE", 2)
    names = ["a]" * length for length in range(count, 0, -1)]
    for name in names:
        do_once(client, name)
    result = cli("ls", "--marks", "--json")
    assert [mark["name"] for mark in result.json["marks"]] == names
    assert result.out == json.dumps(result.json, indent=2) + "\n"
    lines = cli("ls", "--marks").out.splitlines()
    assert [line.split()[0] for line in lines[1:]] == names
    assert all(line.index("tester") == lines[0].index("HOLDER") for line in lines[1:])


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_marks_are_printed_before_the_next_page_is_fetched(
    client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    monkeypatch.setattr(output, "BATCH_SIZE", 1)
    for name in ("first", "second"):
        do_once(client, name)
    page = Inspector(client).marks_below(client.namespace, (), 1)
    monkeypatch.setattr(Inspector, "marks_below", Mock(side_effect=[page, lessor.ServiceBusy("busy")]))
    result = cli("ls", "--marks", *options)
    assert (result.code, "first" in result.out) == (exit_codes.UNAVAILABLE, True)
    with pytest.raises(json.JSONDecodeError):
        json.loads(result.out)


@pytest.mark.slow
@pytest.mark.own_node
def test_a_hint_stops_counting_marks(client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 2)
    monkeypatch.setattr("lessor.cli.markers._MARKS_COUNTED_MAX", 4)
    for number in "12345":
        do_once(client, "webhook", number)
    assert "at least 4 below" in cli("show", "webhook").out
    assert "at least 4 marks" in cli("break", "webhook", "--reason", "replay", "--yes").err


@pytest.mark.slow
@pytest.mark.parametrize("by", ["name", "token"])
def test_a_mark_is_explained_and_cleared(client: lessor.Client, cli: Run, by: str) -> None:
    do_once(client, "event")
    shown = cli("show", "event").out
    assert "set by tester" in shown
    assert "renewed" not in shown
    token = cli("show", "event", "--json").json["mark"]["token"]
    selector = ["event"] if by == "name" else ["--token", str(token)]
    assert cli("break", *selector, "--reason", "again", "--yes", "--json").json["token"] == token
    assert cli("show", "event", "--json").json["lapsed"] is None
    assert do_once(client, "event")


def test_a_quota_is_shown_and_reset(client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("quotas", "rate_limit"):
        monkeypatch.setattr(f"lessor.client.sync.{module}.read_wall_ms", lambda: 0)
    with (quota := client.rate_limit("api", 9, every="month", cost=4)):
        assert "4 units used in the period 1970-01; it resets in 3" in cli("show", "api").out
    assert [each["units"] for each in cli("show", "api", "--json").json["quotas"]] == [4]
    assert cli("break", "api", "--marks", "--reason", "reset", "--yes", "--json").json["cleared"] == 1
    assert quota.usage().used == 0


@pytest.mark.slow
def test_a_window_is_explained_and_clearing_it_serves_its_waiter(client: lessor.Client, cli: Run) -> None:
    use_permit(client, 1)
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(use_permit, client, 1, 60)
        until(lambda: "1 call waiting" in cli("show", "api").out, "the call waits")
        assert "1 unit used in the last 1h" in cli("show", "api").out
        assert "--marks" in cli("break", "api", "--reason", "reset", "--yes").err
        assert cli("break", "api", "--marks", "--reason", "reset", "--yes", "--json").json["cleared"] == 1
        waiter.result()


@pytest.mark.slow
def test_break_clears_only_the_marks_below_a_path(
    client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CLEAR_MARKS_MAX", 2)
    monkeypatch.setattr(polling, "PROGRESS_INTERVAL_S", 0)
    for number in "12345":
        do_once(client, "webhook", number)
    do_once(client, "webhooks")
    assert "5 below this path" in cli("show", "webhook").out
    lease = client.acquire(("webhook", "6"), ttl=600)
    monkeypatch.setenv("LESSOR_BELOW", "1")  # meant for `watch`
    clear = ("break", "webhook", "--reason", "replay")
    assert cli(*clear, "--marks", "--below").code == exit_codes.USAGE  # not confirmed
    assert cli(*clear, "--below", "--yes").code == exit_codes.USAGE
    assert cli(*clear, "--marks", "--yes").code == exit_codes.FAILED
    result = cli(*clear, "--marks", "--below", "--yes", "--json")
    assert result.json["cleared"] == 5
    assert "2 of 5" in result.err
    assert not do_once(client, "webhooks")
    assert lease.release()


@pytest.mark.slow
@pytest.mark.own_node
def test_permits_do_not_push_a_loss_out_of_top(
    service: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "EVENT_WINDOW", 4)
    monkeypatch.setattr(poller, "STATUS_TIMEOUT_S", 60)
    client.break_lease(client.acquire("crashed", ttl=600).token, "gone")
    for _ in range(5):
        use_permit(client, 5)
    result = poller.ClusterPoller(client, [service]).poll()
    assert [loss.path for loss in result.losses] == [("crashed",)]
    assert result.overview is not None
    assert result.overview.marks == 5


@pytest.mark.slow
@pytest.mark.own_node
def test_status_and_restore_count_marks(client: lessor.Client, cli: Run, run: Run, tmp_path: Path) -> None:
    do_once(client, "event")
    until(lambda: cli("status", "--json").json["nodes"][0]["marks"] == 1, "the node counts the mark")
    cli("backup", backup := str(tmp_path / "backup"))
    options = ("--cluster", "1=tcp://127.0.0.1:7411", "--into", str(tmp_path / "new"), "--longest-lease", "0")
    assert "default (1 mark)" in run("restore", backup, *options).out


def test_doctor_warns_before_each_quota_and_clearing_is_audited(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "MARKS_MAX", 10)
    caplog.set_level(logging.INFO, "lessor")
    with keyed(tmp_path, 1) as cluster:
        cluster.wait_for_upgrade()
        monkeypatch.setenv("LESSOR_ENDPOINTS", cluster.connect_to)
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
        key = cluster.make_unknown_key("team")
        right = ("--right", "hold", "--namespace", "shop", "--under", "api", "--claims", "10")
        assert run("keys", "allow", "team", "--public", str(key.with_suffix(".pub")), *right).code == 0
        assert run("namespace", "create", "shop", "--claims-max", "11").code == 0
        with lessor.connect(cluster.connect_to, "shop", key=key) as client:
            for _ in range(9):
                use_permit(client, 100)
        as_team = ("--namespace", "shop", "--key", str(key), "--json")
        assert run("ls", *as_team).json["mark_count"] == 9
        assert run("show", "api.started", *as_team).json["mark"] is None
        assert "quotas of keys were not checked" in run("doctor", "--key", str(key)).out
        token = run("ls", "--marks", *as_team).json["marks"][0]["token"]
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))  # --key has replaced it
        report = run("doctor").out
        for text in (
            "key 'team' uses 9 of its 10 claims and marks (9 permits of rate limits)",
            "namespace 'shop' uses 9 of its 11 claims and marks (9 permits of rate limits)",
            "lessor break NAME --marks --below --reason TEXT --namespace shop",
            "(9 of 10 marks, including 9 permits of rate limits)",
        ):
            assert text in report
        assert run("break", "--token", str(token), "--reason", "ticket 1", "--yes").code == 0
        assert run("break", "api", "--marks", "--namespace", "shop", "--reason", "ticket 2", "--yes").code == 0
        until(lambda: "ticket 2" in caplog.text, "the events are published")
    assert [line[-8:] for line in caplog.messages if "marks_cleared" in line] == ["ticket 1", "ticket 2"]


@pytest.mark.slow
def test_a_command_that_max_hold_stops_has_lost_its_lease(service: str, client: lessor.Client) -> None:
    times = ("--ttl", "600", "--max-hold", "200", "--grace", "199.9")
    assert run_process("lock", "job", "--endpoints", service, *times, "--", "sleep", "60").code == exit_codes.LEASE_LOST
    assert until(lambda: client.about("job").lapse, "the loss is recorded").cause == "held_too_long"


@pytest.mark.slow
@pytest.mark.parametrize(("timeout", "code"), [("0", 121), ("10m", 0)])
def test_every_outwaits_an_outage_only_with_a_timeout(cli: Run, monkeypatch, timeout, code) -> None:
    monkeypatch.setattr(Inspector, "marks_on", Mock(side_effect=lessor.Unavailable("down", indefinite=False)))
    assert cli("lock", "report", "--every", "365d", "--ttl", "600", "--timeout", timeout, "--", "true").code == code


def test_clearing_marks_says_what_it_has_missed(client: lessor.Client, cli: Run) -> None:
    client.singleton("job", every="365d", min_hold="1h")(lambda: None)()
    clear = ("--marks", "--below", "--reason", "rerun", "--yes")
    assert "job.started" in cli("break", "job", *clear).err
    assert "--path" in cli("break", "api/1", *clear).err


def test_every_starts_one_run_in_each_period(client: lessor.Client, cli: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_at(minute: int) -> str:
        monkeypatch.setattr("lessor.client.clock.time", Mock(time_ns=lambda: 60 * 10**9 * minute))
        result = cli("lock", "report", "--every", "1h", "--ttl", "600", "--", "echo", "ran")
        assert result.code == (exit_codes.OK if result.out else exit_codes.NOT_ACQUIRED)
        return result.out or result.err

    assert run_at(10) == "ran\n"
    assert "the period of 1h from 1970-01-01T00:00:00Z" in run_at(59)
    with client.lock("report", ttl=600):
        assert "tester" in run_at(60)
    assert run_at(61) == "ran\n"
    token = run_at(62).partition("--token ")[2].split()[0]
    assert cli("break", "--token", token, "--reason", "rerun", "--yes").code == 0
    assert run_at(63) == "ran\n"


@pytest.mark.parametrize("period", ["0", "10ms", "400d"])
def test_every_rejects_a_period_out_of_range(cli: Run, period: str) -> None:
    assert cli("lock", "report", "--every", period, "--", "true").code == exit_codes.USAGE


@pytest.mark.deep
def test_a_local_node_exits_despite_marks_and_their_time_passes_without_it(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "locks"
    node = lessor_process("local", "serve", str(path), "--idle-timeout", "2")
    try:
        until(lambda: LocalDirectory(path).is_running() or node.poll() is not None, "the node starts")
        with lessor.connect(f"local:{path}") as client:
            do_once(client, "long")
            do_once(client, "short", keep="5s")
            use_permit(client, 1, per="5s")
            ends_at = time.monotonic() + 5.5
        assert finish(node).code == 0
        until(lambda: time.monotonic() > ends_at, "the short marks have run out")
        with lessor.connect(f"local:{path}") as client:
            use_permit(client, 1)
            assert do_once(client, "short")
            assert not do_once(client, "long")
    finally:
        run("local", "stop", str(path))
