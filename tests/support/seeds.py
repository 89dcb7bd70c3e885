"""Reproducible random numbers for tests."""

import os
import random
import sys
from typing import Any
from zlib import crc32

import pytest


def derive_seed(test: str) -> int:
    """Return a test's seed, and print it so that pytest shows it on failure.

    LESSOR_SEED overrides it: `LESSOR_SEED=$RANDOM make deep` searches for new failures.
    """
    seed = int(os.environ.get("LESSOR_SEED") or crc32(test.encode()))
    sys.stdout.write(f"{test} used LESSOR_SEED={seed}\n")
    return seed


def seeded_rng(test: str) -> random.Random:
    """Return a random number generator with the test's seed."""
    return random.Random(derive_seed(test))


def search_order(seeds: range, likely: int | None) -> list[int]:
    """Put the seed that last exposed a rare bug first. If the code has changed since, the search only takes longer."""
    return sorted(seeds, key=lambda seed: seed != likely)


def quick_and_deep_seeds(quick: int, total: int) -> list[Any]:
    """Return `total` seeds as test parameters. `make test` runs the first `quick`, and `make deep` runs the rest."""
    return [*range(quick), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(quick, total))]
