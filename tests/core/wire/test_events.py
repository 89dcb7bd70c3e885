"""The sets of event kinds, and the lists of kinds in files that cannot import them."""

import re

import pytest

from lessor.cli.commands.watch import COLOURS
from lessor.core.wire import events

from ...support.project import ROOT

DASHBOARD = "web/dashboard/static"


def find(path: str, pattern: str) -> list[str]:
    matches = re.findall(pattern, (ROOT / path).read_text(encoding="utf-8"), re.MULTILINE)
    assert matches, f"nothing in {path} matches {pattern}"
    return matches


@pytest.mark.parametrize("name", [name for name in vars(events) if name.isupper()])
def test_a_set_contains_only_known_kinds(name: str) -> None:
    assert set(getattr(events, name)) <= set(events.KINDS)


def test_the_kinds_that_leave_a_tombstone_never_change() -> None:
    assert events.LOSS_KINDS == ("expired", "broken"), "they decide what a log entry does"


def test_every_ending_is_for_either_a_grant_or_a_wait() -> None:
    assert sorted(events.CLAIM_END_KINDS) == sorted([*events.GRANT_END_KINDS, *events.WAIT_END_KINDS])


def test_the_end_of_a_grant_changes_the_owners() -> None:
    assert set(events.GRANT_END_KINDS) < set(events.OWNERS_CHANGED)


def test_session_kinds_include_those_of_a_newer_node() -> None:
    known = set(filter(events.is_session_kind, events.KINDS))
    assert known == {"session_opened", "session_attached", "session_closed", "session_expired"}
    assert events.is_session_kind("session_moved")


def test_the_watch_command_colours_only_known_kinds() -> None:
    assert set(COLOURS) <= set(events.KINDS)


@pytest.mark.parametrize(
    ("path", "pattern", "others"),
    [
        ("timeline/details.js", r"const LOSS_VERBS = \{([^}]*)\}", {"holder_died"}),
        ("timeline/lane.js", r"const MARKER_SYMBOLS = \{([^}]*)\}", {"holder_died", "leader_changed"}),
    ],
    ids=["verbs", "symbols"],
)
def test_the_dashboard_describes_every_loss(path: str, pattern: str, others: set[str]) -> None:
    (table,) = find(f"{DASHBOARD}/{path}", pattern)
    assert set(re.findall(r"(\w+):", table)) == {*events.LOSS_KINDS, *others}


def test_the_dashboard_has_a_style_and_a_legend_for_every_loss() -> None:
    assert set(find(f"{DASHBOARD}/styles/timeline.css", r"^\.marker\.(\w+)")) >= set(events.LOSS_KINDS)
    assert set(find(f"{DASHBOARD}/timeline/timeline.js", r'class="marker (\w+)"')) >= set(events.LOSS_KINDS)


def test_the_dashboard_compares_only_with_known_kinds() -> None:
    assert set(find(f"{DASHBOARD}/lib/events.js", r'event\.kind === "(\w+)"')) <= set(events.KINDS)
    assert set(find(f"{DASHBOARD}/lib/format.js", r'outcome === "(\w+)"')) <= {*events.CLAIM_END_KINDS, "holder_died"}


def test_the_grafana_dashboard_plots_the_whole_life_of_a_lease() -> None:
    (kinds,) = find("examples/monitoring/dashboard.json", r'lessor_events_total\{[^}]*kind=~\\"([\w|]+)')
    assert set(kinds.split("|")) == {"granted", "renewed", *events.GRANT_END_KINDS}


def test_the_manual_has_one_row_for_each_kind() -> None:
    (section,) = find("docs/reference/feed.md", r"(?s)^## Kinds$(.*?)(?:^## |\Z)")
    first_column = "".join(re.findall(r"^\|([^|]*)\|", section, re.MULTILINE))
    assert sorted(re.findall(r"`(\w+)`", first_column)) == sorted(events.KINDS)
