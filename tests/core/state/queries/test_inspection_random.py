"""Random inspection queries on random states. The leader evaluates them, so none may raise or change the state."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core import limits
from lessor.core.state.commands.access import all_visible
from lessor.core.state.machine import StateMachine
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.entries import Batch
from lessor.core.wire.validation import check_operation

from ....support.inspections import random_inspection
from ....support.model.history_generator import HistoryGenerator
from ....support.model.lease_model_marks import MarkHistoryGenerator
from ....support.seeds import quick_and_deep_seeds
from ....support.tiers import mostly_deep, mostly_slow
from ...support.snapshots import build_snapshot

WALL_CLOCKS_MS = (0, 1, 1_800_000_000_000, 1_800_000_000_300, 2**63 // 1_000_000)
SMALL_LIMITS = ("BLOCKERS_MAX", "CLAIMS_SEARCH_MAX", "INTERVALS_RETAINED", "LIST_SEARCH_MAX", "PAGE_BYTES")


def can_see_x(namespace: str, path: tuple[str, ...]) -> bool:
    return namespace == "n" and path[:1] == ("x",)


def check_queries(state: StateMachine, rng: Random) -> None:
    before = state.snapshot(), list(state.claims.queues)
    for _ in range(6):
        query = random_inspection(rng, rng.choice("no"), rng.choice(((), ("x",), ("y", "1"))), state.claims.numbers)
        check_operation(query)
        for can_see in (all_visible, can_see_x):
            result = state.queries.evaluate(decode(encode(query)), can_see)
            assert decode(encode(result)) == result, query
        assert "namespace='o'" not in repr(replace(result, lanes=()) if hasattr(result, "lanes") else result), query
    assert (state.snapshot(), list(state.claims.queues)) == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_deep(quick_and_deep_seeds(3, 12), keep=5))
@pytest.mark.parametrize("cls", [HistoryGenerator, MarkHistoryGenerator])
def test_any_query_on_any_state_has_a_valid_result(
    cls: type[HistoryGenerator], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:  # P1, P11
    rng, state = Random(seed), StateMachine()
    for name in rng.sample((*SMALL_LIMITS, "CLOCK_SAMPLES_RETAINED", "TOMBSTONES_MAX"), 3):
        monkeypatch.setattr(limits, name, rng.randint(1, 4))
    for index, entry in enumerate(cls(seed, versions.LATEST).generate(80)):
        wall_ms = rng.choice(WALL_CLOCKS_MS)
        state.apply(state.applied_upto + 1, replace(entry, wall_ms=wall_ms) if isinstance(entry, Batch) else entry)
        if index % 20 == 19:
            state = StateMachine.restore(build_snapshot(state))
        check_queries(state, rng)


@pytest.mark.parametrize("seed", mostly_deep(mostly_slow(range(4))))
@pytest.mark.parametrize("cls", [HistoryGenerator, MarkHistoryGenerator])
def test_any_query_on_a_restored_backup_has_a_valid_result(cls: type[HistoryGenerator], seed: int) -> None:
    generator = cls(seed, versions.LATEST)
    generator.generate(60)
    generator.state = build_initial_state(generator.state, 5, 0, closed_ms=3_000)
    generator.append(generator.lead())
    for _ in range(40):
        generator.append(generator.entry())
        check_queries(generator.state, generator.rng)
