"""What `lessor doctor` concludes from what it saw: pure functions."""

from collections.abc import Callable
from typing import Final

from . import diagnosed, machines, reaching, working_together
from .seen import LEVELS, Cluster, Finding, Seen

CHECKS: Final[tuple[Callable[[Cluster], list[Finding]], ...]] = (
    reaching.endpoints,
    reaching.identity,
    diagnosed.conditions,
    working_together.leader,
    working_together.peers,
    reaching.feed,
    working_together.releases,
    working_together.progress,
    machines.clocks,
    machines.disks,
    machines.descriptors,
)


def findings(seen: Seen) -> list[Finding]:
    """Return everything that is worth a line, the worst first."""
    cluster = Cluster(seen)
    found = [finding for check in CHECKS for finding in check(cluster)]
    return sorted(found, key=lambda finding: LEVELS.index(finding.level))
