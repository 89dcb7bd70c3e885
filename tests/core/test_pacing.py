"""Timeouts and part sizes that adapt to the link. tests/sim/transfer.py covers whole transfers."""

import pytest

from lessor.core import limits
from lessor.core.pacing import Pacer, RetryTimer

KB = 1024


def test_a_timeout_doubles_up_to_a_limit_and_is_reset_by_a_clean_exchange() -> None:
    timer, timeouts = RetryTimer(300), []
    for _ in range(40):
        timeouts.append(timer.timeout_ms())
        timer.back_off()
    assert timeouts == [300, 600, 1200, *37 * [limits.RETRY_MS_MAX]]
    timer.record(1)
    assert timer.timeout_ms() == 300


def test_a_timeout_follows_the_round_trip_up_at_once_and_down_gradually() -> None:
    timer = RetryTimer(300)
    timer.record(1000)
    assert timer.timeout_ms() == 2000
    timer.record(1)
    assert 1000 < timer.timeout_ms() < 2000
    for _ in range(10):
        timer.record(1)
    assert timer.timeout_ms() == 300


def test_a_link_is_assumed_to_be_slow_until_its_bandwidth_has_been_measured() -> None:
    timer = RetryTimer(300)
    timer.record(1, 100)
    assert timer.timeout_ms(500 * KB) > 1000 * 500 * KB // limits.SLOW_LINK_BYTES_S
    timer.record(1, 100 * KB)
    assert timer.timeout_ms(500 * KB) < 320


@pytest.mark.parametrize(
    ("round_trip_ms", "bytes_per_ms", "smallest", "largest"),
    [(1, 100_000, 256, 256), (300, 100_000, 256, 256), (1, 125, 8, 16), (300, 125, 8, 32), (1, 1_250, 64, 128)],
)
def test_parts_grow_until_they_delay_other_messages(
    round_trip_ms: int, bytes_per_ms: int, smallest: int, largest: int
) -> None:
    pacer, now_ms, offset = Pacer(256 * KB), 0, 0
    for _ in range(40):
        size = pacer.part_bytes
        assert size <= largest * KB
        pacer.record_send(offset, offset + size, size)
        pacer.tick(now_ms)
        now_ms, offset = now_ms + round_trip_ms + size // bytes_per_ms, offset + size
    assert pacer.part_bytes >= smallest * KB


def test_a_large_part_is_sent_again_only_once_it_has_had_time_to_arrive() -> None:
    pacer = Pacer(256 * KB)
    pacer.record_send(1, 2, 250_000)
    for now_ms, is_in_transit in ((0, True), (2_500, True), (5_000, False)):
        pacer.tick(now_ms)
        assert (pacer.is_in_transit(1), pacer.is_in_transit(2)) == (is_in_transit, False)
    pacer.record_send(2, 3, 100)
    assert not pacer.is_in_transit(2), "a small one costs little"


def test_parts_do_not_grow_on_a_link_that_needs_repeats() -> None:
    pacer, now_ms, offset = Pacer(256 * KB), 0, 0
    for part in range(20):
        size = pacer.part_bytes
        assert size <= 16 * KB
        for _ in range(1 + (part % 3 != 2)):
            pacer.record_send(offset, offset + size, size)
            pacer.tick(now_ms)
            now_ms += size // 16
        offset += size
