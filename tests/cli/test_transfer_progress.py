"""Commands that wait for a transfer say how far it has come."""

from dataclasses import replace

import pytest

from lessor.cli import polling
from lessor.cli.commands import member
from lessor.cli.commands.backup import command as backup
from lessor.client.ops.status import ClusterStatus, NodeStatus
from lessor.core.gateway import Gateway
from lessor.core.paxos.peer_policy import NodeSettings
from lessor.core.wire.requests import BackupChunk, ChangeKind, ChangeMember, Counter


def test_a_long_backup_shows_its_progress(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(polling, "PROGRESS_INTERVAL_S", 0)
    chunks = [BackupChunk(1, 7, offset, 400_000, bytes(200_000)) for offset in (0, 200_000)]
    assert list(backup._show_progress(chunks)) == chunks
    assert "the transfer is at 50% (0.2 of 0.4 MB)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("total", "expected"),
    [(0, ""), (10**6, "node 2 is catching up and has received 30% (0.3 of 1.0 MB) of a snapshot")],
)
def test_a_membership_change_shows_how_much_the_new_node_has_received(
    monkeypatch: pytest.MonkeyPatch, total: int, expected: str
) -> None:
    counters = (Counter("snapshot_received_bytes", 3 * total // 10), Counter("snapshot_total_bytes", total))
    status = replace(Gateway(NodeSettings(2, "test", "0", {2: "tcp://b:1"})).status(1), counters=counters)
    monkeypatch.setattr(member, "query_status", lambda endpoints, _: ClusterStatus((NodeStatus(*endpoints, status),)))
    assert member._describe_download(ChangeMember(1, ChangeKind.ADD, 2, "tcp://b:1", 22, 1)) == expected


def test_progress_does_not_go_back_when_the_new_node_responds_late(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "query_status", lambda endpoints, _: ClusterStatus((NodeStatus(*endpoints, None),)))
    assert member._describe_download(ChangeMember(1, ChangeKind.ADD, 2, "tcp://b:1", 22, 1), "66%") == "66%"
