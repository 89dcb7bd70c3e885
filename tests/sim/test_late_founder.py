"""A cluster serves without a founder, whatever else happens meanwhile, and records it once it has started."""

from typing import Any

import pytest

from ..support.tiers import mostly_deep
from .late_founder import AFTER_FAULTS
from .swarm import MUTANT_DEFAULTS, run_seed

pytestmark = pytest.mark.slow

WORLDS_MAX = 40
ABSENT = {"late_founder": AFTER_FAULTS, "nodes": 3, "clients": 1, "wide": 0}


@pytest.mark.parametrize(
    ("state", "changes"),
    mostly_deep(
        [
            ("a grant at the baseline while a founder is absent", {}),
            ("the latest version after a late founder has started", {}),
            ("a change of members while a founder is absent", {"members": 60, "hurried": 1}),
            ("a directory lost while a founder is absent", {"careless": 100, "hurried": 1}),
        ]
    ),
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_every_guarantee_holds_with_a_late_founder(state: str, changes: dict[str, Any]) -> None:
    for seed in range(1, WORLDS_MAX + 1):
        verdict = run_seed(seed, changes=MUTANT_DEFAULTS | ABSENT | changes)
        assert not verdict.failure, f"seed {seed}: {verdict.failure}"
        if verdict.coverage[state]:
            return
    pytest.fail(f"none of {WORLDS_MAX} worlds has reached it")
