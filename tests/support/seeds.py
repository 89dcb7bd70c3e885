"""Random numbers for tests, the same in every run."""

import os
import random
import sys
from zlib import crc32


def seed_of(test: str) -> int:
    """Return the seed of a test, and print it, which pytest shows if the test fails.

    LESSOR_SEED selects another one: `LESSOR_SEED=$RANDOM make deep` looks for new failures.
    """
    seed = int(os.environ.get("LESSOR_SEED") or crc32(test.encode()))
    sys.stdout.write(f"{test} used LESSOR_SEED={seed}\n")
    return seed


def seeded(test: str) -> random.Random:
    """Return random numbers with that seed."""
    return random.Random(seed_of(test))
