"""The order in which a busy gateway reads packets."""

from itertools import islice

from lessor.core import limits
from lessor.core.gateway.fair_queue import FairQueue


def test_a_short_backlog_is_read_within_two_turns_however_many_long_ones_there_are():
    for earlier_turns in (0, 1):
        queue = FairQueue()
        for connection in list(range(100)) * 4:
            queue.add(b"%d" % connection, "claims", 25_000)
        for _ in range(earlier_turns):
            next(queue.take_turn())
        for _ in range(3):
            queue.add(b"bystander", "renewal", 50)
        assert [packet for _ in range(2) for packet in islice(queue.take_turn(), 3)].count("renewal") == 3


def test_short_backlogs_do_not_starve_a_long_one():
    queue, taken = FairQueue(), []
    for _ in range(4):
        queue.add(b"job", "claims", 25_000)
    for _ in range(8):
        for connection in range(10):
            queue.add(b"%d" % connection, "renewal", 50)
        taken += islice(queue.take_turn(), 11)
    assert taken.count("claims") == 4


def test_each_connection_keeps_its_order_and_nothing_is_lost(rng):  # P7
    queue, sent, taken = FairQueue(), [], []
    for number in range(2_000):
        sent.append(packet := (b"%d" % rng.randrange(8), number))
        queue.add(packet[0], packet, rng.choice((0, 50, 25_000)))
        if rng.random() < 0.3:
            taken += islice(queue.take_turn(), rng.randint(1, 4))
    taken += queue.take_turn()
    assert sorted(taken, key=lambda packet: packet[0]) == sorted(sent)
    assert queue.size == 0


def test_even_empty_packets_fill_the_queue(monkeypatch):  # P10
    monkeypatch.setattr(limits, "GATEWAY_BACKLOG_BYTES_MAX", 10_000)
    queue = FairQueue()
    for _ in range(10):
        assert not queue.is_full
        queue.add(b"job", None, 0)
    assert queue.is_full
