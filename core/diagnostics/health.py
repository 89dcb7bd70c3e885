"""Tracks what only shows over time: whether the roles of a node respond, and whether it keeps up with the log."""

from collections import deque
from typing import Final

from ..ballot import NO_BALLOT, Ballot
from ..effects import Role
from ..value import value
from .diagnosis import Vitals

ROLES: Final = (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER, Role.EXPIRY_TIMER)

DEAD_AFTER: Final = 30
"""Seconds without a sign of life of a role until the node counts as dead. A restart costs more than a wait: a role may
be writing much to a slow disk, or installing a large snapshot."""

BUSY_AFTER: Final = 5
"""Seconds without a sign of life of a role until the node does not count as ready."""

START_WITHIN: Final = 900
"""Seconds in which a node must have opened its data. It reads and checks all of it, so this is far longer."""


@value
class Standing:
    """What a node knows about the cluster, and how far it has applied the log."""

    leader: Ballot  # under which a node leads, as far as known
    term: Ballot  # the last one whose beginning was applied
    watermark: tuple[Ballot, int]  # what the last leader said: up to which slot the log is chosen
    applied_upto: int


class Health:
    """Judges one node. Its seconds are those in which the node runs: a machine that stalls harms no verdict."""

    def __init__(self, node: int) -> None:
        """Start with a node whose roles have not started."""
        self.node = node
        # These two never change their size, since several threads use them.
        self._silent: dict[Role, int | None] = dict.fromkeys(ROLES)  # full seconds since it was asked; None: it starts
        self._asked = dict.fromkeys(ROLES, False)
        self._chosen: deque[int] = deque(maxlen=2)  # up to which slot the log was chosen, one second ago and now

    @property
    def started(self) -> bool:
        """Whether all roles have started."""
        return None not in self._silent.values()

    def answered(self, role: Role) -> None:
        """Note a sign of life. Any thread may call this."""
        self._silent[role] = 0
        self._asked[role] = False

    def second(self, standing: Standing | None) -> list[Role]:
        """Note that a second has passed. Return the roles to ask for a sign of life: one question each is enough."""
        for role, seconds in self._silent.items():
            if seconds is not None and self._asked[role]:
                self._silent[role] = seconds + 1
        if standing is not None and self._hears_the_leader(standing):
            self._chosen.append(standing.watermark[1])
        else:
            self._chosen.clear()
        free = [role for role in ROLES if not self._asked[role]]
        for role in free:
            self._asked[role] = True
        return free

    def unresponsive(self, limit: int) -> tuple[tuple[Role, int], ...]:
        """Return the roles that have been silent for at least `limit` seconds, each with its seconds."""
        silent = self._silent.items()
        return tuple([(role, seconds) for role, seconds in silent if seconds is not None and seconds >= limit])

    def vitals(self, standing: Standing | None) -> Vitals:
        """Return how the node is now."""
        unresponsive = self.unresponsive(BUSY_AFTER)
        if standing is None or not self.started:
            return Vitals(starting=True, unresponsive=unresponsive)
        if standing.leader == NO_BALLOT:
            return Vitals(unresponsive=unresponsive)
        hears = self._hears_the_leader(standing)
        earlier = next(iter(self._chosen.copy()), standing.watermark[1])  # another thread may be in `second`
        behind = hears and standing.applied_upto < earlier
        new_leader = not behind and (standing.term < standing.leader or not hears)
        return Vitals(unresponsive=unresponsive, new_leader=new_leader, behind=behind)

    def _hears_the_leader(self, standing: Standing) -> bool:
        return standing.leader.node == self.node or standing.watermark[0] >= standing.leader
