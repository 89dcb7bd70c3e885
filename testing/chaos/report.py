"""The report of a chaos run: a single HTML page without scripts and other files."""

import datetime as dt
import os
import platform
from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path
from typing import Final

from ...cli.output import short
from .checkers.verdict import Verdict
from .history import naming
from .outages import latencies, longest_times, outages, percentile
from .runner import Outcome
from .timeline import Timeline, clients_of, colour

SHOWN: Final = 50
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
LABELS_WIDTH: Final = 130


def write_report(path: Path, outcome: Outcome, command: str) -> None:
    """Write the page; `command` repeats the run."""
    with naming(path):
        path.write_text(page(outcome, command), encoding="utf-8")


def page(outcome: Outcome, command: str) -> str:
    """Return the page."""
    violations = sum(len(verdict.violations) for verdict in outcome.verdicts)
    result = f'<span class="bad">{violations} violations</span>' if violations else "no violation"
    when = dt.datetime.now(dt.UTC).strftime("%Y-%m-%d %H:%M UTC")
    load = ", ".join(f"{each:.1f}" for each in os.getloadavg())
    facts = [
        ("repeat", f"<code>{escape(command)}</code>"),
        ("ended", when),
        ("machine", escape(f"{os.cpu_count()} cores, {platform.system()} {platform.machine()}, load {load}")),
        ("Python", escape(platform.python_version())),
    ]
    # Names on the page can come from other users, so the browser must not load or run anything.
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width">
<title>lessor chaos: {violations} violations</title>
<style>{STYLE}</style>
<h1>lessor chaos: {outcome.grants} leases granted, {result}</h1>
<table>{"".join(f"<tr><th>{name}</th><td>{value}</td></tr>" for name, value in facts)}</table>
<h2>Verdicts</h2>
{_table(("rule", "checked", "result"), [_verdict(verdict) for verdict in outcome.verdicts])}
{_violations(outcome)}
<h2>Timeline</h2>
{_timeline(outcome)}
<h2>Time without a grant</h2>
<p>The longest times in which no client was granted any lease.</p>
{_outages(outcome)}
<h2>Latency</h2>
{_table(("request", "count", "median", "99th percentile", "longest"), _latencies(outcome))}
</html>
"""


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose first column is text; the cells are HTML."""
    kinds = ["", *[' class="number"'] * (len(header) - 1)]
    head = "".join(f"<th{kind}>{name}</th>" for name, kind in zip(header, kinds, strict=True))
    body = ["".join(f"<td{kind}>{cell}</td>" for cell, kind in zip(row, kinds, strict=True)) for row in rows]
    return f"<table><tr>{head}</tr>{''.join(f'<tr>{row}</tr>' for row in body)}</table>"


def _verdict(verdict: Verdict) -> tuple[str, str, str]:
    result = "ok" if verdict.kept else f'<span class="bad">{len(verdict.violations)} violations</span>'
    return escape(verdict.rule), str(verdict.checked), result if verdict.checked else "nothing to check"


def _violations(outcome: Outcome) -> str:
    found = [(verdict.rule, violation) for verdict in outcome.verdicts for violation in verdict.violations]
    if not found:
        return ""
    items = []
    for rule, violation in found[:SHOWN]:
        at = f"at {violation.at - outcome.began:.1f} s: " if violation.at else ""
        items.append(f"<li>{escape(f'{at}{violation.what}')} <small>({escape(rule)})</small></li>")
    more = f"<p>and {len(found) - SHOWN} more</p>" if len(found) > SHOWN else ""
    return f'<ul class="bad">{"".join(items)}</ul>{more}'


def _timeline(outcome: Outcome) -> str:
    timeline = Timeline(outcome)
    labels = "".join(f'<text x="4" y="{y + 4}">{escape(label)}</text>' for y, label in timeline.labels)
    beside = f'<svg width="{LABELS_WIDTH}" height="{timeline.height}" style="flex: none">{labels}</svg>'
    clients = clients_of(outcome.history)
    key = "".join(f'<span style="background:{colour(clients, name)}"></span>{escape(name)}' for name in clients)
    return (
        f'<p>Who held what, as the clients saw it. <span class="key">{key}</span></p>'
        f'<div class="timeline">{beside}<div class="scroll">{timeline}</div></div>'
    )


def _outages(outcome: Outcome) -> str:
    """Return a table of the kinds of faults, or of single times if the run caused no fault in a node."""
    if by_fault := outages(outcome.history):
        rows = [(escape(each.fault), *_times(each.times)) for each in by_fault]
        return _table(("fault", "times", "median", "99th percentile", "longest"), rows)
    return _table(("time", "at"), [(short(seconds), f"{at:.1f} s") for at, seconds in longest_times(outcome)])


def _latencies(outcome: Outcome) -> list[Sequence[str]]:
    return [(escape(what), *_times(times)) for what, times in latencies(outcome.history).items()]


def _times(times: tuple[float, ...]) -> tuple[str, str, str, str]:
    p50, p99, most = (short(percentile(times, share)) for share in (0.5, 0.99, 1.0))
    return str(len(times)), p50, p99, most
