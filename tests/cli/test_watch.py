"""`lessor watch`: live events, history and outages."""

import datetime as dt
import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands import watch as cli_watch
from lessor.client.resources import write
from lessor.client.sansio.watch import Missed, WatchEvent
from lessor.core.wire.events import Event

from ..support.progress import without_progress
from ..support.sockets import free_port
from .commands import DEAD_ENDPOINT, Run, finish, lessor_process, read_until


@contextmanager
def watching(service: str, *arguments: str) -> "Iterator[subprocess.Popen[str]]":
    process = lessor_process("watch", "--endpoints", service, *arguments)
    try:
        read_until(process, "lessor watch: watching")
        yield process
    finally:
        process.kill()
        finish(process)


def read_events(process: "subprocess.Popen[str]", count: int) -> list[dict[str, Any]]:
    assert process.stdout is not None
    return [json.loads(process.stdout.readline()) for _ in range(count)]


@pytest.mark.deep
def test_watch_prints_the_events_of_a_lease(service: str, client: lessor.Client) -> None:
    with watching(service, "--json") as process:
        with client.lock("x", ttl=30) as lease:
            lease.renew()
        granted, renewed, released = read_events(process, 3)
    assert [event["kind"] for event in (granted, renewed, released)] == ["granted", "renewed", "released"]
    assert {"revision", "namespace", "name", "holder", "token", "session", "clock_ms", "time"} <= set(granted)
    assert (granted["name"], granted["holder"], granted["token"]) == ("x", "tester", lease.token)
    assert granted["revision"] + 2 == renewed["revision"] + 1 == released["revision"]


@pytest.mark.deep
def test_watch_prints_only_the_requested_names(service: str, client: lessor.Client) -> None:
    with (
        lessor.connect(service, namespace="other") as elsewhere,
        watching(service, "wanted", "--json") as exact,
        watching(service, "--namespace", "other", "--json") as other,
        watching(service, "--all", "--json") as everything,
    ):
        for owner in (client, elsewhere):
            for name in ("wanted too", "wanted"):
                owner.acquire(name).release()
        assert [(event["namespace"], event["name"]) for event in read_events(exact, 2)] == [("default", "wanted")] * 2
        assert [event["name"] for event in read_events(other, 4)] == ["wanted too"] * 2 + ["wanted"] * 2
        kinds = [event["kind"] for event in read_events(everything, 5)]
        assert kinds == ["session_opened", "granted", "released", "granted", "released"]


@pytest.mark.deep
def test_watch_below_includes_deeper_paths(service: str, client: lessor.Client) -> None:
    with (
        watching(service, "--path", "users", "--json") as exact,
        watching(service, "--path", "users", "--below", "--json") as below,
    ):
        for want in (("users", "42"), ("others",), ("users",)):
            client.acquire(want).release()
        client.acquire([write("first"), write("users", "43")]).release()
        assert [event["path"] for event in read_events(exact, 2)] == [["users"]] * 2
        events = read_events(below, 6)
        assert [event["path"] for event in events] == [["users", "42"]] * 2 + [["users"]] * 2 + [["first"]] * 2
        assert events[-1]["others"] == [["users", "43"]]


@pytest.mark.deep
def test_watch_since_a_revision_prints_each_event_once(service: str, client: lessor.Client) -> None:
    with watching(service, "again", "--json") as process:
        lease = client.acquire("again")
        (granted,) = read_events(process, 1)
        client.break_lease(lease.token, "out of order")
        (broken,) = read_events(process, 1)
    assert (broken["kind"], broken["why"]) == ("broken", "out of order")
    with watching(service, "again", "--json", "--since", str(granted["revision"])) as process:
        assert read_events(process, 1)[0]["revision"] == broken["revision"]
        client.acquire("again").release()
        assert [event["kind"] for event in read_events(process, 2)] == ["granted", "released"]


def test_events_have_the_time_at_which_they_happened(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """P9: an event shows when it happened, not when it was printed."""
    past_event = replace(event(5), wall_ms=1_700_000_000_123)
    monkeypatch.setattr(cli_watch, "connect_client", lambda _: ScriptedClient(past_event))
    (record,) = [json.loads(line) for line in run("watch", "--since", "4", "--json").out.splitlines()]
    assert (record["time"], record["time_estimated"]) == ("2023-11-14T22:13:20.123+00:00", False)
    (line,) = run("watch", "--since", "4").out.splitlines()
    assert line.startswith("2023-11-1"), "an event of another day has its date"


@pytest.mark.slow
def test_event_times_are_not_in_the_future(service: str, client: lessor.Client) -> None:
    client.acquire("timed").release()
    with watching(service, "timed", "--json", "--since", "0") as process:
        events = read_events(process, 2)
        client.acquire("timed").release()
        events += read_events(process, 2)
    now = dt.datetime.now(dt.UTC)
    assert [record["kind"] for record in events] == ["granted", "released"] * 2
    assert all(dt.datetime.fromisoformat(record["time"]) <= now for record in events)


def test_a_missing_event_time_is_estimated_and_marked(service: str, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Events of release 0.1 have no time. The lease clock gives an estimate."""
    monkeypatch.setattr(cli_watch, "connect_client", lambda _: ScriptedClient(event(5), event(6)))
    arguments = ("watch", "--since", "4", "--endpoints", service)
    events = [json.loads(line) for line in run(*arguments, "--json").out.splitlines()]
    assert [record["time_estimated"] for record in events] == [True] * 2
    times = [dt.datetime.fromisoformat(record["time"]) for record in events]
    assert all(time <= dt.datetime.now(dt.UTC) for time in times), "estimated from the lease clock"
    assert all(line.lstrip().startswith("~") for line in run(*arguments).out.splitlines())


def test_an_unknown_event_time_is_not_invented() -> None:
    assert cli_watch.EventTimeEstimator([DEAD_ENDPOINT]).estimate(event(1)) is None
    assert cli_watch._format_time(event(1), None) == "unknown"
    assert cli_watch.serialize_event(event(1))["time"] is None


def test_an_event_of_another_day_has_its_date() -> None:
    assert cli_watch._format_time(replace(event(1), wall_ms=86_400_000 * 365), None).startswith("1971-01-0")


class ScriptedClient:
    """A client whose watch returns these events, and then raises KeyboardInterrupt."""

    def __init__(self, *events: WatchEvent) -> None:
        self._events = iter(events)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def watch(self, _name: object, *, below: bool, since: int) -> Self:
        assert (below, since) == (True, 4)
        return self

    def next(self, timeout: float) -> WatchEvent:
        assert timeout > 0
        for item in self._events:
            return item
        raise KeyboardInterrupt

    def events(self, _name: object, **_: object) -> SimpleNamespace:
        return SimpleNamespace(revision=9)


def event(revision: int) -> Event:
    return Event(revision, 1, 0, "released", "default", ("x",), 1, 1, 1, "me", 0)


def test_events_that_are_no_longer_kept_are_reported_as_missed(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cli_watch, "connect_client", lambda _: ScriptedClient(Missed(5, 7), event(8)))
    result = run("watch", "--since", "4", "--json")
    missed, record = [json.loads(line) for line in result.out.splitlines()]
    assert missed == {"kind": "missed", "first": 5, "last": 7, "count": 3}
    assert record["revision"] == 8
    assert "lessor watch: missed 3 events, revisions 5 to 7" in result.err


def test_revision_reset_is_reported(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        cli_watch, "connect_client", lambda _: ScriptedClient(event(8), Missed(1, 0, reset=True), event(1))
    )
    result = run("watch", "--since", "4", "--json")
    assert [json.loads(line)["revision"] for line in result.out.splitlines()] == [8, 0, 1]
    assert result.err.count("revisions have been reset") == 1


@pytest.mark.deep
def test_watch_prints_one_readable_line_for_each_event(service: str, client: lessor.Client) -> None:
    with watching(service) as process:
        with client.lock("x", ttl=30) as lease:
            assert process.stdout is not None
            line = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        result = finish(process)
    assert line.split()[2:] == ["granted", "x", "token", str(lease.token), "tester", "for", "30.0s"]
    assert "\x1b" not in line, "no colours without a terminal"
    assert result.code == exit_codes.INTERRUPTED
    assert without_progress(result.err) == ""


@pytest.mark.progress_messages
@pytest.mark.deep
def test_watch_reports_and_waits_for_a_service_that_is_down() -> None:
    port = free_port()
    process = lessor_process("watch", "--endpoints", f"tcp://127.0.0.1:{port}")
    read_until(process, f"no response from tcp://127.0.0.1:{port}")
    with lessor.embedded(port=port):
        read_until(process, "lessor watch: watching")
    process.kill()
    finish(process)


@pytest.mark.progress_messages
@pytest.mark.deep
def test_watch_continues_after_an_outage(tmp_path: Path) -> None:
    port = free_port()
    endpoint = f"tcp://127.0.0.1:{port}"
    with lessor.embedded(tmp_path, port), lessor.connect(endpoint) as client:
        process = lessor_process("watch", "--endpoints", endpoint, "--json")
        read_until(process, "lessor watch: watching")
        client.acquire("before").release()
        assert [event["name"] for event in read_events(process, 2)] == ["before"] * 2
    read_until(process, f"no response from {endpoint}")
    with lessor.embedded(tmp_path, port), lessor.connect(endpoint) as client:
        read_until(process, "lessor watch: watching")
        client.acquire("after").release()
        events: list[tuple[str, str]] = []
        while ("released", "after") not in events:
            events += [(event["kind"], event.get("name", "")) for event in read_events(process, 1)]
    assert events.count(("granted", "after")) == 1
    process.kill()
    finish(process)


def test_watch_filters_by_kind(service: str, client: lessor.Client) -> None:
    client.acquire("x").release()
    client.break_lease(client.acquire("y").token, "stuck")
    with watching(service, "--json", "--since", "0", "--kind", "Broken,timed-out", "--kind", "released") as process:
        events = read_events(process, 2)
    assert [(event["kind"], event["name"]) for event in events] == [("released", "x"), ("broken", "y")]


@pytest.mark.parametrize(
    ("kind", "message"), [("expire", "did you mean `expired`"), ("session_opened", "requires --all")]
)
def test_a_kind_that_can_never_match_is_rejected(kind: str, message: str, run: Run) -> None:
    result = run("watch", "--kind", kind, "--endpoints", DEAD_ENDPOINT)
    assert result.code == exit_codes.USAGE
    assert message in result.err
