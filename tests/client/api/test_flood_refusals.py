"""When a client repeats the refusal of a rate limit by itself (P16)."""

import pytest

from lessor.client.shared.refusals import FLOOD_REFUSALS, LIMITS_MAX, Refusals

LIMIT = "default", ("api",), 10, 60_000


def flooded(retry_after_ms=50_000):
    refusals = Refusals()
    for _ in range(FLOOD_REFUSALS):
        assert not refusals.repeat(LIMIT, 5, 10)
        refusals.record(LIMIT, 5, retry_after_ms, asked_ms=0, now_ms=10)
    return refusals


def count_requests(times_ms, costs, round_trip_ms):
    refusals, pending, count = Refusals(), [], 0
    for now_ms in times_ms:
        while pending and pending[0][0] + round_trip_ms <= now_ms:
            asked_ms, cost = pending.pop(0)
            refusals.record(LIMIT, cost, 50_000, asked_ms=asked_ms, now_ms=asked_ms + round_trip_ms)
        if not refusals.repeat(LIMIT, cost := costs(), now_ms):
            pending.append((now_ms, cost))
            count += 1
    return count


def test_only_the_same_limit_with_no_smaller_cost_is_refused():
    refusals = flooded()
    assert [refusals.repeat(LIMIT, cost, 110) for cost in (4, 5, 6)] == [0, 49_900, 49_900]
    for index, other in enumerate(["other", ("api", "ann"), 11, 1_000]):
        assert not refusals.repeat((*LIMIT[:index], other, *LIMIT[index + 1 :]), 5, 110)


@pytest.mark.parametrize(("retry_after_ms", "last_ms"), [(300, 299), (50_000, 999)])
def test_a_refusal_is_repeated_for_a_second_at_most_and_never_past_its_time(retry_after_ms, last_ms):
    refusals = flooded(retry_after_ms)
    assert max(now_ms for now_ms in range(10, 3_000) if refusals.repeat(LIMIT, 5, now_ms)) == last_ms


def test_a_program_that_is_refused_now_and_then_asks_every_time():
    assert count_requests(range(0, 20_000, 200), lambda: 1, 3) == 100


@pytest.mark.slow
@pytest.mark.parametrize("cost_max", [1, 1_000])
def test_a_flood_of_concurrent_calls_sends_at_most_twenty_requests_a_second(rng, cost_max):
    assert count_requests(range(20_000), lambda: rng.randint(1, cost_max), 30) <= 20 * 20


def test_a_flood_on_many_names_takes_bounded_memory():
    refusals = Refusals()
    for user in range(LIMITS_MAX + 1):
        refusals.record(("default", (str(user),), 1, 1_000), 1, 500, asked_ms=0, now_ms=0)
        refusals.on_freed("default", (str(user),), 0)
    assert max(len(refusals._by_limit), len(refusals._freed_ms)) <= LIMITS_MAX


def test_a_refusal_that_was_in_flight_when_a_permit_was_given_back_is_not_repeated():
    refusals = flooded()
    refusals.on_freed(*LIMIT[:2], 20)
    refusals.record(LIMIT, 5, 50_000, asked_ms=20, now_ms=30)
    assert not refusals.repeat(LIMIT, 5, 40)


def test_another_limit_on_the_same_name_does_not_end_a_flood():
    refusals = flooded()
    refusals.record((*LIMIT[:2], 11, 60_000), 5, 50_000, asked_ms=20, now_ms=30)
    assert refusals.repeat(LIMIT, 5, 40)
