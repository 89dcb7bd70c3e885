"""Output helpers: JSON, listings, durations, confirmation prompts and terminal colours."""

import argparse
import base64
import codecs
import json
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, TextIO

from ..client.ops.formatting import format_duration as format_duration  # noqa: PLC0414 - re-exported
from ..client.ops.formatting import pluralize as pluralize  # noqa: PLC0414
from ..client.ops.serialization import decode_text
from ..core.errors import BadRequest
from ..core.text import printable as printable  # noqa: PLC0414
from . import exit_codes
from .options import get_command_name
from .tables import format_table

COLOURS: Final = {"red": 31, "green": 32, "yellow": 33, "blue": 34, "magenta": 35, "cyan": 36, "bold": 1, "dim": 2}


def print_json(value: Any) -> None:
    print(json.dumps(value, indent=2, ensure_ascii=not _is_utf8(sys.stdout)))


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

    A leading NAMESPACE column is omitted unless `--all` is set. `totals` are further keys for the JSON.
    """
    if options.json:
        print_json({key: list(objects), **(totals or {})})
        return exit_codes.OK
    start = 1 if header[0] == "NAMESPACE" and not getattr(options, "all", True) else 0
    visible_rows = [row[start:] for row in rows]
    if visible_rows:
        print(format_table(header[start:], visible_rows, numeric_columns))
    else:
        print_error(get_command_name(options), empty_message)
    return exit_codes.OK


def supports_colour(stream: TextIO) -> bool:
    """Return whether to use colours on this stream (https://no-color.org)."""
    if sys.platform == "win32" and not {"WT_SESSION", "TERM_PROGRAM", "TERM"} & os.environ.keys():
        return False  # the classic console would print the escape codes
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def colourize(text: str, *colours: str) -> str:
    """Wrap text in ANSI escape codes."""
    codes = ";".join(str(COLOURS[colour]) for colour in colours)
    return f"\x1b[{codes}m{text}\x1b[0m"
