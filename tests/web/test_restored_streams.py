"""Every way to read events tells a new history, as after a restore or a lost disk, from a gap in the same one."""

import io
import json
import os
import sys
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from http.client import HTTPConnection
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli.app import main
from lessor.cli.commands.top.poller import ClusterPoller

from ..cli.commands import finish, lessor_process, serving
from ..support.nodes import running_node
from ..support.sockets import free_endpoints, free_port
from ..support.tiers import mostly_slow
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from ..transport.test_feed_docs import COMPLETE, Service
from .conftest import run_app

AHEAD = 10**17


class Restored(NamedTuple):
    endpoints: str
    seen: int  # the last revision of the old cluster
    start: int


def run_lessor(*arguments: str) -> str:
    with redirect_stdout(io.StringIO()) as output:
        assert main(arguments) == 0
    return output.getvalue()


@pytest.fixture(scope="module")
def restored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Restored]:
    """A restored cluster that has granted and released "x", and has been restarted since."""
    directory = tmp_path_factory.mktemp("restored")
    backup = str(directory / "backup")
    with running_node(directory / "old") as old, lessor.connect(old.endpoints) as client:
        run_lessor("backup", backup, "--endpoints", old.endpoints)
        client.acquire("x").release()
        seen = client.revision()
    options = ("--cluster", "1=tcp://127.0.0.1:1", "--into", str(directory / "new"), "--longest-lease", "0", "--json")
    start = json.loads(run_lessor("restore", backup, *options))["tokens_above"]
    with running_node(directory / "new" / "node1") as new, lessor.connect(new.endpoints) as client:
        client.acquire("x").release()
    with running_node(directory / "new" / "node1") as new:
        yield Restored(new.endpoints, seen, start)


@pytest.fixture(params=mostly_slow(["zero", "seen", "ahead"], keep=["seen"]))
def since(request: pytest.FixtureRequest, restored: Restored) -> int:
    """A revision that is not one of the restored cluster's."""
    return {"zero": 0, "seen": restored.seen, "ahead": AHEAD}[request.param]


def read_stream(endpoints: str, last_event_id: int) -> list[str]:
    """Return the fields that a stream sends before its first change."""
    with run_app(endpoints) as web, closing(HTTPConnection(web.address, timeout=60)) as reader:
        reader.request("GET", "/api/events?name=x", headers={"Last-Event-ID": str(last_event_id)})
        with reader.getresponse() as stream:
            messages = b"".join(takewhile(lambda line: line != b"event: event\n", stream)).decode().split("\n\n")
    return [message for message in messages if message and not message.startswith(":")]


def test_a_stream_sends_one_reset_whose_id_resumes_without_another(restored: Restored, since: int) -> None:
    (message,) = read_stream(restored.endpoints, since)
    assert json.loads(message.removeprefix(f"event: reset\nid: {restored.start}\ndata: "))["kind"] == "reset"
    assert read_stream(restored.endpoints, restored.start) == []


def test_a_watch_reports_a_reset_without_counting_events(restored: Restored, since: int) -> None:
    with lessor.connect(restored.endpoints) as client, client.watch("x", since=since) as watch:
        missed = watch.next(timeout=60)
        assert isinstance(missed, lessor.Missed)
        assert (missed.reset, missed.count, watch.revision) == (True, 0, restored.start)
        assert [watch.next(timeout=60).kind for _ in range(2)] == ["granted", "released"]


def test_a_page_says_where_the_history_starts(restored: Restored) -> None:
    with lessor.connect(restored.endpoints) as client:
        old, new = (client.events("x", since=since) for since in (restored.seen, restored.start))
    assert old.start == new.start == restored.start
    assert old.events == new.events != ()
    assert (old.missed, new.missed) == (restored.start, 0), "a caller that checks only this must reload too"


@pytest.mark.slow
def test_the_command_reports_a_reset(restored: Restored, since: int) -> None:
    process = lessor_process("watch", "x", "--json", "--since", str(since), "--endpoints", restored.endpoints)
    try:
        assert process.stdout is not None
        reset, granted = (json.loads(process.stdout.readline()) for _ in range(2))
    finally:
        process.kill()
        errors = finish(process).err
    assert (reset, granted["kind"]) == ({"kind": "reset", "revision": restored.start}, "granted")
    assert (errors.count("revisions have been reset"), errors.count("missed")) == (1, 0)


def test_top_does_not_take_a_restore_for_a_burst_of_events(restored: Restored) -> None:
    with lessor.connect(restored.endpoints) as client:
        poller = ClusterPoller(client, [restored.endpoints])
        poller._cursor, poller._last_sample = restored.seen, (0.0, restored.seen)
        assert (poller._read_events(), poller._read_events()) == (None, 0)


@pytest.mark.slow
def test_the_documented_subscriber_reports_a_reset(restored: Restored, since: int, tmp_path: Path) -> None:
    output = tmp_path / "output"
    with (
        lessor.connect(restored.endpoints) as client,
        Service(restored.endpoints, client, dict(os.environ)).running(
            output, sys.executable, "-c", COMPLETE, str(since), restored.endpoints
        ),
    ):
        until(lambda: "released x" in output.read_text(), "it has caught up")
    assert [line for line in output.read_text().splitlines() if not line[0].isdigit()] == ["reset"]


def grant(endpoint: str, count: int) -> int:
    """Grant and release "x" this often, and return the latest revision."""
    with lessor.connect(endpoint) as client:
        for _ in range(count):
            client.acquire("x").release()
        return client.revision()


@pytest.mark.slow
def test_a_watch_reports_a_new_cluster_whose_revisions_have_passed_its_own(tmp_path: Path) -> None:
    endpoints = free_endpoints(1)
    with lessor.connect(endpoints[1]) as client:
        watch = client.watch("x", since=0)
        with Node(NodeConfig(1, endpoints, tmp_path / "old")).start():
            wait_for_upgrade([endpoints[1]])
            grant(endpoints[1], 1)
            assert [watch.next(timeout=60).kind for _ in range(2)] == ["granted", "released"]
        with Node(NodeConfig(1, endpoints, tmp_path / "new")).start():
            assert grant(endpoints[1], 20) > watch.revision + 20
            assert watch.next(timeout=60) == lessor.Missed(1, 0, reset=True)
            assert [watch.next(timeout=60).kind for _ in range(40)] == ["granted", "released"] * 20


@pytest.mark.deep
@pytest.mark.parametrize(
    "options", [pytest.param((), marks=pytest.mark.slow), pytest.param(("--join",), marks=pytest.mark.deep)]
)
def test_a_revision_of_a_server_that_has_lost_its_disk_resumes_with_a_reset(options: tuple, tmp_path: Path) -> None:
    port = free_port()
    endpoint, seen = f"tcp://127.0.0.1:{port}", 0
    for data, count in (("old", 1), ("new", 5)):
        with serving("serve", "--data", str(tmp_path / data), "--port", str(port), *options):
            if options:
                run_lessor("init", "--endpoints", endpoint)
            latest = grant(endpoint, count)
            assert read_stream(endpoint, 0) == [], "the beginning is no other cluster's revision"
            if seen:
                assert [message.split("\n")[0] for message in read_stream(endpoint, seen)] == ["event: reset"]
            seen = latest
