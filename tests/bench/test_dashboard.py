"""Every view that the dashboard benchmark times can be fetched from real processes, also while grants are made."""

import pytest

from .conftest import Program

pytestmark = pytest.mark.deep


def test_the_benchmark_reports_every_view_and_both_cases(program: Program, capsys: pytest.CaptureFixture[str]) -> None:
    dashboard = program("dashboard")
    dashboard.measure(leases=500, nodes=1, turns=1, seconds=0.1)
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines[1:]] == [*dashboard.TIMED, "no", "open"]
