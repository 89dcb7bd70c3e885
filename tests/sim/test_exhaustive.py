"""Small worlds, explored completely: no schedule, loss or crash breaks agreement (P1) or durability (P2)."""

from typing import Any
from unittest import mock

import pytest

from lessor.core.ballot import NO_BALLOT
from lessor.core.paxos.proposer import Proposer

from .command import main
from .exhaustive import DEEP, MUTANT_CASES, QUICK, RESTARTED, MutantCase, explore
from .mutants.registry import MUTANTS
from .node_model import Bounds

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("bounds", QUICK, ids=str)
def test_no_schedule_of_a_small_world_breaks_agreement_or_durability(bounds: Bounds) -> None:
    report = explore(bounds)
    print(report)
    assert not report.problem, f"\n{report}"
    assert report.whole == (bounds.depth is None), "the world was not explored completely"
    assert report.chosen, "a world in which nothing is ever chosen proves nothing"


def test_the_quick_worlds_cover_crashes_learners_two_slots_and_separate_roles() -> None:
    assert any(bounds.crashes for bounds in QUICK)
    assert any(bounds.learners for bounds in QUICK)
    assert any(bounds.slots == 2 for bounds in QUICK)
    assert any(bounds.split for bounds in QUICK)


def test_a_world_with_timers_includes_the_catch_up_of_a_follower() -> None:
    report = explore(Bounds(elections=1, timers=3, heartbeats=True))
    assert report.messages == ("Accept", "Accepted", "Fetch", "Fetched", "Heartbeat", "Prepare", "Promise")


@pytest.mark.parametrize("case", MUTANT_CASES, ids=lambda case: f"{case.mutant}-{case.guarantee}")
def test_a_known_bug_is_found_with_a_shortest_trace(case: MutantCase) -> None:
    report = case.explore()
    print(report)
    assert report.problem.startswith(case.guarantee), f"{MUTANTS[case.mutant].description}: not found\n{report}"
    assert len(report.trace) == case.steps, f"the shortest trace has another length\n{report}"


def test_reusing_a_ballot_after_a_restart_is_found() -> None:
    original = Proposer.__init__

    def forgetful(self: Proposer, node: int, members: Any, promised: Any, *args: Any) -> None:
        original(self, node, members, NO_BALLOT, *args)

    with mock.patch.object(Proposer, "__init__", forgetful):
        report = explore(RESTARTED)
    assert report.problem == "P1: two values were accepted in slot 2 under 1.1", f"\n{report}"


def test_the_command_prints_the_shortest_trace_of_a_known_bug(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--exhaustive", "--mutant", "quorum_off_by_one"]) == 1
    printed = capsys.readouterr().out
    assert "1. node 1 hears nobody and starts an election" in printed
    assert "=> P1: a second value is chosen in slot 1" in printed


def test_the_command_finds_nothing_without_a_bug(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--exhaustive", "--depth", "3"]) == 0
    assert capsys.readouterr().out.count("to depth 3") == len(DEEP)
