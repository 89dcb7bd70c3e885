"""Output helpers: JSON, listings, durations, confirmation prompts and terminal colours."""

import argparse
import codecs
import json
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Any, Final, TextIO
lazy import base64

from ..client.durations import format_duration as format_duration  # noqa: PLC0414 - re-exported
from ..client.ops.formatting import pluralize as pluralize  # noqa: PLC0414
from ..core.errors import BadRequest
from ..core.text import printable as printable  # noqa: PLC0414
from . import exit_codes
from .options import get_command_name
from .tables import format_batches
lazy from ..client.ops.serialization import decode_text

COLOURS: Final = {"red": 31, "green": 32, "yellow": 33, "blue": 34, "magenta": 35, "cyan": 36, "bold": 1, "dim": 2}

BATCH_SIZE: Final = 5_000
"""How many rows of a listing are formatted at once. They take about 10 MB."""


def print_json(value: Any) -> None:
    print(_format_json(value))


def _format_json(value: Any) -> str:
    return json.dumps(value, indent=2, ensure_ascii=not _is_utf8(sys.stdout))


def print_json_line(value: Any) -> None:
    """Print a value as one line of JSON and flush, since a consumer may be waiting for it."""
    print(json.dumps(value, ensure_ascii=not _is_utf8(sys.stdout)), flush=True)


def _is_utf8(stream: TextIO) -> bool:
    return codecs.lookup(stream.encoding or "ascii").name == "utf-8"


def print_error(command: str, text: str) -> None:
    """Print `lessor COMMAND: text` to stderr. Write errors are ignored."""
    with suppress(OSError):
        print(f"lessor {command}: {text}", file=sys.stderr, flush=True)


def format_data(data: bytes) -> str:
    """Format a payload as text, or as base64 if it is not UTF-8."""
    text = decode_text(data)
    return f"{base64.b64encode(data).decode()} (base64)" if text is None else printable(text)


def is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm(command: str, prompt: str, *, yes: bool) -> bool:
    """Prompt for confirmation unless `--yes` was given. Raise BadRequest if there is no terminal."""
    if yes:
        return True
    if not is_interactive():
        raise BadRequest("cannot prompt for confirmation without a terminal; pass --yes to proceed")
    print(f"{prompt} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() in ("y", "yes"):
        return True
    print_error(command, "aborted; nothing was changed")
    return False


def print_list(
    options: argparse.Namespace,
    key: str,
    objects: Iterable[dict[str, Any]],
    header: Sequence[str],
    rows: Iterable[Sequence[Any]],
    *,
    numeric_columns: Iterable[str] = (),
    empty_message: str,
    totals: dict[str, int] | None = None,
) -> int:
    """Print `rows` as a table or, if `--json` is set, print `objects` under `key`. Return the exit code.

    A leading NAMESPACE column is omitted unless `--all` is set. `totals` are further keys for the JSON. Only one of
    the two iterables is read, a batch at a time.
    """
    if options.json:
        _print_json_list(key, objects, totals or {})
        return exit_codes.OK
    start = 1 if header[0] == "NAMESPACE" and not getattr(options, "all", True) else 0
    text = ""
    batches = batched((row[start:] for row in rows), BATCH_SIZE, strict=False)
    for text in format_batches(header[start:], batches, numeric_columns):
        print(text)
    if not text:
        print_error(get_command_name(options), empty_message)
    return exit_codes.OK


def _print_json_list(key: str, objects: Iterable[dict[str, Any]], totals: dict[str, int]) -> None:
    """Print what `print_json` would. If `objects` raises, the output is left unclosed, so that no parser accepts it."""
    head, _, tail = _format_json({key: [], **totals}).partition("]")
    has_begun = False
    for batch in batched(objects, BATCH_SIZE, strict=False):
        items = _format_json(batch).removeprefix("[").removesuffix("\n]").replace("\n", "\n  ")
        print("," if has_begun else head, items, sep="", end="")
        has_begun = True
    print("\n  " if has_begun else head, "]", tail, sep="")


def supports_colour(stream: TextIO) -> bool:
    """Return whether to use colours on this stream (https://no-color.org)."""
    if sys.platform == "win32" and not {"WT_SESSION", "TERM_PROGRAM", "TERM"} & os.environ.keys():
        return False  # the classic console would print the escape codes
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def colourize(text: str, *colours: str) -> str:
    """Wrap text in ANSI escape codes."""
    codes = ";".join(str(COLOURS[colour]) for colour in colours)
    return f"\x1b[{codes}m{text}\x1b[0m"
