"""Large indexes do their upkeep in small steps, and give the same answers meanwhile (P1, P10)."""

from random import Random

import pytest

from lessor.core import limits
from lessor.core.state.containers import sorted_set
from lessor.core.state.containers.deadlines import LEASE_ENDS, Deadlines
from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c

from ....support.marks import DAY_MS, mark
from ...support.quotas import Marked, claim


@pytest.mark.parametrize("seed", range(3))
def test_a_sorted_set_agrees_with_a_set(seed, monkeypatch):
    monkeypatch.setattr(sorted_set, "CHUNK_SIZE", 2)
    rng, actual, expected = Random(seed), sorted_set.SortedSet(), set()
    for step in range(1_000):
        number = rng.randrange(40)
        change, argument = "discard", number
        if rng.randrange(800) > step and rng.random() < 0.3:
            change, argument = "update", sorted(rng.sample(range(number + 6), rng.randint(1, 6)))
        getattr(actual, change)(argument)
        getattr(expected, change)(argument)
        assert list(actual.after(number - 9)) == sorted(other for other in expected if other > number - 9)
        assert (actual.first(), bool(actual)) == (min(expected, default=None), bool(expected))
        assert all(len(chunk) < 4 for chunk in actual._chunks)


@pytest.mark.parametrize("seed", range(3))
def test_deadlines_keep_their_order_while_they_are_pruned(seed, monkeypatch):
    monkeypatch.setattr(limits, "STALE_ENTRIES_MIN", 1)
    rng, deadlines, live = Random(seed), Deadlines(), set()

    def is_stale(deadline):
        return deadline not in live

    for number in range(1_500):
        live.add(deadline := (rng.randrange(1, 1_000), LEASE_ENDS, number))
        deadlines.add(*deadline)
        if rng.random() < 0.5:
            live.remove(rng.choice(sorted(live)))
        if deadlines.unpruned or rng.random() < 0.05:
            deadlines.prune(is_stale)
        while live and rng.random() < 0.25:
            assert deadlines.next_ms(is_stale) == min(live)[0]
            assert deadlines.pop() == min(live)
            live.remove(min(live))


@pytest.mark.parametrize("make", [mark, lambda name: claim(name, DAY_MS)], ids=["marks", "leases"])
def test_no_entry_visits_all_deadlines_when_most_have_gone(make, monkeypatch):
    monkeypatch.setattr(limits, "STALE_ENTRIES_MIN", 5)
    service, visits, is_stale = Marked(), [], StateMachine._is_stale
    tokens = [service.run(make(str(number))).token for number in range(300)]
    monkeypatch.setattr(StateMachine, "_is_stale", lambda *args: visits.append(1) or is_stale(*args))
    for token in reversed(tokens):
        visits.clear()
        service.run(c.Release(token))
        assert len(visits) < 30
    assert len(service.state.deadlines) < 30
