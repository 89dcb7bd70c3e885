"""When a leader should step down, and when a node should stay out of an election.

These rules affect only liveness. Paxos is safe no matter which node is the leader, or how many nodes believe that they
are.
"""

from typing import Final

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..effects import Role

DISKLESS_ROLES: Final = (Role.GATEWAY, Role.EXPIRY_TIMER)

RECENT_WAITS: Final = 4
"""How many waits for a slot the timeout follows. Slots in flight together may be chosen together, with no wait."""


class ProgressTimeout:
    """How long a leader waits for a slot to be chosen before it steps down.

    The timeout is longer if the leader's promise or its latest slots were slow, until a slot is chosen promptly. It
    doubles if this node is re-elected soon after stepping down and no other leader made prompt progress in between. The
    proposer adds the time that large slots need for their transfer.
    """

    def __init__(self) -> None:
        self._base_ms = 0
        self._waits_ms: tuple[int, ...] = ()
        self._progress_at_ms = 0  # when a slot was last chosen, or the first in-flight slot was proposed
        self._stepped_down_at_ms: int | None = None
        self._applied_upto = 0  # as of the last step-down

    def start_term(self, now_ms: int, promise_ms: int, peers_ms: int) -> None:
        """Set the timeout for a new term.

        `promise_ms` is how long this node's disk took to store its promise. `peers_ms` is how long the peers then took
        to give theirs, which counts as the first wait: like a slot, it needs a round trip and their disks.
        """
        self._progress_at_ms = now_ms
        stepped_down_ms = self._stepped_down_at_ms
        repeated = stepped_down_ms is not None and now_ms - stepped_down_ms < limits.LEADER_STUCK_WINDOW_MS
        # A slot may have to wait for three commits: the previous one, its own, and one by the learner.
        timeout_ms = max(limits.LEADER_STUCK_MS, 4 * promise_ms, 2 * self._base_ms if repeated else 0)
        self._base_ms, self._waits_ms = min(timeout_ms, limits.LEADER_STUCK_MS_MAX), (peers_ms,)

    @property
    def timeout_ms(self) -> int:
        return min(max(self._base_ms, 4 * max(self._waits_ms, default=0)), limits.LEADER_STUCK_MS_MAX)

    def record_progress(self, now_ms: int, proposed_at_ms: int) -> None:
        """Record that slots have been chosen, the last of which was first proposed at `proposed_at_ms`."""
        if now_ms - proposed_at_ms < limits.PROMPT_SLOT_MS:
            # Whatever was slow before, such as a lost packet, is over, and must not prolong the outage of a hung disk.
            # Doubling stays for a while, because it is for stalls that return between prompt slots.
            self._waits_ms, stepped_down_ms = (), self._stepped_down_at_ms
            if stepped_down_ms is None or now_ms - stepped_down_ms >= limits.LEADER_STUCK_WINDOW_MS:
                self._base_ms = limits.LEADER_STUCK_MS
        else:
            self._waits_ms = (*self._waits_ms, now_ms - self._progress_at_ms)[-RECENT_WAITS:]
        self._progress_at_ms = now_ms

    def stuck_ms(self, now_ms: int, stalled_ms: int, *, has_slots_in_flight: bool) -> int:
        """Return how long the leader has gone without a slot being chosen, not counting node-wide stalls."""
        self._progress_at_ms = self._progress_at_ms + stalled_ms if has_slots_in_flight else now_ms
        return now_ms - self._progress_at_ms

    def record_step_down(self, now_ms: int, applied_upto: int) -> None:
        self._stepped_down_at_ms, self._applied_upto = now_ms, applied_upto

    def record_heartbeat(self, now_ms: int, chosen_upto: int) -> None:
        """Reset the backoff if another leader made progress soon after this node stepped down."""
        stepped_down_ms = self._stepped_down_at_ms
        soon = stepped_down_ms is not None and now_ms - stepped_down_ms < limits.LEADER_STUCK_MS
        if soon and chosen_upto > self._applied_upto:
            self._stepped_down_at_ms = None


class RoleLiveness:
    """Pings the diskless roles on the leader's node. The other roles prove their liveness by getting slots chosen."""

    def __init__(self) -> None:
        self._responded: dict[Role, bool] = {}  # omits roles that have never responded: they may still be starting
        self._pinged_at_ms: dict[Role, int] = {}

    def record_response(self, role: Role) -> None:
        self._responded[role] = True

    def record_work(self, role: Role, now_ms: int) -> None:
        """Restart the timeout of a role that is evidently working through the messages ahead of its ping."""
        if not self._responded.get(role, True):
            self._pinged_at_ms[role] = now_ms

    def take_due_pings(self, now_ms: int) -> list[Role]:
        """Return the roles to ping now. Each role has at most one outstanding ping."""
        due = []
        for role in DISKLESS_ROLES:
            pinged_ms = self._pinged_at_ms.get(role)
            responded = self._responded.get(role, True)
            if pinged_ms is None or (responded and now_ms - pinged_ms >= limits.ROLE_CHECK_INTERVAL_MS):
                self._pinged_at_ms[role] = now_ms
                if role in self._responded:
                    self._responded[role] = False
                due.append(role)
        return due

    def hung_role(self, now_ms: int) -> Role | None:
        """Return a role whose ping has timed out, if there is one."""
        for role, responded in self._responded.items():
            if not responded and now_ms - self._pinged_at_ms[role] >= limits.ROLE_TIMEOUT_MS:
                return role
        return None

    def discount_stall(self, stalled_ms: int) -> None:
        """Extend the timeouts by the duration of a node-wide stall."""
        self._pinged_at_ms = {role: at_ms + stalled_ms for role, at_ms in self._pinged_at_ms.items()}


class Abstention:
    """Keeps a node out of elections after it has stepped down for lack of progress, or while it is far behind."""

    def __init__(self) -> None:
        self._until_ms: int | None = None
        self._leader = NO_BALLOT  # the ballot of the last heartbeat
        self._chosen_upto = 0  # according to that heartbeat
        self._yielded_after = NO_BALLOT  # the value of `_leader` when this node last let others campaign first

    def start(self, now_ms: int) -> None:
        self._until_ms = now_ms + limits.LEADER_COOLDOWN_MS

    def stop(self) -> None:
        """Stop abstaining, because slots are being chosen again."""
        self._until_ms = None

    def is_active(self, now_ms: int) -> bool:
        """Return whether this node is still abstaining after stepping down."""
        return self._until_ms is not None and now_ms < self._until_ms

    def record_heartbeat(self, leader: Ballot, chosen_upto: int) -> None:
        self._leader, self._chosen_upto = leader, chosen_upto

    def yield_if_behind(self, applied_upto: int) -> bool:
        """Return whether to let others campaign first. A node yields once per leader, so elections cannot stall."""
        if self._leader == self._yielded_after or self._chosen_upto - applied_upto <= limits.ELECTION_LAG_SLOTS:
            return False
        self._yielded_after = self._leader
        return True
