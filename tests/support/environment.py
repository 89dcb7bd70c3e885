"""Keeps the settings for a developer's own cluster out of the tests."""

import os

TEST_VARIABLES = frozenset(
    f"LESSOR_{name}"
    for name in (
        "DAMAGES HISTORIES SEED SHELLS_SECONDS SHELLS_SEED SLOW_SEEDS SWARM_SECONDS SWARM_SEED TEST_NEEDS_POSTGRESQL"
    ).split()
)
"""The variables that configure the tests themselves."""


def remove_product_variables():
    for name in list(os.environ):
        if name.startswith(("LESSOR_", "LOCKTOPUS_")) and name not in TEST_VARIABLES:
            del os.environ[name]
