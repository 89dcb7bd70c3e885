"""Filters out the progress messages that `patience.py` does not hide: those of `lessor watch` and of old releases."""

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
