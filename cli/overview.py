"""The text of `lessor --help`: the commands, grouped by who uses them."""

from collections.abc import Mapping
from typing import Final

GROUPS: Final = {
    "in scripts and cron jobs": ("lock", "hold"),
    "for developers": ("demo", "ls", "show", "watch", "semaphore", "register", "completion", "manual"),
    "on call": ("status", "doctor", "top", "web", "ping", "sessions", "break", "pin"),
    "for operators": ("serve", "init", "keys", "member", "leader", "namespace", "backup", "restore", "config"),
    "for testing lessor": ("bench", "chaos", "sim"),
}

SHARED_ROWS: Final = {
    "semaphore": ("semaphore, semaphores", "manage a semaphore, or list them all"),
    "namespace": ("namespace, namespaces", "manage a namespace, or list them all"),
    "pin": ("pin, unpin, pins", "keep leases on a name from expiring, undo that, or list the pins"),
}
"""Related commands that share a row, with its label and text."""

HEADER: Final = """\
usage: lessor COMMAND ...

{summary}
Start with `lessor demo`, or `lessor serve --dev` and `lessor lock NAME -- COMMAND`.
"""

FOOTER: Final = """\
  -h, --help              show this help; `lessor COMMAND --help` has options, examples and exit codes
  --version               show the version
"""


def format_overview(summary: str, help_texts: Mapping[str, str]) -> str:
    """Return the overview, given the one-line help of each command."""
    sections = [HEADER.format(summary=summary)]
    for title, commands in GROUPS.items():
        rows = [SHARED_ROWS.get(command, (command, help_texts[command])) for command in commands]
        sections.append("".join([f"{title}:\n", *(f"  {label:24}{text}\n" for label, text in rows)]))
    return "\n".join([*sections, f"options:\n{FOOTER}"])
