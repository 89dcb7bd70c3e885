"""bench/soak.py measures the nodes while a member is away, and notices growth."""

import pytest

from .conftest import Program


def test_only_growth_beyond_the_tolerance_is_reported(program: Program) -> None:
    soak = program("soak")
    before = {1: soak.Usage(70.0, 100, 9.0), 2: soak.Usage(70.0, 100, 9.0)}
    after = {1: soak.Usage(70.5, 101, 8.0), 2: soak.Usage(70.0, 120, 9.0)}
    assert soak.find_growth(before, after) == ["descriptors of node 2 grew from 100.0 to 120.0"]


@pytest.mark.deep
def test_two_nodes_are_measured_and_the_third_catches_up(program: Program, capsys: pytest.CaptureFixture[str]) -> None:
    quarters = program("soak").soak(quarter_s=1, rate=5)
    assert [len(peaks) for peaks in quarters] == [2, 2, 2, 2]
    assert all(figure > 0 for usage in quarters[-1].values() for figure in usage)
    assert "caught up" in capsys.readouterr().out
