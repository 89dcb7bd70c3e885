"""Runs worlds of production actors, with the same interface as ../swarm.py."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .. import shrink, swarm
from ..checkers.base import Checker
from ..swarm import Stats, Verdict, run_world, until
from .mutants import MUTANTS
from .world import CHECKERS as ALL
from .world import ShellWorld

__all__ = ["ALL", "MUTANTS", "Stats", "Verdict", "command", "run_seed", "run_seeds", "until"]

MUTANT_DEFAULTS = dict.fromkeys(("entry_work", "command_work", "burst", "marks", "session_dir", "late_founder"), 0)
"""Options that are off when searching for a mutant, unless the mutant enables them."""


def run_seed(
    seed: int,
    checkers: Sequence[type[Checker]] = ALL,
    mutant: str = "",
    changes: dict[str, Any] | None = None,
    trace: list[str] | None = None,
) -> Verdict:
    """Run the world of a seed, with the bug of `mutant` if one is named; add its events to `trace`."""
    with MUTANTS[mutant].patched() if mutant else contextlib.nullcontext():
        changes = (MUTANT_DEFAULTS | MUTANTS[mutant].changes if mutant else {}) | (changes or {})
        return run_world(ShellWorld(seed, checkers, trace=trace, changes=changes))


def run_seeds(
    seeds: Iterable[int], jobs: int = 1, mutant: str = "", changes: dict[str, Any] | None = None
) -> Iterator[Verdict]:
    """Run the worlds of these seeds, on several cores if `jobs` is more than 1."""
    return swarm.run_seeds(seeds, jobs, mutant, changes, run_seed)


def command(seed: int, changes: dict[str, Any] | None = None, mutant: str = "") -> str:
    """Return the command line that reproduces a world."""
    return shrink.command(seed, changes, mutant).replace(" --seed", " --shells --seed", 1)
