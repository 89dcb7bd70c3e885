"""Temporary directories: no signal leaves one behind, however early it comes."""

import os
import signal
import tempfile
from pathlib import Path
from typing import Any

import pytest

from lessor.cli import exit_codes
from lessor.cli.tempdir import temporary_directory


def test_a_temporary_directory_is_removed_unless_it_is_kept(tmp_path: Path) -> None:
    with temporary_directory("a-", tmp_path) as removed:
        (removed.path / "file").touch()
    with temporary_directory("b-", tmp_path) as kept:
        kept.keep = True
    assert list(tmp_path.iterdir()) == [kept.path]


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_during_creation_leaves_no_directory(
    signum: signal.Signals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make = tempfile.mkdtemp

    def interrupted(*arguments: Any, **options: Any) -> str:
        path = str(make(*arguments, **options))
        os.kill(os.getpid(), signum)
        return path

    monkeypatch.setattr(tempfile, "mkdtemp", interrupted)
    before = {other_signum: signal.getsignal(other_signum) for other_signum in (signal.SIGTERM, signal.SIGHUP)}
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for other_signum in before:
        signal.signal(other_signum, signal.SIG_DFL)
    try:
        with pytest.raises(KeyboardInterrupt) as caught, temporary_directory("a-", tmp_path):
            raise AssertionError("the block must not begin")
    finally:
        for other_signum, handler in before.items():
            signal.signal(other_signum, handler)
    assert exit_codes.from_interrupt(caught.value) == exit_codes.SIGNALLED + signum
    assert list(tmp_path.iterdir()) == []
