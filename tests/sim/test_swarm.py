"""A swarm of simulated worlds (P1 to P16). `python -m tests.sim --for` tries new seeds."""

import os
import time

import pytest

from .shrink import command
from .swarm import Stats, Verdict, run_seeds, until

SECONDS = float(os.environ.get("LESSOR_SWARM_SECONDS", "4"))
"""The CPU time of each part of the swarm; `LESSOR_SWARM_SECONDS=600 make test` runs a large one."""

DEEP_PARTS = 3
"""Parts that only `make deep` runs, several at once, each for four times as long."""

WORLDS_PER_SECOND = 40
"""Caps the number of worlds, so that fast machines do not run seeds that slow ones never reach."""


def failure_message(verdict: Verdict) -> str:
    return f"{verdict.failure}\nreproduce: {command(verdict.seed)}\nand keep the bug as a mutant or a scripted test"


@pytest.mark.timeout(40 * SECONDS + 300)
@pytest.mark.parametrize(
    "part", [0, *(pytest.param(part, marks=pytest.mark.deep) for part in range(1, DEEP_PARTS + 1))]
)
def test_a_swarm_keeps_every_guarantee(part: int) -> None:
    first = int(os.environ.get("LESSOR_SWARM_SEED", "1")) + part * 1_000_000_000
    print(f"worlds from seed {first} on")
    stats = Stats()
    seconds = 4 * SECONDS if part else SECONDS
    seeds = range(first, first + int(seconds * WORLDS_PER_SECOND))
    for verdict in run_seeds(until(seconds, seeds, time.process_time)):
        stats.add(verdict)
        assert not verdict.failure, failure_message(verdict)
    print(f"{stats.worlds} worlds, {stats.virtual_s:.0f} virtual seconds, {sum(stats.faults.values())} faults")
    assert not stats.missed, "interesting states that no world has reached"
