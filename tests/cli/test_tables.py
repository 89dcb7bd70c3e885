"""Tables align wide characters, fit a terminal, and are complete in a pipe."""

import io
import sys

import pytest

from lessor.cli.commands import status
from lessor.cli.tables import SHORTENED_NOTE, display_width, format_table

HEADER = ["NAME", "HOLDER", "TOKEN"]
LONG_ROWS = [["report-" * 20 + "may", "worker:1", 10**16], ["日本語" * 30, "worker:2", 7]]


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


def use_terminal(monkeypatch: pytest.MonkeyPatch, encoding: str = "utf-8") -> None:
    monkeypatch.setattr(sys, "stdout", Terminal(io.BytesIO(), encoding))
    monkeypatch.setenv("COLUMNS", "80")


def test_wide_and_combining_characters_are_aligned() -> None:
    rows = [["日本語", "a", 1], ["cafe\u0301", "b", 22], ["🔒", "c", 3]]
    assert format_table(HEADER, rows, ["TOKEN"]).splitlines() == [
        "NAME    HOLDER  TOKEN",
        "日本語  a           1",
        "cafe\u0301    b          22",
        "🔒      c           3",
    ]


def test_piped_output_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    _, *lines = format_table(HEADER, LONG_ROWS, ["TOKEN"]).splitlines()
    assert [line.split() for line in lines] == [list(map(str, row)) for row in LONG_ROWS]


@pytest.mark.parametrize(("encoding", "ellipsis"), [("utf-8", "…"), ("ascii", "...")])
def test_long_text_is_visibly_truncated(encoding: str, ellipsis: str, monkeypatch: pytest.MonkeyPatch) -> None:
    use_terminal(monkeypatch, encoding)
    *lines, _, note = format_table(HEADER, LONG_ROWS, ["TOKEN"], indent="  ").splitlines()
    assert note == f"  {SHORTENED_NOTE}"
    assert [display_width(line) for line in lines] == [80] * 3
    assert all(ellipsis in line for line in lines[1:])
    assert lines[1].startswith("  report-")
    assert lines[1].endswith(f"-may  worker:1  {10**16}")


def test_columns_that_do_not_fit_continue_below(monkeypatch: pytest.MonkeyPatch) -> None:
    use_terminal(monkeypatch)
    row = "1 tcp://127.0.0.1:7411 leader 1.1 1 12345 12345 1h01m 2 3 4 0.3.0".split()
    table = format_table(status.HEADER, [row], status.NUMERIC_COLUMNS)
    assert max(map(len, table.splitlines())) <= 80
    first, second = (dict(zip(*map(str.split, part.splitlines()), strict=True)) for part in table.split("\n\n"))
    assert first.keys() & second.keys() == {"NODE"}
    assert first | second == dict(zip(status.HEADER, row, strict=True))


def test_other_columns_are_truncated_before_names(monkeypatch: pytest.MonkeyPatch) -> None:
    use_terminal(monkeypatch)
    name, holder = "/jobs" * 10, "host." * 20
    rows = [[name, holder, 1], ["日本語" * 30, holder, 2]]
    table = format_table(HEADER, rows, ["TOKEN"])
    assert name in table
    assert max(map(display_width, table.splitlines())) == 80
    assert SHORTENED_NOTE not in format_table(HEADER, rows[:1], ["TOKEN"])
