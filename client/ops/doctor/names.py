"""Reports the names that cannot be granted although no client may be using them.

Only what a restore has left is a warning. Lock delays, the markers of jobs and pins are part of normal operation.
"""

from collections.abc import Sequence
from typing import Final

from ....core.diagnostics.conditions import WARNING
from ..blocks import Block
from ..formatting import format_duration, join_path, pluralize
from .model import GOOD, Finding, ProbedCluster

EXAMPLES_MAX: Final = 3
"""How many names of each kind a finding lists, which keeps it to about one line."""


def check_names(cluster: ProbedCluster) -> list[Finding]:
    names = cluster.probe.names
    if names.error:
        remedy = "fix any other findings, or raise --request-timeout"
        return [Finding(WARNING, "names", f"cannot list the blocked names: {names.error}", remedy)]
    holds = [_format_block(block) for block in names.blocks if block.is_from_restore and not block.is_pause]
    delays = [_format_block(block) for block in names.blocks if not block.is_from_restore]
    markers = [
        f"{_format_name(view.namespace, view.path)} for up to {format_duration(view.expires_in)}"
        for view in names.markers
    ]
    pins = [f"{_format_name(pin.namespace, pin.path)} by {', '.join(pin.entities)}" for pin in names.pins]
    unblock = (
        "`lessor show --path /` lists those of a namespace; if a holder has stopped, "
        "`lessor break --token N --unblock --reason TEXT` frees its names"
    )
    kinds = (
        (WARNING, holds, "lease", "from before a restore, still blocking", unblock),
        (GOOD, delays, "lock delay", "in effect", unblock),
        (GOOD, markers, "job", "that --min-hold may hold off", "break NAME.started to allow a run now"),
        (GOOD, pins, "name", "pinned, where leases do not expire", "`lessor unpin` removes a pin"),
    )
    return [
        Finding(level, "names", f"{pluralize(len(items), noun)} {state}: {_abbreviate(items)}", remedy)
        for level, items, noun, state, remedy in kinds
        if items
    ]


def _format_block(block: Block) -> str:
    name, lapse = _format_name(block.namespace, block.paths[0]), block.lapse
    return f"{name} for {format_duration(lapse.closed_for)} (token {lapse.token})"


def _format_name(namespace: str, path: tuple[str, ...]) -> str:
    return f"{join_path(path)!r} in namespace {namespace!r}" if path else f"the whole namespace {namespace!r}"


def _abbreviate(items: Sequence[str]) -> str:
    more = f" and {len(items) - EXAMPLES_MAX} more" if len(items) > EXAMPLES_MAX else ""
    return ", ".join(items[:EXAMPLES_MAX]) + more
