"""What a leader knows of its followers: which it has heard lately, and how much each has applied."""

from collections.abc import Iterable

from .. import limits
from ..ballot import Ballot
from ..effects import Address, Effects, Role
from ..wire import versions
from ..wire.codec import encode
from ..wire.commands import Command, Upgrade
from ..wire.entries import Voter
from ..wire.messages import HeartbeatAnswer, KnownVersion, VersionQuery, VersionReport


class Followers:
    """The followers of one term."""

    def __init__(self) -> None:
        """Start without followers."""
        self._heard: dict[int, None] = {}  # since the last tick
        self._heard_at_ms: dict[int, int] = {}
        self._applied: dict[int, int] = {}  # up to which slot, as its last answer in this term says

    def begin(self, now_ms: int, peers: Iterable[int]) -> None:
        """Begin a term, as if all peers had just been heard."""
        self._heard, self._applied = {}, {}
        self._heard_at_ms = dict.fromkeys(peers, now_ms)

    def hear(self, node: int, applied_upto: int) -> None:
        """Note the answer of a follower."""
        self._heard[node] = None
        self._applied[node] = applied_upto

    def tick(self, now_ms: int, *, stalled: bool) -> None:
        """Give the answers since the last tick a time. After a stall of the leader, count all as heard."""
        for node in self._heard_at_ms:
            if stalled or node in self._heard:
                self._heard_at_ms[node] = now_ms
        self._heard = {}

    def lately(self, now_ms: int) -> list[int]:
        """Return the followers that were heard lately. One that was silent for longer may follow another leader."""
        patience_ms = limits.ELECTION_TIMEOUT_MIN_MS + limits.ELECTION_TIMEOUT_SPREAD_MS
        return [node for node, at_ms in self._heard_at_ms.items() if now_ms - at_ms < patience_ms]

    def most_advanced(self) -> int:
        """Return the follower that has applied most, 0 if none has answered."""
        return max(self._applied, key=self._applied.__getitem__, default=0)


# What a follower tells its leader when it hears a heartbeat.


class FollowerReports:
    """Answers heartbeats, and tells a leader with an older version which one this node knows."""

    def __init__(self, node: int) -> None:
        """Start without a leader."""
        self.node = node
        self.begin()

    def begin(self) -> None:
        """Tell everything to a new leader."""
        self._applied_upto = -1
        self._answer_at_ms = 0
        self._tell_version_at_ms = 0

    def due(self, ballot: Ballot, now_ms: int, applied_upto: int, version: int) -> list[HeartbeatAnswer | KnownVersion]:
        """Return what the leader must be told now. An idle follower answers only some heartbeats."""
        reports: list[HeartbeatAnswer | KnownVersion] = []
        if applied_upto != self._applied_upto or now_ms >= self._answer_at_ms:
            self._applied_upto = applied_upto
            self._answer_at_ms = now_ms + limits.HEARTBEAT_ANSWERED_EVERY_MS
            reports.append(HeartbeatAnswer(ballot, self.node, applied_upto))
        if version < versions.LATEST and now_ms >= self._tell_version_at_ms:
            self._tell_version_at_ms = now_ms + limits.TELL_VERSION_EVERY_MS
            reports.append(KnownVersion(self.node, versions.LATEST))
        return reports


# When a leader raises the version of the replicated state: while every member runs a release that knows the new one.
#
# What a member said earlier in the term proves nothing, since it may have gone back to the older release. It only makes
# the leader ask: all members must then respond to one and the same query.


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
