"""No simulated client is served below the baseline, so the recorded logs must notice if an older rule changes."""

import pytest

from lessor.core.wire import versions

from ...support.tiers import mostly_deep
from .test_versions import RECORDED_VERSIONS, RECORDER, read_logs

pytestmark = pytest.mark.slow

GATES = (
    "REASON_CODES END_SESSION_BREAKS_LEASES SPACE_RECLAMATION HOLDER_IDENTITY "
    "BOUNDED_WORK DOWNTIME_ENDS_SESSIONS_FIRST MARKS RESERVES ABSENCES POOL_WAITS COMBINED_LIMITS SHORT_ESTIMATES "
    "CLOCK_TOKENS"
).split()
"""The rules that the recorded logs reach. The others have unit tests, such as `test_earlier_rules.py`."""


@pytest.mark.parametrize("gate", mostly_deep(GATES, keep=2))
def test_a_rule_that_is_applied_to_older_entries_changes_a_recorded_log(
    gate: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = [version for version in reversed(RECORDED_VERSIONS) if version < getattr(versions, gate)]
    monkeypatch.setattr(versions, gate, versions.FIRST)
    logs = (log for version in older for log in read_logs(version))
    assert any(RECORDER["replay"](entries) != (digest, snapshot) for entries, digest, snapshot in logs)
