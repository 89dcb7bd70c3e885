"""Formats tables. On a terminal they are made to fit its width; in a pipe or a file, every row is one complete line."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from operator import sub
from typing import Any, Final, NamedTuple
lazy import unicodedata

from .process import read_terminal_width

GAP: Final = "  "
ELLIPSIS: Final = "…"
NAME_HEADING: Final = "NAME"
"""Users copy this column into other commands, so it is the last to be truncated."""
SENTENCE_HEADINGS: Final = ("DETAILS", "FAILING")
"""A last column of sentences makes no sense with its middle cut out, so the terminal wraps such a table instead."""
SHORTENED_NOTE: Final = "Long names are shortened. Use --json or a pipe to get them in full."
TRUNCATED_WIDTH_MIN: Final = 10
"""Text that is any shorter than this is no longer recognizable."""


class _Column(NamedTuple):
    cells: tuple[str, ...]
    """The heading, followed by one cell per row."""
    width: int
    right_aligned: bool

    @property
    def is_name(self) -> bool:
        return self.cells[0] == NAME_HEADING

    @property
    def min_width(self) -> int:
        """How far the column can shrink. Headings and numbers are never truncated."""
        if self.right_aligned:
            return self.width
        return min(self.width, max(TRUNCATED_WIDTH_MIN, display_width(self.cells[0])))


def format_table(
    header: Sequence[str], rows: Iterable[Sequence[Any]], align_right: Iterable[str] = (), *, indent: str = ""
) -> str:
    """Format rows as aligned columns under a header. Columns named in `align_right` are right-aligned.

    If stdout is a terminal that is too narrow, long text is truncated. If that is not enough, the remaining columns
    continue in another table below, which repeats the first column. A note at the end says if names were truncated.
    """
    columns = _build_columns(header, rows, set(align_right))
    if not sys.stdout.isatty() or header[-1] in SENTENCE_HEADINGS:
        return _render(columns, indent)
    width = read_terminal_width() - len(indent)
    parts = [_shrink(part, width) for part in _split(columns, width)]
    blocks = [_render(part, indent) for part in parts]
    if any(column.is_name and column not in columns for part in parts for column in part):
        blocks.append(indent + SHORTENED_NOTE)
    return "\n\n".join(blocks)


def format_batches(
    header: Sequence[str], batches: Iterable[Sequence[Sequence[Any]]], align_right: Iterable[str] = ()
) -> Iterator[str]:
    """Format a table that is too long to keep in memory.

    On a terminal, each batch is a table of its own. Elsewhere there is one header, and a column widens when it has to.
    """
    numeric, widths = set(align_right), [0] * len(header)
    for number, rows in enumerate(batches):
        if sys.stdout.isatty():
            yield ("\n" if number else "") + format_table(header, rows, numeric)
        else:
            columns = _build_columns(header, rows, numeric)
            widths = [max(column.width, width) for column, width in zip(columns, widths, strict=True)]
            text = _render([column._replace(width=width) for column, width in zip(columns, widths, strict=True)], "")
            yield text.partition("\n")[2] if number else text


def _build_columns(header: Sequence[str], rows: Iterable[Sequence[Any]], numeric: set[str]) -> list[_Column]:
    columns = [tuple(map(str, cells)) for cells in zip(header, *rows, strict=True)]
    return [_Column(cells, max(_list_widths(cells)), cells[0] in numeric) for cells in columns]


def _list_widths(cells: tuple[str, ...]) -> Iterator[int]:
    return map(len if "".join(cells).isascii() else display_width, cells)


def display_width(text: str) -> int:
    r"""Return the number of terminal cells that printable text occupies.

    >>> display_width("lock"), display_width("\u9501"), display_width("e\u0301")
    (4, 2, 1)
    """
    return len(text) if text.isascii() else sum(map(_char_width, text))


def _char_width(char: str) -> int:
    # Combining marks, and the vowels and final consonants of decomposed Hangul, join the preceding character.
    if unicodedata.category(char) in ("Mn", "Me") or "\u1160" <= char <= "\u11ff":
        return 0
    return 2 if unicodedata.east_asian_width(char) in ("W", "F") else 1


def _total_width(widths: Sequence[int]) -> int:
    return sum(widths) + len(GAP) * (len(widths) - 1)


def _split(columns: list[_Column], width: int) -> Iterator[list[_Column]]:
    """Split a table that truncation alone cannot fit into `width`. Every part starts with the first column."""
    if _total_width([column.min_width for column in columns]) <= width:
        yield columns
        return
    part = columns[:2]
    for column in columns[2:]:
        if _total_width([other.width for other in (*part, column)]) > width:
            yield part
            part = columns[:1]
        part.append(column)
    yield part


def _shrink(columns: list[_Column], width: int) -> list[_Column]:
    """Narrow the widest columns until the table fits, or until none can shrink any further."""
    widths, min_widths = [column.width for column in columns], [column.min_width for column in columns]
    spare = width - _total_width(min_widths)
    for index, column in enumerate(columns):
        if column.is_name:  # keep every name whole that fits once the other columns are as narrow as possible
            fitting = [size for size in map(display_width, column.cells) if size <= column.min_width + spare]
            min_widths[index] = max([column.min_width, *fitting])
    for _ in range(_total_width(widths) - width):
        shrinkable = [index for index, minimum in enumerate(min_widths) if widths[index] > minimum]
        if not shrinkable:
            break
        widths[max(shrinkable, key=widths.__getitem__)] -= 1
    return [
        column._replace(cells=tuple(_truncate(cell, new_width) for cell in column.cells), width=new_width)
        for column, new_width in zip(columns, widths, strict=True)
    ]


def _truncate(text: str, width: int) -> str:
    """Replace the middle of long text with an ellipsis. Both ends are kept, since similar names often differ last."""
    if display_width(text) <= width:
        return text
    ellipsis = ELLIPSIS if ELLIPSIS.encode(sys.stdout.encoding or "ascii", "ignore") else "..."
    available = width - len(ellipsis)
    head = text[: _count_fitting(text, (available + 1) // 2)]
    tail_length = _count_fitting(reversed(text), available - display_width(head))
    return f"{head}{ellipsis}{text[len(text) - tail_length :]}"


def _count_fitting(chars: Iterable[str], width: int) -> int:
    """Return how many of the leading characters fit into `width`."""
    return sum(total <= width for total in accumulate(map(_char_width, chars)))


def _render(columns: Sequence[_Column], indent: str) -> str:
    return "\n".join([(indent + GAP.join(cells)).rstrip() for cells in zip(*map(_pad, columns), strict=True)])


def _pad(column: _Column) -> Iterator[str]:
    """A long listing has a million cells, so no Python code runs for each of them."""
    extra_lengths = map(sub, map(len, column.cells), _list_widths(column.cells), strict=True)
    lengths = map(column.width.__add__, extra_lengths)
    return map(str.rjust if column.right_aligned else str.ljust, column.cells, lengths, strict=True)
