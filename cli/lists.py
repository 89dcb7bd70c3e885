"""Shared output for the listing commands: JSON, a table, or a message if the list is empty."""

import argparse
from collections.abc import Iterable, Sequence
from typing import Any

from . import exit_codes
from .options import get_command_name
from .output import format_table, print_error, print_json


def print_list(
    options: argparse.Namespace,
    key: str,
    objects: Iterable[dict[str, Any]],
    header: Sequence[str],
    rows: Iterable[Sequence[Any]],
    *,
    numeric_columns: Iterable[str] = (),
    empty_message: str,
) -> int:
    """Print a list and return the exit code.

    Args:
        options: `--json` selects JSON output. A leading NAMESPACE column is omitted unless `--all` is set.
        key: the key under which the list appears in JSON.
        objects: the items, for JSON output.
        header: the column names.
        rows: the items, for table output.
        numeric_columns: the columns to right-align.
        empty_message: what to print instead of an empty table.
    """
    if options.json:
        print_json({key: list(objects)})
        return exit_codes.OK
    start = 1 if header[0] == "NAMESPACE" and not getattr(options, "all", True) else 0
    visible_rows = [row[start:] for row in rows]
    if visible_rows:
        print(format_table(header[start:], visible_rows, numeric_columns))
    else:
        print_error(get_command_name(options), empty_message)
    return exit_codes.OK
