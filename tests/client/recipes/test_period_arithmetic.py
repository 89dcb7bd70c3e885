"""The bounds and the marks of periods."""

from itertools import product

import pytest

from lessor.client.shared.deadline import Deadline
from lessor.client.shared.marks.periods import PERIOD_MS_MAX, PERIOD_MS_MIN, SKEW_MS_MAX, describe_period, find_period
from lessor.core import limits

HOUR_MS = 3_600_000
WALL_MS_MAX = 2**42


@pytest.fixture
def calls(rng):
    """Pairs of a period's length and a time, both at their bounds and at random."""
    lengths = [PERIOD_MS_MIN, 1000, 60_000, SKEW_MS_MAX, HOUR_MS, PERIOD_MS_MAX]
    lengths += [rng.randint(PERIOD_MS_MIN, most) for most in (10_000, HOUR_MS, PERIOD_MS_MAX) for _ in range(10)]
    pairs = []
    for length in lengths:
        start = rng.randrange(0, WALL_MS_MAX, length)
        pairs += [(length, now) for now in (0, start, start + rng.randrange(length), start + length - 1, WALL_MS_MAX)]
    return pairs


def test_two_calls_share_a_mark_exactly_if_they_share_a_period(calls):
    for (length, now), periods, offset in product(calls, range(-2, 3), (-1, 0, 1)):
        period = find_period(length, now)
        other = period.start_ms + periods * length + offset
        path = period.to_path(("job",))
        assert period.start_ms <= now < period.end_ms
        assert (path == find_period(length, other).to_path(("job",))) == (now // length == other // length)
        assert path != find_period(length + 1, now).to_path(("job",))
        assert describe_period(path)


def test_a_mark_covers_slow_clocks_and_is_gone_before_the_period_of_a_fast_one(calls):
    for length, now in calls:
        period, skew = find_period(length, now), min(length, SKEW_MS_MAX)
        ends = now + period.mark_ms(now)
        assert find_period(length, ends - skew) != period
        assert period.is_over(ends - skew // 2), "nor can a slow host's late call start then"
        assert ends - (length + skew) <= period.start_ms


def test_a_clock_that_is_set_during_a_call_gives_valid_durations(calls, rng):
    for length, called in calls:
        period = find_period(length, called)
        for now in (0, period.start_ms - 1, called, period.end_ms, rng.randrange(WALL_MS_MAX), WALL_MS_MAX):
            assert limits.TTL_MS_MIN <= period.mark_ms(now) <= min(2 * length, limits.MARK_MS_MAX)
            deadline = Deadline(lambda: 0, None)
            deadline.limit(period.limit_wait(None, now))
            assert 0 < 1000 * deadline.plan_wait()[0] <= limits.WAIT_MS_MAX
            assert period.limit_wait(0, now) == 0
