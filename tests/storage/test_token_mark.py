"""Where disposable clusters record their highest token."""

import sys
from itertools import count

import pytest

from lessor.storage import token_mark
from lessor.storage.token_mark import TokenMark


def load_in_a_new_process(path):
    token_mark._highest.pop(str(path), None)
    return TokenMark.load(str(path))


def record_with_pause(mark, token, line, meanwhile):
    """Record a token, and call `meanwhile` before the given line runs. Return whether there were that many lines."""
    lines = count()

    def trace(frame, event, _):
        if frame.f_globals is vars(token_mark) and event == "line" and next(lines) == line:
            meanwhile()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        mark.record(token)
    finally:
        sys.settrace(previous)
    return next(lines) > line


@pytest.mark.parametrize("initial", [0, 1])
@pytest.mark.parametrize("other", [3, 5, 9])
def test_a_paused_node_neither_blocks_another_nor_lowers_its_mark(tmp_path, initial, other):
    for line in count():
        mark = TokenMark.load(str(tmp_path / str(line)))
        mark.record(initial)
        if not record_with_pause(mark, 5, line, lambda mark=mark: load_in_a_new_process(mark.path).record(other)):
            break
        assert load_in_a_new_process(mark.path).tokens_above == max(5, other)
    assert line > 5


def test_a_mark_takes_one_file(tmp_path):
    mark = TokenMark.load(str(tmp_path))
    for token in range(12):
        mark.record(token)
    assert [file.name for file in tmp_path.iterdir()] == ["11"]


@pytest.mark.parametrize("name", [".DS_Store", "-1", "03", "²", str(2**53)])
def test_other_files_are_ignored(tmp_path, name):
    (tmp_path / name).touch()
    mark = TokenMark.load(str(tmp_path))
    mark.record(5)
    assert (mark.tokens_above, load_in_a_new_process(tmp_path).tokens_above) == (0, 5)


def test_an_unwritable_mark_lasts_as_long_as_the_process(tmp_path, caplog):
    (tmp_path / "file").touch()
    path = str(tmp_path / "file" / "mark")
    TokenMark.load(path).record(5)
    assert TokenMark.load(path).tokens_above == 5
    assert "XDG_STATE_HOME" in caplog.text
