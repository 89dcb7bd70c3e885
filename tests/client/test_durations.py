"""Durations written as text."""

import pytest

from lessor.cli.output import format_duration
from lessor.client.durations import parse_seconds, to_milliseconds
from lessor.core.errors import BadRequest


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [
        ("250ms", 250),
        (".5s", 500),
        ("1m30s", 90_000),
        ("1s500ms", 1_500),
        (" 2 h 5 min ", 7_500_000),
        ("1 day", 86_400_000),
    ],
)
def test_a_duration_may_combine_units(text: str, milliseconds: int) -> None:
    assert to_milliseconds(text) == milliseconds


@pytest.mark.parametrize("seconds", [0, 0.012, 4.2, 75, 300, 3660, 198_000])
def test_a_printed_duration_can_be_read_back(seconds: float) -> None:
    assert parse_seconds(format_duration(seconds)) == pytest.approx(seconds)


@pytest.mark.parametrize(
    "text", ["", "s", "1m30", "30s1m", "1m1m", "1M", "-1s", "1,5s", "1:30", "inf", "9" * 400 + "s"]
)
def test_an_ambiguous_or_invalid_duration_is_rejected(text: str) -> None:
    assert parse_seconds(text) is None


def test_a_path_segment_is_not_mistaken_for_a_ttl() -> None:
    """This is what `client.lock("users", "42")` passes as the TTL."""
    with pytest.raises(BadRequest, match="a string like '1m30s' or a timedelta, got str '42', which has no unit"):
        to_milliseconds("42")
