"""The bounds and the marks of periods."""

from hypothesis import given
from hypothesis import strategies as st

from lessor.client.shared.periods import PERIOD_MS_MAX, PERIOD_MS_MIN, SKEW_MS_MAX, describe_period, find_period
from lessor.core import limits

HOUR_MS = 3_600_000
lengths = st.sampled_from([1000, 60_000, HOUR_MS, PERIOD_MS_MAX]) | st.integers(PERIOD_MS_MIN, PERIOD_MS_MAX)
times = st.integers(0, 2**42)


@given(lengths, times, st.integers(-2, 2), st.integers(-1, 1))
def test_two_calls_share_a_mark_exactly_if_they_share_a_period(length, now, periods, offset):
    period = find_period(length, now)
    other = period.start_ms + periods * length + offset
    path = period.to_path(("job",))
    assert period.start_ms <= now < period.end_ms
    assert (path == find_period(length, other).to_path(("job",))) == (now // length == other // length)
    assert path != find_period(length + 1, now).to_path(("job",))
    assert describe_period(path)


@given(lengths, times)
def test_a_mark_covers_slow_clocks_and_is_gone_before_the_period_of_a_fast_one(length, now):
    period, skew = find_period(length, now), min(length, SKEW_MS_MAX)
    ends = now + period.mark_ms(now)
    assert find_period(length, ends - skew) != period
    assert period.is_over(ends - skew // 2), "nor can a slow host's late call start then"
    assert ends - (length + skew) <= period.start_ms


@given(lengths, times, times)
def test_a_clock_that_is_set_during_a_call_gives_valid_durations(length, called, now):
    period = find_period(length, called)
    assert limits.TTL_MS_MIN <= period.mark_ms(now) <= min(2 * length, limits.MARK_MS_MAX)
    assert 0 < 1000 * period.limit_wait(None, now) <= limits.TTL_MS_MAX
    assert period.limit_wait(0, now) == 0
