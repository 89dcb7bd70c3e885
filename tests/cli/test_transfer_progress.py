"""Commands that wait for a transfer say how far it has come."""

from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace

import pytest

from lessor.cli import polling
from lessor.cli.commands import member
from lessor.cli.commands.backup import command as backup
from lessor.client.ops.status import ClusterStatus, NodeStatus
from lessor.core.errors import LessorError
from lessor.core.gateway import Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.wire.requests import BackupChunk, Counter, MemberStatus, StatusResponse


def test_a_long_backup_shows_its_progress(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(polling, "PROGRESS_INTERVAL_S", 0)
    chunks = [BackupChunk(1, 7, offset, 400_000, bytes(200_000)) for offset in (0, 200_000)]
    assert list(backup._show_progress(chunks)) == chunks
    assert "the transfer is at 50% (0.2 of 0.4 MB)" in capsys.readouterr().err


Readings = Callable[[int], dict[str, int] | None]
"""For each second, the counters and the new node's slot, or None if that node does not respond."""


def add_member(monkeypatch: pytest.MonkeyPatch, readings: Readings) -> None:
    """Run `lessor member add` in virtual time. The leader applies ten slots a second, and admits the node at 200 s."""
    empty, sleeps = Gateway(NodeSettings(2, "test", "0", {2: "tcp://b:1"})).status(1), []

    def new_node() -> StatusResponse | None:
        if (values := readings(len(sleeps))) is None:
            return None
        counters = tuple(Counter(*item) for item in values.items())
        return replace(empty, joined_as=22, applied_upto=values.get("slot", 0), counters=counters)

    def leader() -> StatusResponse:
        members = (MemberStatus(2, "tcp://b:1", True, (), 22, 22),) if len(sleeps) >= 200 else ()
        status = replace(new_node() or empty, node=1, leader=1, epoch=1 + len(members), members=members)
        return replace(status, applied_upto=5_000 + 10 * len(sleeps), progress="node 2 is catching up")

    for module in (member, polling):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: len(sleeps), sleep=sleeps.append))
    monkeypatch.setattr(member, "poll_members", lambda _: ClusterStatus((NodeStatus("a", leader()),)))
    monkeypatch.setattr(member, "query_status", lambda *_: ClusterStatus((NodeStatus("b", new_node()),)))
    monkeypatch.setattr(member, "change_member", lambda *_, **__: NodeStatus("a", leader()))
    member.run(Namespace(kind="add", node=2, endpoint="tcp://b:1", endpoints=["a"], request_timeout=30, json=False))


@pytest.mark.parametrize(
    ("readings", "text"),
    [
        (lambda now: {"snapshot_encoded_slices": now}, "waiting for node 1 to encode"),
        (lambda now: {"snapshot_received_bytes": now, "snapshot_total_bytes": 10**6}, "(0.0 of 1.0 MB)"),
        (lambda now: {"snapshot_installed_slices": now, "snapshot_installed_percent": 7}, "installing a snapshot: 7%"),
        (lambda now: {"snapshot_installed_slices": now % 110}, "installing"),
        (lambda now: {"slot": 20 * now}, "catching up"),
    ],
    ids=["encoding", "fetching", "installing", "starting over once", "replaying"],
)
def test_a_membership_change_times_out_only_when_progress_stops(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], readings: Readings, text: str
) -> None:
    add_member(monkeypatch, readings)
    assert text in capsys.readouterr().err
    with pytest.raises(LessorError, match="timed out"):
        add_member(monkeypatch, lambda now: readings(min(now, 160)))


@pytest.mark.parametrize(
    ("readings", "text"),
    [
        (lambda now: {"snapshot_installed_slices": now % 20}, "timed out"),
        (lambda now: {"slot": 5 * now}, "timed out"),
        (lambda now: {"snapshot_received_bytes": 66, "snapshot_total_bytes": 100} if now < 5 else None, "66%"),
    ],
    ids=["starting over forever", "falling behind", "silent"],
)
def test_a_node_that_gets_nowhere_times_out(monkeypatch: pytest.MonkeyPatch, readings: Readings, text: str) -> None:
    with pytest.raises(LessorError, match=text):
        add_member(monkeypatch, readings)


def test_an_interrupted_change_may_still_happen(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupt(now: int) -> dict[str, int]:
        if now:
            raise KeyboardInterrupt
        return {}

    with pytest.raises(KeyboardInterrupt):
        add_member(monkeypatch, interrupt)
    assert "interrupted. The change may still take effect" in capsys.readouterr().err
