"""The file in which disposable clusters record their highest token."""

import pytest

from lessor.storage.token_mark import TokenMark


def test_a_higher_mark_from_another_process_is_kept(tmp_path):
    mark = TokenMark.load(str(tmp_path / "mark"))
    (tmp_path / "mark").write_text("9")
    mark.record(5)
    assert TokenMark.load(mark.path).tokens_above == 9


@pytest.mark.parametrize("content", [b"", b"-1", b"\xff" * 40, b"%d" % 2**53])
def test_a_damaged_mark_is_replaced(tmp_path, content):
    (tmp_path / "mark").write_bytes(content)
    mark = TokenMark.load(str(tmp_path / "mark"))
    mark.record(5)
    assert (mark.tokens_above, int((tmp_path / "mark").read_text())) == (0, 5)


def test_an_unwritable_mark_lasts_as_long_as_the_process(tmp_path, caplog):
    TokenMark.load(str(tmp_path)).record(5)
    assert TokenMark.load(str(tmp_path)).tokens_above == 5
    assert "XDG_STATE_HOME" in caplog.text
