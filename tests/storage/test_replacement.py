"""A restore that is killed, or fails, at any point leaves one complete set of files or a node that refuses to start."""

import itertools
import os
import shutil
from contextlib import contextmanager
from unittest import mock

import pytest

from lessor.storage.directory import DATABASE_FILES, DataDirectory, Identity
from lessor.storage.failures import UnfinishedRestore
from lessor.storage.replacement import Replacement

NEW = dict.fromkeys(DATABASE_FILES, "new")
OLD = {
    "crashed": dict.fromkeys([*DATABASE_FILES, "journal.db-wal", "refused"], "old"),
    "damaged": {"journal.db": "old"},
    "empty": {},
}


@pytest.fixture(params=OLD)
def old(request, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)  # a kill loses no writes
    (tmp_path / "data").mkdir()
    for name, text in OLD[request.param].items():
        (tmp_path / "data" / name).write_text(text, encoding="utf-8")
    return OLD[request.param]


def read(path):
    files = [file for file in path.iterdir() if file.is_file() and file.name != "lock"]
    return {file.name: file.read_text(encoding="utf-8") for file in files}


def restore(path):
    with (replacement := Replacement(path)).prepare():
        for name, text in NEW.items():
            (replacement.staging / name).write_text(text, encoding="utf-8")
        replacement.commit()


@contextmanager
def before_each_change(action):
    def wrap(function):
        return lambda *args, **kwargs: (action(), function(*args, **kwargs))[1]

    with mock.patch.multiple(os, **{name: wrap(getattr(os, name)) for name in ("rename", "unlink", "rmdir")}):
        yield


def test_any_series_of_kills_is_safe_and_the_next_run_finishes(old, tmp_path):
    paths, seen, refused = [tmp_path / "data"], set(), 0

    def save_as_if_killed():
        files = frozenset(str(file.relative_to(path)) for file in path.rglob("*"))
        if files not in seen and not was_complete:
            seen.add(files)
            paths.append(shutil.copytree(path, tmp_path / str(len(seen))))

    for path in paths:  # it grows meanwhile
        was_complete = read(path) == NEW
        if (path / "node.db").exists():
            assert read(path) in (old, NEW)
        elif seen:
            refused += 1
            with pytest.raises(UnfinishedRestore, match="run the same `lessor restore` command again"):
                DataDirectory(path, Identity("lessor", 1, (1,)))
        with before_each_change(save_as_if_killed):
            restore(path)
        assert read(path) == NEW
        assert [read(kept) for kept in sorted(path.glob("before-restore-*"))] == [old] * bool(old) + [
            NEW
        ] * was_complete
        assert not list(path.glob(".restore-*"))
    assert refused > len(NEW)


def test_a_refused_second_run_does_not_let_a_node_start_empty(tmp_path):
    (replacement := Replacement(tmp_path)).staging.mkdir()
    with replacement.prepare():
        pass
    with pytest.raises(UnfinishedRestore):
        DataDirectory(tmp_path, Identity("lessor", 1, (1,)))


def test_ctrl_c_at_any_point_leaves_one_complete_set(old, tmp_path):
    for step in itertools.count():
        path = shutil.copytree(tmp_path / "data", tmp_path / str(step))
        effects = itertools.chain([None] * step, [KeyboardInterrupt], itertools.repeat(None))
        try:
            with before_each_change(mock.Mock(side_effect=effects)):
                restore(path)
            break
        except KeyboardInterrupt:
            assert read(path) in (old, NEW)
    assert step > len(NEW)
