"""Renders the `lessor top` screen: nodes, work, oldest holders, longest queues and recent losses."""

import datetime as dt
from collections.abc import Sequence
from typing import Final

lazy from rich.columns import Columns
lazy from rich.console import Group
lazy from rich.table import Table
lazy from rich.text import Text

from ....client.ops.status import ClusterStatus, describe_role
from ....client.ops.work import summarize
from ....client.sansio.work.reading import get_kind, needs_attention
from ....core.wire.commands import DEFAULT_NAMESPACE
from ...claims import add_notes, format_silence
from ...names import Path, format_path
from ...output import format_duration, pluralize, printable
from .poller import Loss, PollResult

WIDE_LAYOUT_COLUMNS: Final = 120
"""Terminals at least this wide show holders and queues side by side."""

ROWS_MIN: Final = 3
"""Each list gets at least this many rows, even if that overflows the screen."""

FIXED_LINES: Final = 7
"""Lines taken up by the summary, the table headers and the blank lines between tables."""

Row = Sequence[tuple[str, str] | str]
"""Each cell is either plain text or a (text, style) pair."""


def render_screen(result: PollResult, width: int, height: int | None = None) -> Group:
    """Render the whole screen. If `height` is None, the lists are not truncated."""
    limit = _row_limit(result, width, height)
    holders, queues = _render_holders(result, limit), _render_queues(result, limit)
    middle = [Columns([holders, queues], padding=(0, 4))] if width >= WIDE_LAYOUT_COLUMNS else [holders, "", queues]
    top = [_render_summary(result), _render_nodes(result.cluster), *_render_work(result, limit)]
    return Group(*top, "", *middle, "", _render_losses(result, limit))


def _row_limit(result: PollResult, width: int, height: int | None) -> int | None:
    if height is None:
        return None
    stacked_lists = 2 if width >= WIDE_LAYOUT_COLUMNS else 3
    lines = height - FIXED_LINES - len(result.cluster.nodes) - len(result.work.gaps)
    if count := len(result.work.work):  # it gets a list's share of the lines, after its header and a blank line
        lines -= 2 + min(count, max(ROWS_MIN, (lines - 2) // (stacked_lists + 1)))
    return max(ROWS_MIN, lines // stacked_lists)


def _render_summary(result: PollResult) -> Table:
    """Render the top line: service health, totals and the event rate."""
    parts: list[tuple[str, str] | str] = []
    if result.problem:
        parts.append((printable(result.problem), "bold red"))
    else:
        parts.append((f"leader: node {result.cluster.leader}", "bold green"))
    if result.overview is not None:
        parts += [f"{result.overview.held} held", f"{result.overview.waiting} waiting"]
        if result.overview.marks:
            parts.append(pluralize(result.overview.marks, "mark"))
        if count := sum(map(needs_attention, result.work.work)):
            parts.append((f"{count} {'needs' if count == 1 else 'need'} attention", "bold red"))
        if result.problem:
            parts.append(f"as of {format_duration(result.age_s)} ago")
    if result.rate is not None:
        parts.append(f"{result.rate:.0f} events/s")
    return _build_table("", [parts])


def _render_nodes(cluster: ClusterStatus) -> Table:
    rows: list[Row] = []
    for node in cluster.nodes:
        status = node.response
        if status is None:
            rows.append(["?", node.endpoint, (node.error, "red")])
            continue
        role_name = describe_role(status, cluster)
        role = (printable(role_name), "green" if role_name == "leader" else "")
        counts = (status.sessions, status.applied_upto)
        rows.append([str(status.node), node.endpoint, role, *map(str, counts), printable(status.version)])
    return _build_table("NODE ENDPOINT ROLE SESSIONS> APPLIED> VERSION", rows)


def _render_work(result: PollResult, limit: int | None) -> list[Table | str]:
    reading = result.work
    rows: list[Row] = [
        [
            _format_name(work.namespace, work.path),
            get_kind(work),
            (work.state.value, "bold red" if needs_attention(work) else ""),
            summarize(work),
        ]
        for work in reading.work[:limit]
    ]
    if more := len(reading.work) - len(rows):
        rows.append([(f"{more} more", "dim"), "", "", ("see `lessor ls --work --all`", "dim")])
    parts: list[Table | str] = ["", _build_table("WORK KIND STATE DETAILS", rows, wraps_last=True)] if rows else []
    gaps: list[Row] = [[(printable(f"the reading of the work is incomplete: {gap}"), "yellow")] for gap in reading.gaps]
    return [*parts, _build_table("", gaps)] if gaps else parts


def _if_known(result: PollResult, text: str) -> str:
    """Until a poll has succeeded, an empty list says nothing about the service."""
    return "unknown" if result.overview is None else text


def _render_holders(result: PollResult, limit: int | None) -> Table:
    leases = result.overview.oldest[:limit] if result.overview else ()
    rows = [
        [
            _format_name(lease.namespace, lease.path),
            printable(lease.holder),
            str(lease.token),
            format_duration(lease.held_for),
            f"in {format_duration(lease.expires_in)}",
        ]
        for lease in leases
    ]
    notes = [format_silence(lease.unresponsive_for) for lease in leases]
    header = add_notes("OLDEST_HOLDERS HOLDER TOKEN> HELD> EXPIRES>".split(), rows, notes)
    return _build_table(" ".join(header), rows, placeholder=_if_known(result, "no leases held"))


def _render_queues(result: PollResult, limit: int | None) -> Table:
    queues = result.overview.queues[:limit] if result.overview else ()
    rows = [
        [_format_name(queue.namespace, queue.path), str(queue.waiting), format_duration(queue.longest)]
        for queue in queues
    ]
    return _build_table("LONGEST_QUEUES WAITING> LONGEST>", rows, placeholder=_if_known(result, "no waiters"))


def _render_losses(result: PollResult, limit: int | None) -> Table:
    rows = [
        [_format_name(loss.namespace, loss.path), printable(loss.holder), _format_time(loss), _format_cause(loss)]
        for loss in result.losses[:limit]
    ]
    return _build_table("RECENT_LOSSES HOLDER TIME REASON", rows, placeholder=_if_known(result, "no recent losses"))


def _format_name(namespace: str, path: Path) -> str:
    """Format a path, prefixed with its namespace unless it is in the default namespace."""
    return format_path(path) if namespace == DEFAULT_NAMESPACE else f"{printable(namespace)}: {format_path(path)}"


def _format_time(loss: Loss) -> str:
    if not loss.wall_ms:
        return "?"
    return dt.datetime.fromtimestamp(loss.wall_ms / 1000, dt.UTC).astimezone().strftime("%H:%M:%S")


def _format_cause(loss: Loss) -> str:
    return printable(f"{loss.kind}: {loss.reason}" if loss.reason else loss.kind)


def _build_table(header: str, rows: Sequence[Row], placeholder: str = "", *, wraps_last: bool = False) -> Table:
    """Build a table. Cells are never interpreted as markup.

    Each word of `header` names a column. An underscore stands for a space, and a trailing `>` right-aligns the column.
    """
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=bool(header), header_style="bold")
    for name in header.split():
        justify = "right" if name.endswith(">") else "left"
        table.add_column(name.rstrip(">").replace("_", " "), justify=justify, no_wrap=True)  # type: ignore[arg-type]
    if wraps_last:  # it is then the first to shrink
        table.columns[-1].no_wrap = False
    for row in rows or ([[(placeholder, "dim")]] if placeholder else []):
        table.add_row(*[Text(cell) if isinstance(cell, str) else Text(*cell) for cell in row])
    return table
