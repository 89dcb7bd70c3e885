"""Commands that wait for a transfer say how far it has come."""

import pytest

from lessor.cli import polling
from lessor.cli.commands.backup import command as backup
from lessor.core.wire.requests import BackupChunk


def test_a_long_backup_shows_its_progress(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(polling, "PROGRESS_INTERVAL_S", 0)
    chunks = [BackupChunk(1, 7, offset, 400_000, bytes(200_000)) for offset in (0, 200_000)]
    assert list(backup._show_progress(chunks)) == chunks
    assert "the transfer is at 50% (0.2 of 0.4 MB)" in capsys.readouterr().err
