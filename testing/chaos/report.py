"""Renders the result of a chaos run as a self-contained HTML page without scripts."""

import datetime as dt
import os
import platform
from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path
from typing import Final

from ...client.durations import format_duration
from .checkers.verdict import Verdict
from .history import filename_in_errors
from .outages import latencies_by_request, longest_outages, outages_by_fault, percentile
from .runner import RunResult
from .timeline import Timeline, assign_colours

VIOLATIONS_MAX: Final = 50
LABELS_WIDTH: Final = 130
STYLE: Final = """
:root { color-scheme: light dark; --line: light-dark(#ccc, #555); --bad: light-dark(#b00020, #ff8090); }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 75rem; margin: 2rem auto; padding: 0 1rem; }
h1 { font-size: 1.5rem; } h2 { font-size: 1.15rem; margin-top: 2rem; }
table { border-collapse: collapse; } td, th { padding: .2rem 1rem .2rem 0; border-bottom: 1px solid var(--line); }
th { text-align: left; } td.number, th.number { text-align: right; font-variant-numeric: tabular-nums; }
code { font-family: ui-monospace, monospace; overflow-wrap: anywhere; }
.bad { color: var(--bad); font-weight: 600; }
.timeline { display: flex; border: 1px solid var(--line); }
.scroll { overflow-x: auto; }
.timeline svg { display: block; font-size: 11px; }
.timeline text { fill: currentColor; }
.held { stroke-width: 14; fill: none; } .grants { stroke: #888; stroke-width: 2; fill: none; }
rect.fault { fill: #e6a0001f; stroke: #c77700; } path.violation { stroke: var(--bad); stroke-width: 2; }
.key span { display: inline-block; width: .9em; height: .9em; margin: 0 .3em 0 1em; vertical-align: -.1em; }
"""


def write_report(path: Path, result: RunResult, repeat_command: str) -> None:
    with filename_in_errors(path):
        path.write_text(render_report(result, repeat_command), encoding="utf-8")


def render_report(result: RunResult, repeat_command: str) -> str:
    violations = result.violation_count
    summary = f'<span class="bad">{violations} violations</span>' if violations else "no violations"
    load = ", ".join(f"{average:.1f}" for average in os.getloadavg())
    details = [
        ("to reproduce", f"<code>{escape(repeat_command)}</code>"),
        ("finished", dt.datetime.now(dt.UTC).strftime("%Y-%m-%d %H:%M UTC")),
        ("machine", escape(f"{os.cpu_count()} cores, {platform.system()} {platform.machine()}, load {load}")),
        ("Python", escape(platform.python_version())),
    ]
    # The page may contain names chosen by other users, so the CSP blocks all scripts and external resources.
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width">
<title>lessor chaos: {violations} violations</title>
<style>{STYLE}</style>
<h1>lessor chaos: {result.grant_count} leases granted, {summary}</h1>
<table>{"".join(f"<tr><th>{name}</th><td>{value}</td></tr>" for name, value in details)}</table>
<h2>Verdicts</h2>
{_render_table(("rule", "checked", "result"), [_verdict_row(verdict) for verdict in result.verdicts])}
{_render_violations(result)}
<h2>Timeline</h2>
{_render_timeline(result)}
<h2>Time without a grant</h2>
<p>The longest intervals in which no client was granted a lease.</p>
{_render_outages(result)}
<h2>Latency</h2>
{_render_latencies(result)}
</html>
"""


def _render_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Render a table in which all columns but the first are numeric. The cells must already be escaped."""
    attributes = ["", *[' class="number"'] * (len(header) - 1)]

    def render_row(tag: str, cells: Sequence[str]) -> str:
        pairs = zip(attributes, cells, strict=True)
        return f"<tr>{''.join(f'<{tag}{attribute}>{cell}</{tag}>' for attribute, cell in pairs)}</tr>"

    return f"<table>{render_row('th', header)}{''.join(render_row('td', row) for row in rows)}</table>"


def _verdict_row(verdict: Verdict) -> tuple[str, str, str]:
    status = "ok" if verdict.passed else f'<span class="bad">{len(verdict.violations)} violations</span>'
    return escape(verdict.rule), str(verdict.checked), status if verdict.checked else "nothing to check"


def _render_violations(result: RunResult) -> str:
    violations = [(verdict.rule, violation) for verdict in result.verdicts for violation in verdict.violations]
    if not violations:
        return ""
    items = []
    for rule, violation in violations[:VIOLATIONS_MAX]:
        timestamp = f"at {violation.at - result.started_at:.1f} s: " if violation.at else ""
        items.append(f"<li>{escape(timestamp + violation.message)} <small>({escape(rule)})</small></li>")
    overflow = f"<p>and {len(violations) - VIOLATIONS_MAX} more</p>" if len(violations) > VIOLATIONS_MAX else ""
    return f'<ul class="bad">{"".join(items)}</ul>{overflow}'


def _render_timeline(result: RunResult) -> str:
    timeline = Timeline(result)
    labels = "".join(f'<text x="4" y="{y + 4}">{escape(label)}</text>' for y, label in timeline.labels)
    sidebar = f'<svg width="{LABELS_WIDTH}" height="{timeline.height}" style="flex: none">{labels}</svg>'
    colours = assign_colours(result.history)
    legend = "".join(f'<span style="background:{colour}"></span>{escape(name)}' for name, colour in colours.items())
    return (
        f'<p>Lease holders over time, as observed by the clients. <span class="key">{legend}</span></p>'
        f'<div class="timeline">{sidebar}<div class="scroll">{timeline}</div></div>'
    )


def _render_outages(result: RunResult) -> str:
    """Render outages by type of fault, or the longest individual outages if no node faults were injected."""
    if by_fault := outages_by_fault(result.history):
        rows = [_statistics_row(outages.fault, outages.durations) for outages in by_fault]
        return _render_table(("fault", "count", "median", "99th percentile", "longest"), rows)
    longest = [(format_duration(duration), f"{start:.1f} s") for start, duration in longest_outages(result)]
    return _render_table(("duration", "start"), longest)


def _render_latencies(result: RunResult) -> str:
    rows = [_statistics_row(request, latencies) for request, latencies in latencies_by_request(result.history).items()]
    return _render_table(("request", "count", "median", "99th percentile", "longest"), rows)


def _statistics_row(label: str, durations: tuple[float, ...]) -> list[str]:
    percentiles = [format_duration(percentile(durations, fraction)) for fraction in (0.5, 0.99, 1.0)]
    return [escape(label), str(len(durations)), *percentiles]
