"""The head of a queue with absent waiters, against a plain search."""

import random

import pytest

from lessor.core.state.containers.sorted_queue import AppendQueue, SortedQueue
from lessor.core.state.tables import passed_over
from lessor.core.wire.codec import INT_MAX


@pytest.mark.slow
@pytest.mark.parametrize("kind", [AppendQueue, SortedQueue])
@pytest.mark.parametrize("seed", range(5))
def test_a_shortlist_never_changes_the_head(monkeypatch, kind, seed):  # P1, P7
    monkeypatch.setattr(passed_over, "SHORT_QUEUE", 2)
    monkeypatch.setattr(passed_over, "CHANGES_MAX", 10 * seed)
    rng, absent, queues = random.Random(seed), passed_over.PassedOver(), [kind(), kind()]
    for number in range(1, 2_000):
        session, queue = rng.randrange(4), rng.choice(queues)
        own = [claim for other in queues for claim in other if other[claim] == session]
        if rng.random() < 0.3:
            (absent.remove if session in absent.sessions else absent.add)(session, own)
        elif rng.randrange(30) < len(queue):
            del queue[claim := rng.choice(list(queue))]
            absent.claims.pop(claim, None)
        elif session not in absent.sessions:
            queue[number] = session
        present = [claim for claim in queue if queue[claim] not in absent.sessions]
        if rng.random() < 0.3:
            assert absent.head(queue) == min(present, default=INT_MAX)
        if rng.random() < 0.3:
            assert list(absent.first(queue, 3)) == present[:3]


def test_each_absent_waiter_is_skipped_only_once():  # P10
    class Counting(dict):
        lookups = 0

        def __contains__(self, number):
            self.lookups += 1
            return super().__contains__(number)

    absent, queue = passed_over.PassedOver(), AppendQueue.fromkeys(range(1_100))
    absent.claims = Counting()
    absent.add(1, range(1_000))
    for number in range(1_000, 1_100):
        absent.add(2, [number])
        absent.remove(2, [number])
        assert absent.head(queue) == number
        del queue[number]
    assert absent.claims.lookups < 2_000
