"""The verdict of `make cost`."""

from pathlib import Path

import pytest

from . import budget


@pytest.mark.parametrize(("count", "passes"), [(50.0, True), (102.0, True), (102.1, False)])
def test_a_count_may_rise_by_two_percent(tmp_path: Path, count: float, *, passes: bool) -> None:
    budget.write({"calls per pair": 100.0}, tmp_path / "counts.txt")
    assert budget.compare({"calls per pair": count}, budget.read(tmp_path / "counts.txt"))[1] is passes


def test_a_count_that_was_never_recorded_fails() -> None:
    assert not budget.compare({"calls per pair": 1.0}, {})[1]
