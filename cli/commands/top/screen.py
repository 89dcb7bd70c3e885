"""What `lessor top` shows: nodes, the oldest holders, the longest queues and the latest losses."""

import datetime as dt
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from ....client.status import NodeStatus
from ....core.wire.commands import DEFAULT_NAMESPACE
from ....core.wire.events import Event
from ....core.wire.reasons import in_words
from ...names import Path, shown
from ...output import printable, short
from .poller import Look

if TYPE_CHECKING:
    from rich.console import Group
    from rich.table import Table

WIDE: Final = 120
"""From this width on, holders and queues stand side by side."""

ROWS_MIN: Final = 3
"""Every list has at least so many rows, though the last ones may not fit on the screen."""

AROUND_LISTS: Final = 7
"""Lines that are not rows of a list: the first one, the heading of the nodes, and a blank line and heading each."""

Row = Sequence[tuple[str, str] | str]
"""The cells of a row, some with a style."""


def screen(look: Look, width: int, height: int | None = None) -> "Group":
    """Return the whole screen; `height`: how many lines there are, None for as many as it takes."""
    from rich.columns import Columns
    from rich.console import Group

    rows = _rows_of_lists(look, width, height)
    holders, queues, losses = _holders(look, rows), _queues(look, rows), _losses(look, rows)
    middle = [Columns([holders, queues], padding=(0, 4))] if width >= WIDE else [holders, "", queues]
    return Group(_summary(look), _nodes(look.cluster.nodes), "", *middle, "", losses)


def _rows_of_lists(look: Look, width: int, height: int | None) -> int | None:
    """Return how many rows each list may have."""
    if height is None:
        return None
    lists = 2 if width >= WIDE else 3
    return max(ROWS_MIN, (height - AROUND_LISTS - len(look.cluster.nodes)) // lists)


def _summary(look: Look) -> "Table":
    """Return the first line: whether the service works, and how much there is."""
    parts: list[tuple[str, str] | str] = []
    if look.problem:
        parts.append((printable(look.problem), "bold red"))
    else:
        parts.append((f"node {look.cluster.leader} leads", "bold green"))
    if look.overview is not None:
        parts += [f"{look.overview.held} held", f"{look.overview.waiting} waiting"]
        if look.problem:
            parts.append(f"as of {short(look.age_s)} ago")
    if look.rate is not None:
        parts.append(f"{look.rate:.0f} events/s")
    return _table("", [parts])


def _nodes(nodes: Iterable[NodeStatus]) -> "Table":
    rows: list[Row] = []
    for node in nodes:
        answer = node.answer
        if answer is None:
            rows.append(["?", node.endpoint, (node.error, "red")])
            continue
        role = (printable(answer.role), "green" if answer.role == "leader" else "")
        counts = (answer.sessions, answer.applied_upto)
        rows.append([str(answer.node), node.endpoint, role, *map(str, counts), printable(answer.version)])
    return _table("NODE ENDPOINT ROLE SESSIONS> APPLIED> VERSION", rows)


def _holders(look: Look, limit: int | None) -> "Table":
    leases = look.overview.oldest[:limit] if look.overview else ()
    rows = [
        [
            _place(lease.namespace, lease.path),
            printable(lease.holder),
            str(lease.token),
            short(lease.held_for),
            f"in {short(lease.expires_in)}",
        ]
        for lease in leases
    ]
    return _table("OLDEST_HOLDERS HOLDER TOKEN> HELD> ENDS>", rows, nothing="nothing is held")


def _queues(look: Look, limit: int | None) -> "Table":
    queues = look.overview.queues[:limit] if look.overview else ()
    rows = [[_place(queue.namespace, queue.path), str(queue.waiting), short(queue.longest)] for queue in queues]
    return _table("LONGEST_QUEUES WAITING> LONGEST>", rows, nothing="nobody waits")


def _losses(look: Look, limit: int | None) -> "Table":
    rows = [
        [_place(event.namespace, event.path), printable(event.holder), _time(event), _why(event)]
        for event in look.losses[:limit]
    ]
    return _table("LATEST_LOSSES HOLDER TIME WHY", rows, nothing="none of late")


def _place(namespace: str, path: Path) -> str:
    """Return a name, with its namespace unless that is the default one."""
    return shown(path) if namespace == DEFAULT_NAMESPACE else f"{printable(namespace)}: {shown(path)}"


def _time(event: Event) -> str:
    if not event.wall_ms:
        return "?"
    return dt.datetime.fromtimestamp(event.wall_ms / 1000, dt.UTC).astimezone().strftime("%H:%M:%S")


def _why(event: Event) -> str:
    reason = in_words(event)
    return printable(f"{event.kind}: {reason}" if reason else event.kind)


def _table(header: str, rows: Sequence[Row], nothing: str = "") -> "Table":
    """Return rows under a header, whose words are columns; `>` aligns one to the right. Cells are never markup."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, padding=(0, 2, 0, 0), show_header=bool(header), header_style="bold")
    for name in header.split():
        right = "right" if name.endswith(">") else "left"
        table.add_column(name.rstrip(">").replace("_", " "), justify=right, no_wrap=True)  # type: ignore[arg-type]
    for row in rows or ([[(nothing, "dim")]] if nothing else []):
        table.add_row(*[Text(cell) if isinstance(cell, str) else Text(*cell) for cell in row])
    return table
