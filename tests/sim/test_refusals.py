"""Worlds in which releases are often refused, for each reason. A general swarm seldom reaches some of them."""

from typing import Any

import pytest

from .mutants.refusals import BREAKS, SHORT_LEASES, SHORT_SESSIONS
from .replacement import NEW
from .swarm import MUTANT_DEFAULTS, run_seed

pytestmark = pytest.mark.slow

WORLDS_MAX = 200


@pytest.mark.deep
@pytest.mark.parametrize(
    ("state", "changes"),
    [
        ("a release that revealed a lease broken", BREAKS),
        ("a release that revealed a lease taken over", BREAKS),
        ("a release that revealed a lease ended with its session", BREAKS | SHORT_SESSIONS | {"hold_ms": 800}),
        ("a release that revealed a lease released", BREAKS | {"wide": 180}),
        ("a loss hidden by an ambiguous refusal", BREAKS | SHORT_LEASES),
        ("a release refused after an expiry", SHORT_LEASES | {"wide": 0}),
        ("a release refused after an own request", SHORT_SESSIONS | {"wide": 0}),
        ("a release refused by a new cluster", BREAKS | {"wide": 0, "replaced": NEW}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_kind_of_refusal_occurs_and_is_judged_correctly(state: str, changes: dict[str, Any]) -> None:
    for seed in range(1, WORLDS_MAX + 1):
        verdict = run_seed(seed, changes=MUTANT_DEFAULTS | changes)
        assert not verdict.failure, f"seed {seed}: {verdict.failure}"
        if verdict.coverage[state]:
            return
    pytest.fail(f"none of {WORLDS_MAX} worlds has reached it")
