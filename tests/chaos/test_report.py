"""Tests for the output of a chaos run: outage statistics, and a self-contained HTML report without scripts."""

import re

import pytest

from lessor.cli.commands.chaos import format_result, result_to_json
from lessor.testing.chaos import progress
from lessor.testing.chaos.checkers.suite import check_history
from lessor.testing.chaos.config import PAUSE_CLIENT
from lessor.testing.chaos.history import OK, Acquire, ClaimedResource, Fault, HeldInterval, Record, Release
from lessor.testing.chaos.outages import OVERLAPPING, latencies_by_request, longest_outages, outages_by_fault
from lessor.testing.chaos.report import render_report
from lessor.testing.chaos.runner import RunResult
from lessor.testing.chaos.timeline import Timeline


def granted(at: float, token: int, client: str = "a") -> Acquire:
    return Acquire(client, (ClaimedResource(("run", "door")),), 5.0, at - 0.01, at, OK, token)


GRANTS_WITH_GAP = [granted(index / 10, index + 1) for index in range(100) if not 20 < index < 35]


@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        ([Fault("kill", "1", 2.0, 3.0)], {"kill": 1.5}),
        ([Fault("kill", "1", 5.0, 6.0), Fault("pause", "1", 7.0, 8.0)], {"kill": 0.1, "pause": 0.1}),
        ([Fault("kill", "1", 0.5, 1.0), Fault("pause", "1", 1.95, 3.0)], {"kill": 0.1, "pause": 1.5}),
        ([Fault("kill", "1", 1.0, 3.0), Fault("pause", "2", 1.5, 3.0)], {OVERLAPPING: 1.5}),
    ],
)
def test_the_longest_time_without_a_grant_is_attributed_to_the_active_fault(
    faults: list[Fault], expected: dict[str, float]
) -> None:
    found = outages_by_fault([*GRANTS_WITH_GAP, *faults])
    assert {each.fault: round(each.longest, 1) for each in found} == expected


def test_without_faults_in_nodes_the_longest_times_without_a_grant_are_shown_with_their_start() -> None:
    history: list[Record] = [*GRANTS_WITH_GAP, Fault(PAUSE_CLIENT, "1", 1.0, 5.0)]
    result = RunResult(1.0, 12.0, 9.9, history, [])
    assert re.search(r"^1\.5s +1\.0 s$", format_result(result), re.MULTILINE)
    assert '<td>1.5s</td><td class="number">1.0 s</td>' in render_report(result, "lessor chaos")
    found = result_to_json(result, 1, "lessor chaos")
    assert {"at": 1.0, "ms": 1500.0} in found["longest_outages"]
    assert found["outages_ms"] == {}


def test_a_service_that_grants_nothing_to_the_end_is_seen() -> None:
    assert longest_outages(RunResult(1.0, 70.0, 60.0, [granted(2.0, 1)], [])) == [(0.0, 1.0), (1.0, 58.0)]


def test_progress_counts_from_the_same_moment_as_the_results(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    times = iter([100.0, 102.5])
    monkeypatch.setattr(progress, "now", lambda: next(times))
    printer = progress.ProgressPrinter(quiet=False)
    printer("3 nodes run")
    assert printer.start_clock() == 100.0
    printer("pause the leader: node 1")
    assert capsys.readouterr().out == "          3 nodes run\n   2.5 s  pause the leader: node 1\n"


def test_requests_of_a_paused_client_do_not_count_as_slow() -> None:
    requests = [Release(f"client-{number}", 1, 1.0, 1.0 + number, OK) for number in (1, 2)]
    assert latencies_by_request([*requests, Fault(PAUSE_CLIENT, "2", 1.5, 2.5)])["release a lease"] == (1.0,)


def test_names_in_the_report_are_escaped_and_nothing_is_loaded() -> None:
    name = '<script src="http://example.org/x.js">'
    history: list[Record] = [
        granted(1.0, 1, client=name),
        granted(1.1, 2, client=name),
        HeldInterval(name, 1, 1.0, 1.5),
        HeldInterval(name, 2, 1.1, 1.5),
        Fault(name, "1", 1.0, 2.0),
    ]
    report = render_report(RunResult(0.5, 3.0, 2.0, history, check_history(history)), f"lessor chaos {name}")
    assert "both held door" in report
    assert "&lt;script" in report
    assert "<script" not in report
    assert not re.findall(r"<[^>]*(?:src|href)=", report)


def test_the_names_of_faults_neither_overlap_nor_are_cut_off() -> None:
    name = "the peers do not hear the leader"
    timeline = Timeline(RunResult(0.0, 21.0, 21.0, [Fault(name, "1", at, at + 1) for at in (1.0, 3.0, 20.0)], []))
    (_, first), (_, second), (x, last) = re.findall(r'<text class="fault" x="(\d+)" y="(\d+)"', str(timeline))
    assert first == last != second
    assert timeline.width > int(x) + 6 * len(name)
