"""No command that passes validation can stop a node (P11). A chosen command that raises would stop all of them."""

from itertools import product
from typing import get_args

import pytest

from lessor.core import limits
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import Check, Command, Step, Transact
from lessor.core.wire.results import KeyUsed, Result

from ...support.seeds import derive_seed
from ...support.wire_values import shapes
from ..support.command_runs import run_commands, run_every_version, run_keyed, run_marks, run_permits
from ..support.queue_runs import run_queues, run_waiters

EXTRA_RUNS_MAX = 40


@pytest.mark.deep
def test_every_command_succeeds_and_none_raises() -> None:
    missing = {*shapes(Command)["operation"].kind, *product([Transact], get_args(Check | Step)), *get_args(Result)}
    seed = derive_seed("every command")
    missing -= run_every_version(seed).keys()
    missing -= run_marks(seed).keys() | run_keyed(seed).keys()
    for extra in range(1, EXTRA_RUNS_MAX):  # so that the verdict on a rare success does not depend on the seed
        if missing:
            missing -= run_commands(
                seed - extra, versions.LATEST, has_keys=False, steps=400, mark_share=extra % 2 / 2
            ).keys()
        if KeyUsed in missing:
            missing -= run_keyed(seed + extra).keys()
    assert not missing, "teach `odd_operations` the arguments with which these commands succeed, or these results occur"


@pytest.mark.deep
@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize("version", [versions.FIRST, versions.LATEST - 1, versions.LATEST])
def test_no_command_raises_in_a_long_run(version: int, *, has_keys: bool) -> None:
    run_commands(derive_seed("long runs of every command"), version, has_keys=has_keys, steps=2_000)


@pytest.mark.deep
@pytest.mark.parametrize("runs", [pytest.param(2, marks=pytest.mark.slow), pytest.param(12, marks=pytest.mark.deep)])
def test_marks_keep_their_promises(runs: int) -> None:
    missing = {("cancelled", causes.MARKED), ("cancelled", causes.ALREADY_MARKED), ("extended", "")}
    missing |= {("marked", ""), ("marks_cleared", "")}
    missing |= {("unmarked", cause) for cause in (causes.ELAPSED, causes.BROKEN, causes.RELEASED)}
    for run in range(EXTRA_RUNS_MAX):
        if run < runs or missing:
            missing -= run_marks(derive_seed(f"{runs} runs with marks") + run).keys()
    assert not missing, "teach `mark_operations` to cause these events"


@pytest.mark.deep
@pytest.mark.parametrize("runs", [pytest.param(1, marks=pytest.mark.slow), pytest.param(6, marks=pytest.mark.deep)])
def test_combined_limits_keep_their_promises(runs: int) -> None:
    missing = {("cancelled", causes.MARKED), ("adjusted", causes.ADJUSTED), ("unmarked", causes.RELEASED)}
    for run in range(EXTRA_RUNS_MAX):
        if run < runs or missing:
            missing -= run_permits(derive_seed(f"{runs} runs with permits") + run).keys()
    assert not missing, "teach `permit_operations` to cause these events"


@pytest.mark.parametrize("runs", [pytest.param(2, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.deep)])
def test_the_counters_of_quotas_keep_every_unit(runs: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PERMIT_SETTLES_MS", 200)
    seeds = range(first := derive_seed(f"{runs} runs with quotas"), first + runs)
    for seed in seeds:
        run_queues(seed)
    assert sum(run_permits(seed)["unmarked", causes.MERGED] for seed in seeds)


@pytest.mark.parametrize("runs", [pytest.param(2, marks=pytest.mark.slow), pytest.param(20, marks=pytest.mark.deep)])
def test_an_idempotency_key_has_one_holder_on_every_replica(runs: int) -> None:
    assert sum(run_keyed(derive_seed(f"{runs} runs with keys") + run)[KeyUsed] for run in range(runs))


@pytest.mark.parametrize("runs", [pytest.param(2, marks=pytest.mark.slow), pytest.param(20, marks=pytest.mark.deep)])
def test_no_waiter_for_permits_is_overtaken_or_left_behind(runs: int) -> None:
    for run in range(runs):
        run_queues(derive_seed(f"{runs} runs with busy queues") + run)


@pytest.mark.deep
@pytest.mark.parametrize("runs", [pytest.param(3, marks=pytest.mark.slow), pytest.param(40, marks=pytest.mark.deep)])
def test_no_kind_of_waiter_is_overtaken_or_left_behind(runs: int) -> None:
    for run in range(runs):
        run_waiters(derive_seed(f"{runs} runs with every kind of waiter") + run)
