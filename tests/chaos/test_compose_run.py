"""Chaos runs on the compose cluster: killing the leader mid-grant, detecting a known bug, and validating arguments."""

import re
from pathlib import Path

import pytest

from lessor.cli.commands.chaos import format_result
from lessor.testing.chaos.history import Acquire, Fault, select

from ..support.waiting import until
from .compose_run import chaos, main

pytestmark = [pytest.mark.chaos, pytest.mark.root, pytest.mark.timeout(600)]  # the image may need to be built first


@pytest.mark.deep
def test_the_next_leader_responds_with_the_grant_that_the_dead_one_made(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """P6. If the machine stalls, the grant may expire before it is delivered, in which case the run is repeated."""

    def granted_later() -> set[int]:
        directory = tmp_path_factory.mktemp("chaos")
        result = chaos(seconds=10, seed=1, size=3, clients=2, directory=directory, faults="during a grant")
        assert result.passed, format_result(result)
        unreported = re.findall(r"killed before responding with token (\d+)", (directory / "nodes.log").read_text())
        return set(map(int, unreported)) & {each.token for each in select(result.history, Acquire)}

    until(granted_later, "a client gets a token that a dead leader has granted")


@pytest.mark.deep
def test_no_promise_is_broken_when_the_leader_loses_its_volume_and_is_replaced(tmp_path: Path) -> None:
    result = chaos(seconds=5, seed=1, size=3, clients=2, directory=tmp_path, faults="volume is replaced")
    assert result.passed, format_result(result)
    assert select(result.history, Fault)


@pytest.mark.mutants
def test_a_known_bug_in_the_nodes_is_reported(tmp_path: Path) -> None:
    result = chaos(seconds=5, seed=1, size=3, clients=3, directory=tmp_path, bug="two_holders")
    assert "one holder, by the tokens that were granted" in {each.rule for each in result.verdicts if not each.passed}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--report", "missing/report.html"], "--report: no such directory"),
        (["--clients", "0"], "--clients"),
        (["--seconds", "2h"], "--seconds must be at most 3600, got 7200"),
    ],
)
def test_invalid_arguments_are_refused_before_the_cluster_starts(
    arguments: list[str], expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["compose_run", *arguments])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert expected in capsys.readouterr().err.splitlines()[-1]
