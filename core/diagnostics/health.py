"""Tracks health over time: whether a node's roles are responding, and whether it is keeping up with the log."""

from collections import deque
from itertools import pairwise
from typing import Final

from ..ballot import NO_BALLOT, Ballot
from ..effects import Role
from ..value import value
from .diagnosis import Vitals

ROLES: Final = (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER, Role.EXPIRY_TIMER)

LIVENESS_TIMEOUT_S: Final = 30
"""How long a role may be unresponsive before the node is considered dead. Waiting is cheaper than restarting: the role
may be writing a lot to a slow disk, as when it commits a large snapshot."""

READINESS_TIMEOUT_S: Final = 5
"""How long a role may be unresponsive before the node is considered not ready."""

STARTUP_TIMEOUT_S: Final = 900
"""How long a node may take to open its data. This is much longer than the other timeouts, because the node reads and
verifies all its data at startup."""

LONG_OUTAGE_S: Final = 600
"""How long a node must be without a leader before it mentions disaster recovery: longer than servers take to reboot."""

LAG_WINDOW_S: Final = 10
"""Expiry lags if the lease clock has lost time in at least half of this many seconds. A single stall does not count."""

LAG_MS_PER_S_MIN: Final = 50
"""The smallest average loss that is reported."""


@value
class ReplicationProgress:
    """A node's view of the cluster's leadership, and how far it has applied the log."""

    leader: Ballot  # the current leader's ballot, if known
    term: Ballot  # the latest term whose `Lead` entry has been applied
    watermark: tuple[Ballot, int]  # the ballot and highest chosen slot last announced by a leader
    applied_upto: int
    skipped_ms: int = 0  # the total time that the lease clock has lost while this node was the leader


class HealthTracker:
    """Tracks one node's health. It counts ticks rather than elapsed time, so a process pause is not a fault."""

    def __init__(self, node: int) -> None:
        self.node = node
        # Several threads use these two dicts, so their keys never change.
        self._unresponsive_s: dict[Role, int | None] = dict.fromkeys(ROLES)  # None until the role has started
        self._probe_pending = dict.fromkeys(ROLES, False)
        self._recent_chosen: deque[int] = deque(maxlen=2)  # the chosen slot one second ago, and now
        self._leaderless_s = 0
        self._recent_skipped_ms: deque[int] = deque(maxlen=LAG_WINDOW_S + 1)

    @property
    def started(self) -> bool:
        """Whether all roles have started."""
        return None not in self._unresponsive_s.values()

    def record_response(self, role: Role) -> None:
        """Record that a role is alive. Safe to call from any thread."""
        self._unresponsive_s[role] = 0
        self._probe_pending[role] = False

    def tick(self, progress: ReplicationProgress | None) -> list[Role]:
        """Advance by one second, and return the roles to probe: those without an outstanding probe."""
        for role, seconds in self._unresponsive_s.items():
            if seconds is not None and self._probe_pending[role]:
                self._unresponsive_s[role] = seconds + 1
        if progress is not None and self._is_in_touch_with_leader(progress):
            self._recent_chosen.append(progress.watermark[1])
        else:
            self._recent_chosen.clear()
        if progress is not None and progress.leader.node == self.node:
            self._recent_skipped_ms.append(progress.skipped_ms)
        else:
            self._recent_skipped_ms.clear()
        is_leaderless = progress is not None and progress.leader == NO_BALLOT
        self._leaderless_s = self._leaderless_s + 1 if is_leaderless else 0
        to_probe = [role for role in ROLES if not self._probe_pending[role]]
        for role in to_probe:
            self._probe_pending[role] = True
        return to_probe

    def unresponsive_roles(self, limit: int) -> tuple[tuple[Role, int], ...]:
        """Return the roles that have been unresponsive for at least `limit` seconds, and for how long."""
        durations = self._unresponsive_s.items()
        return tuple([(role, seconds) for role, seconds in durations if seconds is not None and seconds >= limit])

    def vitals(self, progress: ReplicationProgress | None) -> Vitals:
        unresponsive = self.unresponsive_roles(READINESS_TIMEOUT_S)
        if progress is None or not self.started:
            return Vitals(starting=True, unresponsive=unresponsive)
        if progress.leader == NO_BALLOT:
            return Vitals(unresponsive=unresponsive, long_outage=self._leaderless_s >= LONG_OUTAGE_S)
        in_touch = self._is_in_touch_with_leader(progress)
        # Copy first, because another thread may be in `tick`.
        previously_chosen = next(iter(self._recent_chosen.copy()), progress.watermark[1])
        behind = in_touch and progress.applied_upto < previously_chosen
        new_leader = not behind and (progress.term < progress.leader or not in_touch)
        return Vitals(unresponsive=unresponsive, new_leader=new_leader, behind=behind, expiry_lag_ms=self._lag_ms())

    def _lag_ms(self) -> int:
        """Return how much the lease clock loses per second, or 0 if the loss is brief or small."""
        losses = [after - before for before, after in pairwise(self._recent_skipped_ms.copy())]
        if 2 * sum(loss > 0 for loss in losses) < LAG_WINDOW_S:
            return 0
        mean_ms = min(sum(losses) // len(losses), 1_000)  # a stall also delays the ticks
        return mean_ms if mean_ms >= LAG_MS_PER_S_MIN else 0

    def _is_in_touch_with_leader(self, progress: ReplicationProgress) -> bool:
        return progress.leader.node == self.node or progress.watermark[0] >= progress.leader
