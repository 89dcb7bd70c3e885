"""Each limit on the number of records is reported as a condition, which the alert rules rely on."""

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.diagnostics.capacity import diagnose_capacity
from lessor.core.wire.requests import StatusResponse

LIMITS = {
    "sessions": limits.SESSIONS_MAX,
    "held": limits.CLAIMS_MAX,
    "waiting": limits.CLAIMS_MAX,
    "registers": limits.REGISTERS_MAX,
    "semaphores": limits.SEMAPHORES_MAX,
    "pins": limits.PINS_MAX,
    "namespaces": limits.NAMESPACES_MAX,
}


@pytest.mark.parametrize("kind", LIMITS)
@pytest.mark.parametrize(("percent", "expected"), [(50, []), (90, ["state_nearly_full"]), (100, ["state_full"])])
def test_a_limit_is_reported(kind, percent, expected):
    counts = dict.fromkeys(LIMITS, 0) | {kind: LIMITS[kind] * percent // 100}
    status = StatusResponse(1, 1, "", "", "leader", NO_BALLOT, 1, "", 0, 0, 0, revision=0, counters=(), **counts)
    assert [condition.name for condition in diagnose_capacity(status)] == expected
