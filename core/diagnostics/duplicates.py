"""Detects a member of which a copy runs, or has run, as when an image of its machine is booted.

Both processes have the member's incarnation, but each has its own boot ID. Peers ignore the one with the lower boot
count, even after the other has stopped (see `paxos/rollback.py`).
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from ..ballot import quorum
from ..members.membership import format_nodes
from ..paxos.rollback import Peer
from ..text import LOST_MAJORITY_HELP
from ..wire.requests import Condition, StatusResponse
from .conditions import ConditionKind

WINDOW_CHECKS: Final = 5
OVERLAP_CHECKS: Final = 3
"""In how many checks of the window a boot must be heard although it has a successor. After a restart, the last packets
of the previous boot fall into one or two."""

BOOTS_MAX: Final = 64
"""How many boots are remembered between two checks. Each running member has one."""


class BootWatch:
    """Finds the peers of which an earlier boot is still running. Any thread may call `hear`."""

    def __init__(self) -> None:
        self.duplicates: tuple[tuple[int, bool], ...] = ()
        """Each such peer, and whether the later boot is running too."""
        self._heard: set[tuple[Peer, int]] = set()
        self._outlived: deque[dict[tuple[Peer, int], bool]] = deque(maxlen=WINDOW_CHECKS)

    def hear(self, peer: Peer, boot_id: int) -> None:
        """Record a packet from a member. `boot_id` is 0 if the packet does not say."""
        if boot_id and len(self._heard) < BOOTS_MAX:
            self._heard.add((peer, boot_id))

    def check(self, is_ignored: Callable[[Peer, int], bool]) -> None:
        """Evaluate the packets since the last check. Members send one at least every second."""
        heard, self._heard = sorted(self._heard.copy()), set()
        latest = dict(heard)
        self._outlived.append(
            {(peer, boot): boot < latest[peer] for peer, boot in heard if boot < latest[peer] or is_ignored(peer, boot)}
        )
        counts = Counter([boot for outlived in self._outlived for boot in outlived])
        duplicates: dict[int, bool] = {}
        for (peer, boot), count in counts.items():
            if count >= OVERLAP_CHECKS:
                has_rival = any(outlived.get((peer, boot)) for outlived in self._outlived)
                duplicates[peer[0]] = duplicates.get(peer[0], False) or has_rival
        self.duplicates = tuple(sorted(duplicates.items()))


def diagnose_duplicates(duplicates: Iterable[tuple[int, bool]]) -> list[Condition]:
    """Return the conditions for one node's `BootWatch.duplicates`. It cannot know whether it has been copied itself."""
    remedy = "stop the copy for good, restart nothing, and run `lessor doctor` with all members' endpoints"
    causes = {
        node: f"two running processes are node {node}: one has a copy of the other's data directory"
        if has_rival
        else f"node {node} is running, but is ignored, because a copy of its data directory has been started"
        for node, has_rival in duplicates
    }
    return [ConditionKind.DUPLICATE_MEMBER.create(node, cause, remedy) for node, cause in causes.items()]


def merge_duplicates(members: Sequence[StatusResponse], size: int) -> list[Condition]:
    """Return one condition for each member that any other has reported, in a cluster of `size` members.

    A restart is no remedy: once the copy has voted, the original looks like a disk that was rolled back.
    """
    reported = [condition for status in members for condition in status.conditions]
    causes = {each.node: each.cause for each in reported if each.name == ConditionKind.DUPLICATE_MEMBER}
    heard = {member.node for status in members for member in status.members if member.heard}
    has_majority = len((heard | {status.node for status in members}) - causes.keys()) >= quorum(size)
    conditions = []
    for node, cause in sorted(causes.items()):
        if has_majority:
            remedy = (
                f"stop the copy for good. Then stop node {node}, move its data aside, start it with --join on an empty "
                f"directory, and run `lessor member replace {node}`"
            )
        elif size - len(causes) >= quorum(size):
            remedy = (
                f"stop the copy for good, keep the data of node {node}, bring back the members that are down, and "
                f"check again. If their data is lost, follow {LOST_MAJORITY_HELP}"
            )
        else:
            source = max(members, key=lambda status: (status.applied_upto, status.node not in causes)).node
            remedy = (
                f"stop the copies for good, and do not restart node {format_nodes(causes)}: too few members remain for "
                f"a replacement. Stop all nodes, save the original data of node {source} with `lessor backup FILE "
                "--from-data DIR`, and restore that on all nodes (see `lessor restore --help`)"
            )
        conditions.append(ConditionKind.DUPLICATE_MEMBER.create(node, cause, remedy))
    return conditions
