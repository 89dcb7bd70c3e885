"""A swarm of simulated worlds, and all worlds that ever failed (P1 to P12). `lessor sim --for` tries new seeds."""

import os
import time
from pathlib import Path

import pytest

from .shrink import command
from .swarm import Stats, Verdict, run_seed, run_seeds, until

SECONDS = float(os.environ.get("LESSOR_SWARM_SECONDS", "4"))
"""The CPU time of each part of the swarm; `LESSOR_SWARM_SECONDS=600 make test` runs a large one."""

DEEP_PARTS = 3
"""Parts that only `make deep` runs, several at once, each for four times as long."""

WORLDS_PER_SECOND = 40
"""Caps the number of worlds, so that fast machines do not run seeds that slow ones never reach."""

FAILED_SEEDS = Path(__file__).with_name("failed_seeds.txt")


def failed_seeds() -> list[int]:
    lines = FAILED_SEEDS.read_text().splitlines()
    return [int(line.split()[0]) for line in lines if line.strip() and not line.startswith("#")]


def failure_message(verdict: Verdict) -> str:
    return f"{verdict.failure}\nreproduce: {command(verdict.seed)}\nand add the seed to {FAILED_SEEDS.name}"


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


@pytest.mark.deep
@pytest.mark.parametrize("seed", failed_seeds())
def test_a_world_that_failed_before_keeps_every_guarantee(seed: int) -> None:
    # some failed before nodes could have different limits, messages could arrive in any order, or locks were cached
    for changes in ({}, {"uneven": 0, "any_order": 0, "cached": 0}):
        verdict = run_seed(seed, changes=changes)
        assert not verdict.failure, failure_message(verdict)
