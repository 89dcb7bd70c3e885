"""Reports the names that cannot be granted although no client may be using them.

Only what a restore has left is a warning. Lock delays, the markers of jobs and pins are part of normal operation.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from ....core.diagnostics.conditions import WARNING
from ....core.text import format_command, format_shell_name
from ...durations import format_duration
from ..blocks import Block
from ..formatting import pluralize
from .model import GOOD, Finding, ProbedCluster

EXAMPLES_MAX: Final = 3
"""How many names of each kind a finding lists, which keeps it to about one line."""


def check_names(cluster: ProbedCluster) -> list[Finding]:
    names = cluster.probe.names
    if names.error:
        remedy = "fix any other findings, or raise --request-timeout"
        return [Finding(WARNING, "names", f"cannot list the blocked names: {names.error}", remedy)]
    recommend = partial(format_command, endpoints=",".join(cluster.probe.user_endpoints))
    holds = [block for block in names.blocks if block.is_from_restore and not block.is_pause]
    delays = [block for block in names.blocks if not block.is_from_restore]
    findings = []
    for level, blocks, noun, state in (
        (WARNING, holds, "lease", "from before a restore, still blocking"),
        (GOOD, delays, "lock delay", "in effect"),
    ):
        if blocks:
            show = recommend("show", (), namespace=blocks[0].namespace)
            unblock = recommend("break --token N --unblock --reason TEXT", namespace=blocks[0].namespace)
            remedy = f"`{show}` lists those of a namespace; if a holder has stopped, `{unblock}` frees its names"
            findings.append(_summarize(level, [_format_block(block) for block in blocks], noun, state, remedy))
    if markers := names.markers:
        items = [
            f"{_format_name(view.namespace, view.path)} for up to {format_duration(view.expires_in)}"
            for view in markers
        ]
        rerun = recommend("break", markers[0].path, reason="rerun", namespace=markers[0].namespace)
        remedy = f"to allow a run now, break its marker, as in `{rerun}`"
        findings.append(_summarize(GOOD, items, "job", "that --min-hold may hold off", remedy))
    if pins := names.pins:
        items = [f"{_format_name(pin.namespace, pin.path)} by {', '.join(pin.entities)}" for pin in pins]
        unpin = recommend("unpin", pins[0].path, pins[0].entities[0], namespace=pins[0].namespace)
        remedy = f"to remove a pin, use a command such as `{unpin}`"
        findings.append(_summarize(GOOD, items, "name", "pinned, where leases do not expire", remedy))
    return findings


def _summarize(level: str, items: Sequence[str], noun: str, state: str, remedy: str) -> Finding:
    return Finding(level, "names", f"{pluralize(len(items), noun)} {state}: {abbreviate(items)}", remedy)


def _format_block(block: Block) -> str:
    name, lapse = _format_name(block.namespace, block.paths[0]), block.lapse
    return f"{name} for {format_duration(lapse.closed_for)} (token {lapse.token})"


def _format_name(namespace: str, path: tuple[str, ...]) -> str:
    return f"{format_shell_name(path)} in namespace {namespace!r}" if path else f"the whole namespace {namespace!r}"


def abbreviate(items: Sequence[str]) -> str:
    more = f" and {len(items) - EXAMPLES_MAX} more" if len(items) > EXAMPLES_MAX else ""
    return ", ".join(items[:EXAMPLES_MAX]) + more
