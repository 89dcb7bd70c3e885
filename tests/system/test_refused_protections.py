"""If the system refuses a call that a protection relies on, lessor carries on and says what is at risk."""

import ctypes
import errno
import os
from types import SimpleNamespace

import pytest

import lessor
from lessor.actors.node import Node
from lessor.cli.app import main
from lessor.platforms import fsync, prctl
from lessor.platforms.clock import select_clocks

from ..support.waiting import until


def refuse(*_):
    raise OSError(errno.EINVAL, "Invalid argument")


@pytest.mark.parametrize("result", [0, -1])
@pytest.mark.parametrize("call", [prctl.set_parent_death_signal, prctl.adopt_orphans])
def test_prctl_warns_only_if_it_fails(monkeypatch, capfd, call, result):
    monkeypatch.setattr(prctl, "_libc", SimpleNamespace(prctl=lambda *_: result))
    ctypes.set_errno(errno.EPERM)
    call()
    assert ("failed with EPERM" in capfd.readouterr().err) == bool(result)


@pytest.mark.parametrize("name", ["CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW"])
def test_a_refused_clock_is_logged(caplog, name):
    select_clocks(SimpleNamespace(monotonic_ns=lambda: 1, clock_gettime_ns=refuse, **{name: 1}))
    assert caplog.text.count("cannot read") == 1
    assert name in caplog.text


def test_a_missing_full_sync_is_logged_once(monkeypatch, caplog, tmp_path):
    monkeypatch.setattr(fsync, "fcntl", SimpleNamespace(F_FULLFSYNC=51, fcntl=refuse))
    fsync._warn_no_full_sync.cache_clear()
    fsync.sync_directory(tmp_path)
    fsync.sync_directory(tmp_path)
    assert caplog.text.count("lacks F_FULLFSYNC") == 1


def test_a_disk_that_cannot_be_measured_is_logged(monkeypatch, caplog):
    monkeypatch.setattr(os, "statvfs", refuse)
    with lessor.embedded() as node:
        until(lambda: "disk_probes_failed" in caplog.text, "the node has warned")
        node.wait_ready(60)


def test_a_refusal_that_cannot_be_saved_is_logged(caplog, tmp_path):
    node = SimpleNamespace(_refusal_file=tmp_path / "missing" / "refused")
    Node._persist_refusal(node, lessor.ForeignDatabase("refused"))
    assert "do not restart this node" in caplog.text


@pytest.mark.slow
def test_a_backup_says_that_its_directory_was_not_synced(monkeypatch, capsys, tmp_path):
    with lessor.embedded() as node:
        node.wait_ready(60)
        monkeypatch.setattr("lessor.cli.commands.backup.archive.sync_directory", refuse)
        assert main(["backup", str(tmp_path / "backup"), "--endpoints", node.endpoints]) == 0
    assert "may lose the backup" in capsys.readouterr().err
