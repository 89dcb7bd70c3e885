"""Durations written as text."""

from datetime import timedelta
from functools import partial

import pytest

from lessor.cli.output import format_duration
from lessor.client.durations import to_milliseconds
from lessor.core.durations import parse_seconds
from lessor.core.errors import BadRequest
from lessor.fencing import FileGate, FileGuard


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


def test_an_id_is_not_mistaken_for_a_duration() -> None:
    with pytest.raises(BadRequest, match="a string like '1m30s' or a timedelta, got str '42', which has no unit"):
        to_milliseconds("42")


@pytest.mark.parametrize(("short", "long"), [("1ms", "1m"), (timedelta(milliseconds=1), timedelta(minutes=1))])
def test_waits_take_every_kind_of_duration(node, client, short, long) -> None:
    node.wait_ready(long)
    with client.lock("x") as lease:
        assert [event.wait(short) for event in (lease.lost, lease.ended, lease.contended)] == [False] * 3


def test_every_timeout_explains_a_missing_unit(node, client, tmp_path) -> None:
    with client.lock("x") as lease:
        guards = [partial(guard, tmp_path / "fence") for guard in (FileGate, FileGuard)]
        for call in (node.wait_ready, lease.lost.wait, *guards):
            with pytest.raises(BadRequest, match="'30', which has no unit"):
                call(timeout="30")
