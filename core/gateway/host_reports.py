"""What the node of a local directory learns from its kernel, and how the gateway gets it into the log.

A report says which clients have died, which leases have a live holder and, once in a node's life, how long no node was
running. That downtime moves the lease clock forward, so a lease renewed by this node before the jump would expire early
(P3, P4 in docs/reference/guarantees.md). The gateway therefore holds all requests back until the first report has been
applied. The leases of live holders are renewed before the jump, but for a TTL that begins after it.
"""

from collections import deque
from collections.abc import Sequence

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..state.overdue import HeldLease
from ..value import value
from ..wire import versions
from ..wire.codec import INT_MAX
from ..wire.commands import ReportHost
from ..wire.messages import Summary


@value
class DeadClient:
    """A client whose process has died. Its session ends, unless another client has attached to it since."""

    session: int
    attach: int
    proof: int


@value
class HostReport:
    """From the actor: the clients that have died, the leases to renew, and the time that has passed without a node.

    `downtime_ms` is a lower bound on the real time since an earlier node last wrote a batch to the journal. It counts
    only in the first report to a gateway that awaits it.
    """

    dead: tuple[DeadClient, ...]
    downtime_ms: int = 0
    kept: tuple[HeldLease, ...] = ()


class HostReports:
    """The reports that have yet to be applied. One command is in flight at a time, and outlives the term."""

    def __init__(self, *, awaits_host: bool) -> None:
        self.is_awaited = awaits_host
        """Whether client requests must wait for the first report."""
        self.tag = 0
        """The tag of the command in flight in this term, or 0."""
        self.parts: deque[list[DeadClient | HeldLease]] = deque()
        """The reports, split so that each part fits in a command. The first may be in flight."""
        self._has_report = False
        self._awaited_parts = 0  # how many parts of the first report are left
        self._downtime_ms = 0
        self._advance_to_ms: int | None = None
        self._first_ballot = NO_BALLOT  # the first under which this node has led since it started
        self._start_clock_ms = 0  # a lower bound on the lease clock that earlier nodes left behind

    @property
    def are_applied(self) -> bool:
        return self._has_report and not self.parts

    def add(self, report: HostReport) -> None:
        # A number that the log cannot hold matches no session either.
        dead = [item for item in report.dead if all(0 <= number <= INT_MAX for number in _numbers(item))]
        limit = limits.DEAD_CLIENTS_PER_COMMAND_MAX
        parts = _split(report.kept) + (_split(dead) or ([] if self._has_report else [[]]))
        if not self._has_report and self.is_awaited:
            self._awaited_parts, self._downtime_ms = len(parts), max(0, report.downtime_ms)
        for part in parts:
            # Reports that arrive during a commit share the next one, but none is split just to fill a command.
            if len(self.parts) > max(1, self._awaited_parts) and len(self.parts[-1]) + len(part) <= limit:
                self.parts[-1] += part
            else:
                self.parts.append(part)
        self._has_report = True

    def observe(self, summary: Summary, leading: Ballot) -> None:
        """Track the clock at which the downtime began. `leading` is this node's ballot, if it is the leader.

        The time that this node has counted as leader is left out, because the downtime may cover it too.
        """
        if self._first_ballot == NO_BALLOT:
            self._first_ballot = leading
        if summary.term < self._first_ballot:
            self._start_clock_ms = summary.clock_ms
        elif summary.term == self._first_ballot != NO_BALLOT:
            self._start_clock_ms = summary.base_ms

    def take(self, summary: Summary, leading: Ballot, tag: int) -> ReportHost | None:
        """Return the command to submit under `tag`, if one is due."""
        # Once this leader's `Lead` is applied, so is everything that earlier nodes left in the journal.
        # The only node of a directory upgrades at once, so that even its first report follows the latest rules.
        is_ready = summary.term == leading != NO_BALLOT and summary.version >= versions.LATEST
        if self.tag or not self.parts or not is_ready:
            return None
        if self._advance_to_ms is None:  # computed once, so that applying a command twice changes nothing
            self._advance_to_ms = self._start_clock_ms + self._downtime_ms if self._downtime_ms else 0
        self.tag = tag
        dead = tuple([number for item in self.parts[0] if isinstance(item, DeadClient) for number in _numbers(item)])
        kept = tuple([number for item in self.parts[0] if isinstance(item, HeldLease) for number in _numbers(item)])
        # The jump would end the leases in later parts, so it waits for a part without any. The first report has one.
        return ReportHost(0, dead, kept, self._advance_to_ms) if kept else ReportHost(self._advance_to_ms, dead)

    def on_applied(self) -> None:
        self.tag = 0
        self.parts.popleft()
        self._awaited_parts = max(0, self._awaited_parts - 1)
        self.is_awaited = self._awaited_parts > 0

    def on_term_ended(self) -> None:
        self.tag = 0


def _split(items: Sequence[DeadClient | HeldLease]) -> list[list[DeadClient | HeldLease]]:
    limit = limits.DEAD_CLIENTS_PER_COMMAND_MAX
    return [list(items[start : start + limit]) for start in range(0, len(items), limit)]


def _numbers(item: DeadClient | HeldLease) -> tuple[int, int, int]:
    if isinstance(item, HeldLease):
        return item.token, item.session, item.attach
    return item.session, item.attach, item.proof
