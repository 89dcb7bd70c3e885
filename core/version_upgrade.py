"""When a leader raises the version of the replicated state: while every member runs a release that knows the new one.

What a member said earlier in the term proves nothing, since it may have gone back to the older release. It only makes
the leader ask: all members must then respond to one and the same query.
"""

from . import limits
from .ballot import Ballot
from .effects import Address, Effects, Role
from .wire import versions
from .wire.commands import Command, Upgrade
from .wire.encoding import encode
from .wire.entries import Voter
from .wire.messages import VersionQuery, VersionReport


class VersionUpgrade:
    """What the leader of one term knows of the releases of the members."""

    def __init__(self, ballot: Ballot, incarnation: int) -> None:
        """Begin the term of `ballot`, whose node runs on the directory `incarnation`."""
        self.leaving = 0
        """An unresponsive member that an operator wants to remove or replace. Otherwise a founder that never started
        would keep the state at version 1, in which members cannot change."""
        self._ballot = ballot
        self._incarnation = incarnation
        self._announced: dict[int, int] = {}  # by peer; older releases would log the query as malformed
        self._queries: dict[int, dict[int, VersionReport]] = {}  # by the time they were sent: the responses by node
        self._query_at_ms = 0
        self._proposed = 0

    def hear(self, node: int, version: int) -> None:
        """Note which version a peer says that it knows."""
        self._announced[node] = version

    def receive(self, report: VersionReport) -> None:
        """Note the response of a peer."""
        if report.ballot == self._ballot and report.sent_ms in self._queries:
            self._queries[report.sent_ms][report.node] = report

    def tick(self, now_ms: int, version: int, members: tuple[int, ...], random: float, effects: Effects) -> list[bytes]:
        """Query the peers if it is time to. Return the command that raises `version`, once they have all responded."""
        node = self._ballot.node
        leaving = self.leaving if version < versions.MEMBERS_CHANGE else 0
        target = versions.MEMBERS_CHANGE if leaving else versions.LATEST
        peers = [member for member in members if member not in (node, leaving)]
        if self._proposed > version or any(self._announced.get(peer, 0) < versions.LATEST for peer in peers):
            return []
        self._queries = {
            at: reports for at, reports in self._queries.items() if now_ms - at < limits.VERSION_QUERY_VALID_MS
        }
        if now_ms >= self._query_at_ms:
            self._query_at_ms = now_ms + limits.VERSION_QUERY_EVERY_MS
            self._queries[now_ms] = {
                node: VersionReport(self._ballot, node, now_ms, versions.LATEST, self._incarnation)
            }
            for peer in peers:
                effects.send(Address(peer, Role.PROPOSER), VersionQuery(self._ballot, now_ms))
        for reports in self._queries.values():
            if all(peer in reports and reports[peer].version >= target for peer in peers):
                self._proposed = target
                voters = () if leaving else tuple([Voter(each, "", reports[each].incarnation) for each in members])
                identity = 1 + int(random * 2**53)
                return [encode(Command(0, 0, 0, 0, Upgrade(target, identity, voters)))]
        return []
