"""How long a leader waits for slots to be chosen before it lets another node lead."""

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..effects import Role


class LeaderPatience:
    """Waits longer where disks are slow, and where the other nodes did no better."""

    def __init__(self) -> None:
        """Start without experience."""
        self.wait_ms = 0
        self._progress_at_ms = 0  # when a slot was last chosen, or the first open one proposed
        self._stepped_down_at_ms: int | None = None
        self._applied_upto = 0  # when it stepped down

    def begin(self, now_ms: int, promise_ms: int) -> None:
        """Set `wait_ms` for a new term, whose election showed how long this node's disk takes to promise."""
        self._progress_at_ms = now_ms
        stepped_down = self._stepped_down_at_ms
        again = stepped_down is not None and now_ms - stepped_down < limits.LEADER_STUCK_AGAIN_MS
        # a slot may wait for the previous commit, its own commit and one of the learner
        self.wait_ms = max(limits.LEADER_STUCK_MS, 4 * promise_ms, 2 * self.wait_ms if again else 0)

    def progress(self, now_ms: int) -> None:
        """Note that a slot was chosen."""
        self._progress_at_ms = now_ms

    def stuck_ms(self, now_ms: int, stalled_ms: int, *, slots_open: bool) -> int:
        """Return for how long no slot was chosen, without a time in which the whole node did not run."""
        self._progress_at_ms = self._progress_at_ms + stalled_ms if slots_open else now_ms
        return now_ms - self._progress_at_ms

    def step_down(self, now_ms: int, applied_upto: int) -> None:
        """Note that the node stepped down, since nothing was chosen."""
        self._stepped_down_at_ms, self._applied_upto = now_ms, applied_upto

    def hear(self, now_ms: int, chosen_upto: int) -> None:
        """Learn what was chosen under another leader. If that was soon, it was right to step down."""
        stepped_down = self._stepped_down_at_ms
        soon = stepped_down is not None and now_ms - stepped_down < limits.LEADER_STUCK_MS
        if soon and chosen_upto > self._applied_upto:
            self._stepped_down_at_ms = None


# Whether the roles of a leader's node that have no disk still answer. The others are healthy if slots get chosen.

ROLES_WITHOUT_DISK = (Role.GATEWAY, Role.EXPIRY_TIMER)


class RoleLiveness:
    """Remembers when each of these roles was asked, and whether it has answered since."""

    def __init__(self) -> None:
        """Start without questions."""
        self._answered: dict[Role, bool] = {}  # missing if it never did: it may not have started yet
        self._asked_at_ms: dict[Role, int] = {}

    def answer(self, role: Role) -> None:
        """Note that a role has answered."""
        self._answered[role] = True

    def ask(self, now_ms: int) -> list[Role]:
        """Return the roles that must be asked now. None is asked again before it has answered."""
        due = []
        for role in ROLES_WITHOUT_DISK:
            asked_at_ms = self._asked_at_ms.get(role)
            answered = self._answered.get(role, True)
            if asked_at_ms is None or (answered and now_ms - asked_at_ms >= limits.ROLE_ASKED_EVERY_MS):
                self._asked_at_ms[role] = now_ms
                if role in self._answered:
                    self._answered[role] = False
                due.append(role)
        return due

    def hung(self, now_ms: int) -> Role | None:
        """Return a role that hangs, if there is one."""
        for role, answered in self._answered.items():
            if not answered and now_ms - self._asked_at_ms[role] >= limits.ROLE_SILENT_MS:
                return role
        return None

    def stall(self, for_ms: int) -> None:
        """Forgive a time in which the whole node did not run."""
        self._asked_at_ms = {role: at_ms + for_ms for role, at_ms in self._asked_at_ms.items()}


# When a node leaves an election to the others, though it hears no leader.


class Abstention:
    """Abstains after nothing was chosen under this node, and once for each leader that this node is far behind."""

    def __init__(self) -> None:
        """Start without a reason to abstain."""
        self._until_ms: int | None = None
        self._leader = NO_BALLOT  # the last one heard
        self._chosen_upto = 0  # as that leader said
        self._yielded_after = NO_BALLOT  # the last leader after which this node let the others stand first

    def begin(self, now_ms: int) -> None:
        """Abstain for a while: this node stepped down, since nothing was chosen."""
        self._until_ms = now_ms + limits.LEADER_REST_MS

    def end(self) -> None:
        """Note that slots are chosen again."""
        self._until_ms = None

    def hear(self, leader: Ballot, chosen_upto: int) -> None:
        """Learn from a leader what is chosen."""
        self._leader, self._chosen_upto = leader, chosen_upto

    def lasts(self, now_ms: int) -> bool:
        """Return whether this node still abstains after it stepped down."""
        return self._until_ms is not None and now_ms < self._until_ms

    def yields(self, applied_upto: int) -> bool:
        """Return whether to let the others stand first, since this node is far behind: once for each leader."""
        if self._leader == self._yielded_after or self._chosen_upto - applied_upto <= limits.ELECTION_BEHIND_SLOTS:
            return False
        self._yielded_after = self._leader
        return True
