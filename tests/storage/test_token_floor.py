"""Where disposable clusters record their highest token."""

import sys
from itertools import count

import pytest

from lessor.storage import token_floor
from lessor.storage.token_floor import TokenFloor


def load_in_a_new_process(path):
    token_floor._highest.pop(str(path), None)
    return TokenFloor.load(str(path))


def record_with_pause(floor, token, line, meanwhile):
    """Record a token, and call `meanwhile` before the given line runs. Return whether there were that many lines."""
    lines = count()

    def trace(frame, event, _):
        if frame.f_globals is vars(token_floor) and event == "line" and next(lines) == line:
            meanwhile()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        floor.record(token)
    finally:
        sys.settrace(previous)
    return next(lines) > line


@pytest.mark.parametrize("initial", [0, 1])
@pytest.mark.parametrize("other", [3, 5, 9])
def test_a_paused_node_neither_blocks_another_nor_lowers_its_floor(tmp_path, initial, other):
    for line in count():
        floor = TokenFloor.load(str(tmp_path / str(line)))
        floor.record(initial)
        if not record_with_pause(floor, 5, line, lambda floor=floor: load_in_a_new_process(floor.path).record(other)):
            break
        assert load_in_a_new_process(floor.path).tokens_above == max(5, other)
    assert line > 5


def test_a_floor_takes_one_file(tmp_path):
    floor = TokenFloor.load(str(tmp_path))
    for token in range(12):
        floor.record(token)
    assert [file.name for file in tmp_path.iterdir()] == ["11"]


@pytest.mark.parametrize("name", [".DS_Store", "-1", "03", "²", str(2**53)])
def test_other_files_are_ignored(tmp_path, name):
    (tmp_path / name).touch()
    floor = TokenFloor.load(str(tmp_path))
    floor.record(5)
    assert (floor.tokens_above, load_in_a_new_process(tmp_path).tokens_above) == (0, 5)


def test_an_unwritable_floor_lasts_as_long_as_the_process(tmp_path, caplog):
    (tmp_path / "file").touch()
    path = str(tmp_path / "file" / "floor")
    TokenFloor.load(path).record(5)
    assert TokenFloor.load(path).tokens_above == 5
    assert "XDG_STATE_HOME" in caplog.text
