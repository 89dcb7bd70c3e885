"""A dead waiter delays the next one by less than a second, and a live one keeps its turn."""

import pytest

from lessor.core.gateway.searches import SearchPacer

from .mutants.permits import COMBINED, QUOTAS
from .mutants.transfer import QUIET
from .mutants.waiting import DISCONNECTS, PERMITS, POOLS
from .swarm import MUTANT_DEFAULTS, run_seed
from .waiting.departure import KINDS


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.deep) for seed in (2, 3))])
@pytest.mark.parametrize("kind", KINDS)
def test_only_a_waiter_that_has_gone_is_passed_over(kind: int, seed: int) -> None:
    verdict = run_seed(seed, changes=QUIET | {"departure": kind})
    assert not verdict.failure
    assert "a waiter disturbed before its turn" in verdict.faults


@pytest.mark.deep
@pytest.mark.parametrize("work", [0, 1, 3], ids=["full budget", "backlog", "one pool search"])
@pytest.mark.parametrize(
    "workload",
    [POOLS, PERMITS | {"marks": 1}, COMBINED | {"marks": 1}, QUOTAS | {"marks": 1}],
    ids=["pools", "permits", "combined limits", "quotas"],
)
def test_queues_keep_their_order_while_waiters_leave_and_return(workload: dict[str, object], work: int) -> None:
    faults = {name: DISCONNECTS[name] for name in ("fault_every_ms", "disconnect_client", "session_timeout_ms")}
    changes = MUTANT_DEFAULTS | workload | faults | {"clients": 4, "entry_work": work, "command_work": work}
    verdicts = [run_seed(seed, changes=changes) for seed in range(1, 5)]
    assert [verdict.failure for verdict in verdicts if verdict.failure] == []
    assert any("a waiter back in its place" in verdict.coverage for verdict in verdicts)


@pytest.mark.deep
def test_every_guarantee_holds_while_searches_wait_in_the_gateway(monkeypatch):
    release, held = SearchPacer.release, []

    def record_held(pacer):
        released = release(pacer)
        held.extend(pacer.held)
        return released

    monkeypatch.setattr(SearchPacer, "release", record_held)
    faults = {name: DISCONNECTS[name] for name in ("fault_every_ms", "disconnect_client", "session_timeout_ms")}
    changes = MUTANT_DEFAULTS | POOLS | faults | {"clients": 4, "limits": (("SEARCH_WORK_MAX", 1),)}
    verdicts = [run_seed(seed, changes=changes) for seed in range(1, 9)]
    assert [verdict.failure for verdict in verdicts if verdict.failure] == []
    assert held


@pytest.mark.slow
def test_a_search_of_a_pool_counts_as_progress_although_a_release_makes_the_run_start_over() -> None:
    assert not run_seed(778520217).failure
