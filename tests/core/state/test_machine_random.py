"""Random histories of the state machine, compared with a reference model and with restored nodes.

A failure prints the shrunk history and the command that reproduces it. `LESSOR_SEED=7` runs only seed 7, and
`LESSOR_HISTORIES=100000` runs more histories.
"""

import os
import typing
from collections import Counter
from functools import partial
from itertools import product
from random import Random
from typing import Final

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, ListKeys, Revoke
from lessor.core.wire.commands import BindSession, ClaimAny, Operation, ReportDeaths
from lessor.core.wire.events import KINDS
from lessor.core.wire.results import FAILURE_MESSAGES, NOT_ALLOWED

from ...support.backlogs import drain, set_budget
from ...support.leases import StateDriver
from ...support.model.history_checks import (
    Run,
    find_failure,
    format_entry,
    run_with_model,
    run_with_restored_nodes,
    shrink,
)
from ...support.model.history_generator import HistoryGenerator
from ...support.model.lease_model_marks import MarkHistoryGenerator
from ...support.tiers import mostly_deep

HISTORIES = int(os.environ.get("LESSOR_HISTORIES", "300"))
ONLY = os.environ.get("LESSOR_SEED")


@pytest.fixture(autouse=True)
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits so that short histories reach them."""
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", 20)
    monkeypatch.setattr(limits, "TOMBSTONES_MAX", 3)
    monkeypatch.setattr(limits, "TOMBSTONE_RETENTION_MS", 3000)


SMALL: Final[dict[str, tuple[int, ...]]] = {
    "DEADLOCK_BYTES_MAX": (1, 12),
    "DEADLOCK_LINKS_MAX": (1, 2),
    "CLAIMS_MAX": (3, 8),
    "DEADLOCK_SEARCH_MAX": (0, 1, 2, 3, 5, 8),
    "TOMBSTONE_RETENTION_MS": (1, 300),
    "TOMBSTONES_MAX": (0, 1),
    "NAMESPACES_MAX": (1,),
    "PINS_MAX": (1,),
    "PINS_PER_NAME_MAX": (1,),
    "REGISTERS_MAX": (1,),
    "REPLIES_BYTES_PER_SESSION_MAX": (100, 400, 1000),
    "REPLIES_PER_SESSION_MAX": (1, 5),
    "REPLIES_WHEN_FULL_MAX": (1, 3),
    "SEMAPHORES_MAX": (1,),
    "SESSIONS_MAX": (2, 3),
    "STATE_BYTES_MAX": (1000, 3000, 5000),
    "WAITERS_COUNTED_MAX": (1, 2),
}
"""Every limit that affects the state machine's decisions. Page limits do not: only one node responds to a query."""


@pytest.mark.deep
@pytest.mark.timeout(900)  # minutes of work on a busy machine
@pytest.mark.parametrize("version", [versions.FIRST, versions.LATEST])
def test_a_restored_node_decides_like_the_others_at_every_limit(
    monkeypatch: pytest.MonkeyPatch, version: int
) -> None:  # P1
    """A history-dependent iteration order shows up where a limit truncates it; see `Claims.finish_restore`."""
    for seed in range(HISTORIES // 5) if ONLY is None else [int(ONLY)]:
        rng = Random(seed)
        with monkeypatch.context() as patch:
            for name in rng.sample(list(SMALL), 3):
                patch.setattr(limits, name, rng.choice(SMALL[name]))
            error = find_failure(HistoryGenerator(seed, version, unblocks=True).generate(60), run_with_restored_nodes)
        assert error is None, f"LESSOR_SEED={seed}: {error!r}"


@pytest.mark.deep
@pytest.mark.timeout(900)  # minutes of work on a busy machine
@pytest.mark.parametrize("version", [versions.FIRST, versions.LATEST])
@pytest.mark.parametrize("run", [run_with_model, run_with_restored_nodes])
def test_random_histories_match_the_model(run: Run, version: int) -> None:  # P1, P3, P4, P5, P6, P7
    counts: Counter[str] = Counter()
    histories = HISTORIES if run is run_with_model else HISTORIES // 5  # restoring before every entry is slow
    generators = [HistoryGenerator, MarkHistoryGenerator] if version >= versions.MARKS else [HistoryGenerator]
    for seed, cls in product(range(histories) if ONLY is None else [int(ONLY)], generators):
        generator = cls(seed, version, unblocks=True)
        try:
            run(generator.generate(60), StateMachine, counts)  # type: ignore[call-arg]
        except Exception as error:  # noqa: BLE001 - report any exception with the command that reproduces it
            minimal = shrink(generator.entries, run)
            lines = "\n  ".join(map(format_entry, minimal))
            message = f"{find_failure(minimal, run) or error!r}\nafter\n  {lines}\nrepeat with"
            pytest.fail(f"{message}: LESSOR_SEED={seed} python -m pytest -m '' {__file__}", pytrace=False)
    if ONLY is None and run is run_with_model:
        check_coverage(counts, version)


@pytest.mark.slow
@pytest.mark.timeout(900)  # minutes of work on a busy machine
@pytest.mark.parametrize("histories", [3, pytest.param(HISTORIES // 5, marks=pytest.mark.deep)])
@pytest.mark.parametrize("cls", mostly_deep([HistoryGenerator, MarkHistoryGenerator]))
def test_restored_nodes_agree_on_postponed_work(
    cls: type[HistoryGenerator], monkeypatch: pytest.MonkeyPatch, histories: int
) -> None:  # P1, P3
    for seed in range(histories) if ONLY is None else [int(ONLY)]:
        set_budget(monkeypatch, 1 + seed % 3 // 2)
        monkeypatch.setattr(limits, "SWEEPS_MAX", 1 if seed % 5 == 4 else 100)
        generator = cls(seed, versions.LATEST, unblocks=True)
        entries = generator.generate(60)
        leases = StateDriver(generator.state)
        leases.lead()
        drain(leases)
        error = find_failure([*entries, *leases.log], partial(run_with_restored_nodes, postpones=True))
        assert error is None, f"LESSOR_SEED={seed}: {error!r}"


def check_coverage(counts: Counter[str], version: int) -> None:
    # the model covers no access control, membership, pools or deaths, which have tests and rules of their own
    uncovered = Allow, Revoke, ListKeys, ClaimAny, BindSession, ReportDeaths
    operations = [f"requested {cls.__name__}" for cls in typing.get_args(Operation) if cls not in uncovered]
    responses = (
        "Denied",
        "DeadlockDetected",
        "Transacted",
        "Declined",
        "VersionMismatch",
        "KeepAliveResult",
        "Register",
    )
    failures = [f"Failed {code}" for code in FAILURE_MESSAGES if code != NOT_ALLOWED]
    kinds = [kind for kind in KINDS if not kind.startswith(("key_", "members_"))]
    expected = [*kinds, *failures, *operations, *responses, "notice", "straggler", "deep queue position"]
    too_new = (
        (
            "requested PurgeRegisters",
            "registers_purged",
            "requested RenewMany",
            "requested Withdraw",
            "requested Unblock",
            "unblocked",
            "requested ListTombstones",
            "requested ClearMarks",
            "requested ListMarks",
            "requested ClaimPermits",
            "requested AdjustPermit",
            "requested Complete",
            "requested CompleteLate",
            "requested ReadResult",
            "marked",
            "unmarked",
            "marks_cleared",
        )
        if version == versions.FIRST
        else ()
    )
    rare = {name: counts[name] for name in expected if counts[name] < 5 and name not in too_new}
    assert not rare, f"too rare: {rare}"


@pytest.mark.deep
def test_after_everything_is_released_the_state_is_as_small_as_before() -> None:  # P10
    empty = len(StateMachine().snapshot())
    for seed in range(100):
        generator = HistoryGenerator(seed)
        generator.generate(60)
        leases = StateDriver(generator.state)
        leases.lead()
        leases.release_everything()
        state = leases.state
        assert (state.held, state.waiting, state.sessions, state.claims.queues) == (0, 0, 0, {})
        indexes = (
            state.open_sessions._by_key,
            state.claims.by_task,
            state.claims.tokens,
            state.namespaces.claim_counts,
        )
        assert not any((*indexes, state.tombstones._by_key, state.tombstones._by_claim))
        assert state.next_deadline_ms() == 0
        assert not state.deadlines
        assert len(state.snapshot()) <= empty + 40, "only numbers have grown"
