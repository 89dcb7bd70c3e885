"""The simulator tells a learner that spins from one that scans in many small slices."""

from collections.abc import Iterator
from itertools import chain, repeat

import pytest

from lessor.core.paxos.learner import Learner
from lessor.core.state.queries.evaluation import Queries
from lessor.core.state.queries.scheduler import QueryScheduler

from ..sim.actors import swarm
from ..sim.actors.contract import MAX_IDLE_TURNS, ActorContract
from ..support.platforms import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("epoll")]

SMALL_BUDGET = {"limits": (("QUERY_WORK_PER_TURN", 1),), "uneven": 0, "wide": 752, "hop_us": 5, "duration_ms": 300}


def run_worlds() -> Iterator[str]:
    """Yield each world's failure, or an empty string. Not every world has a query."""
    return (swarm.run_seed(seed, (ActorContract,), changes=SMALL_BUDGET).failure for seed in range(1, 21))


def prolong_queries(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Put many slices before each query. Return a list that collects the queries."""
    run, queries = Queries.run, []

    def prolonged(self, query, *arguments):
        queries.append(query)
        return chain(repeat((1, None), 3 * MAX_IDLE_TURNS), run(self, query, *arguments))

    monkeypatch.setattr(Queries, "run", prolonged)
    return queries


def test_a_scan_on_a_small_budget_is_not_spinning(monkeypatch: pytest.MonkeyPatch) -> None:
    queries = prolong_queries(monkeypatch)
    for failure in run_worlds():
        assert not failure
        if queries:
            break
    assert queries


def test_a_learner_that_wakes_for_nothing_is_spinning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Learner, "wake_at_ms", property(lambda self: self._now_ms))
    assert "spins" in next(run_worlds())


def test_a_learner_whose_scan_does_not_advance_is_spinning(monkeypatch: pytest.MonkeyPatch) -> None:
    prolong_queries(monkeypatch)
    monkeypatch.setattr(QueryScheduler, "tick", lambda _self, _now_ms: [])  # never renews the spent budget
    assert "spins" in next(filter(None, run_worlds()), "")
