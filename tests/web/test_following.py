"""A subscriber can resume a quiet stream, and can read the state and then follow it as the manual describes."""

import asyncio
import json
from collections.abc import Iterable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

import lessor
from lessor.client.sansio.watch import Missed
from lessor.core.wire.events import Event
from lessor.web.api import events

from .browser import CHROMIUM, launch_browser
from .conftest import WebClient
from .helpers import call_api

SUBSCRIBE = """
window.seen = [];
window.source = new EventSource("/api/events?name=quiet{query}");
for (const type of ["checkpoint", "event", "message"]) {{
  source.addEventListener(type, (message) => seen.push([type, Number(message.lastEventId)]));
}}
"""


def read_messages(stream: Iterable[bytes]) -> Iterator[dict[str, str]]:
    fields = {}
    for line in stream:
        if line == b"\n":
            yield fields
            fields = {}
        else:
            name, _, value = line.decode().strip().partition(":")
            fields[name] = value.removeprefix(" ")


@pytest.fixture
def every_kind(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The lines of a stream that sends each kind of message."""
    change = Event(7, 1, 0, "granted", "default", ("job",), 1, 1, 1, "cron", 0, wall_ms=1)
    script = [None, Missed(1, 5), Missed(1, 6, reset=True), change, lessor.NotAllowed("no right")]
    monkeypatch.setattr(events, "_read_event", AsyncMock(side_effect=script))

    async def read() -> str:
        stream = events.EventStreams(Mock())._stream(Mock(revision=4, closed=False), ["an odd name"], None)
        return "".join([chunk async for chunk in stream])

    return asyncio.run(read()).encode().splitlines(keepends=True)


def test_every_dispatched_event_has_the_keys_of_a_change(every_kind: list[bytes]) -> None:
    dispatched = [message for message in read_messages(every_kind) if "data" in message]
    data = {message["event"]: json.loads(message["data"]) for message in dispatched}
    assert list(data) == ["checkpoint", "missed", "reset", "event", "error"]
    change = data.pop("event")
    for kind, notice in data.items():
        assert (notice["kind"], notice["token"], notice["session"]) == (kind, None, None)
        assert all(type(notice[key]) is type(change[key]) for key in change.keys() - {"token", "session"})
    assert [notice["revision"] for notice in data.values()] == [4, 5, 6, 4]
    assert (data["missed"]["count"], data["error"]["error"]) == (5, "no right")


def test_a_subscriber_may_take_every_data_line_for_a_change(every_kind: list[bytes]) -> None:
    changes = [json.loads(line.removeprefix(b"data:")) for line in every_kind if line.startswith(b"data:")]
    assert [change["kind"] for change in changes if change["name"].startswith("job")] == ["granted"]


def test_a_subscriber_that_selects_data_lines_does_not_see_checkpoints(every_kind: list[bytes]) -> None:
    selected = [json.loads(line.removeprefix(b"data: ")) for line in every_kind if line.startswith(b"data: ")]
    assert [data["kind"] for data in selected] == ["missed", "reset", "granted", "error"]


@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
@pytest.mark.deep
def test_a_script_can_resume_a_quiet_name_from_its_checkpoint(
    web: WebClient, service: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "KEEPALIVE_INTERVAL_S", 0.05)
    with launch_browser(tmp_path) as page, lessor.connect(service) as client:
        page.open(f"http://{web.address}/api/nodes")
        page.wait_until("location.pathname === '/api/nodes'")
        page.evaluate(SUBSCRIBE.format(query=""))
        page.wait_until("seen.length")
        client.acquire("another name").release()
        page.wait_until(f"seen.at(-1)[1] >= {client.revision()}")
        seen = page.evaluate("source.close(), seen")
        assert {kind for kind, _ in seen} == {"checkpoint"}
        client.acquire("quiet").release()
        page.evaluate(SUBSCRIBE.format(query=f"&since={seen[-1][1]}"))
        page.wait_until("seen.filter(([type]) => type === 'event').length === 2")


def test_the_state_and_the_events_after_the_first_checkpoint_leave_no_gap(web: WebClient, service: str) -> None:
    with lessor.connect(service, "following") as client, closing(HTTPConnection(web.address, timeout=60)) as reader:
        kept, ends_early, ends_late = (client.acquire(name) for name in ("kept", "ends early", "ends late"))
        reader.request("GET", "/api/events?namespace=following")
        messages = read_messages(reader.getresponse())
        assert next(messages)["event"] == "checkpoint"
        ends_early.release()
        early = client.acquire("early")
        held = {lease["token"] for lease in call_api(web, "GET", "/api/leases?namespace=following")["leases"]}
        ends_late.release()
        late = client.acquire("late")
        changes = (json.loads(message["data"]) for message in messages if message["event"] == "event")
        while late.token not in held:
            change = next(changes)
            if change["kind"] == "granted":
                held.add(change["token"])
            elif change["kind"] == "released":
                held.discard(change["token"])
        assert held == {kept.token, early.token, late.token}
