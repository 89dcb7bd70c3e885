"""Filters out progress messages, which clients and commands print whenever the machine stalls for a second."""

import logging
import re

_WAITS = re.compile(
    r"""^(?:
    (?:[-\d]+T[:.\d]+Z\ warning\ +)?waiting\ for\ the\ lock\ service\ at\ .+\ for\ [1-9]\d*\ s:\ .+;\ still\ trying
    | lessor\ (?:lock|hold):\ waiting\ for\ '.+':\ .+
    | lessor\ (?:lock|hold):\ acquired\ '.+'\ after\ .+\ with\ token\ \d+
    | lessor\ (?:init|backup|break|member\ [\w-]+):\ waiting:\ .+
    )\n""",
    re.MULTILINE | re.VERBOSE,
)
_OUTAGES = re.compile(
    r"^(?:lessor watch: no (?:response from|leader is known)\b.*\n)+(?:lessor watch: watching\n)?", re.MULTILINE
)


def without_progress(stderr: str) -> str:
    """Return `stderr` without the lines that report a wait or an outage."""
    return _OUTAGES.sub("", _WAITS.sub("", stderr))


def messages_without_progress(caplog, level=logging.NOTSET) -> list[str]:
    """Return the messages that were logged at `level` or above, except those that report a wait."""
    return [text for _, found, text in caplog.record_tuples if found >= level and not _WAITS.fullmatch(f"{text}\n")]
