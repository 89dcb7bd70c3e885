"""Validates a membership change with all affected nodes before the leader proposes it.

1. The leader repeatedly sends the planned members to every node (`ChangeCheck`).
2. A new node copies the log without voting.
3. The changed node and the other members probe each other's ports, at the addresses that would be stored.
4. Every node reports (`ChangeReport`). Once nothing blocks the change, the leader proposes `Members`.

The changed node, or subject, is the one being added, removed, replaced or updated. If the change also replaces withheld
addresses (`relocation.py`), each of those members is the subject of a further `ChangeCheck`, and so is probed too.

Nothing is stored before the `Members` entry, so a failed or interrupted change leaves the cluster as it was.
"""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final

from .. import endpoints, limits
from ..ballot import quorum
from ..effects import ClientConnection, DirectAddress, Effects, Role
from ..errors import BadRequest
from ..wire import versions
from ..wire.entries import INITIAL_MEMBERS, Members, Voter
from ..wire.messages import CatchUpFrom, ChangeCheck, ChangeReport, Probe, Summary
from ..wire.requests import ChangeKind, ChangeMember
from ..wire.routing import to_learner, to_proposer
from ..wire.traits import NEEDS_UPGRADE
from .copy_progress import CATCHING_UP
from .membership import format_nodes, is_same_node, plan_change, resolve_voters
from .peer_policy import PeerPolicy
from .relocation import check_not_withheld, describe_bad_replacement, describe_unclaimed, find_replacements

PEER_ROLES: Final = (Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)

_CHECKING: Final = "the nodes are checking the change"


class Participant:
    """Responds to a `ChangeCheck`. Runs on every node: the leader, the other members and the new node."""

    def __init__(self, policy: PeerPolicy) -> None:
        self._policy = policy
        self._attempt = 0
        self._probes: dict[Probe, None] = {}  # received in this attempt
        self._received = False
        self.until_ms: int | None = None  # when the plan expires, unless the leader resends it

    def check(self, check: ChangeCheck, applied_upto: int, effects: Effects) -> None:
        """Send probes, catch up if this node is new, and report back to the leader."""
        settings, membership = self._policy.settings, self._policy.membership
        subject = next((voter for voter in check.members.voters if voter.node == check.subject), None)
        is_subject = subject is not None and is_same_node(
            subject, settings.node, settings.incarnation, joined=settings.joined
        )
        if check.members.epoch <= membership.epoch or not (is_subject or membership.is_voter):
            return
        if check.attempt != self._attempt:
            self._attempt, self._probes = check.attempt, {}
        self._received = True
        self._policy.plan(check.members)
        for voter in check.members.voters:
            is_usable = endpoints.is_valid(voter.endpoint) and self._policy.withheld.may_dial(
                voter.endpoint, membership
            )
            if voter.node != settings.node and (is_subject or voter is subject) and is_usable:
                for role in PEER_ROLES:
                    effects.send(DirectAddress(voter.endpoint, role), Probe(settings.node, check.attempt, int(role)))
        is_new = is_subject and subject is not None and subject.since == check.members.epoch
        if is_new and applied_upto < check.applied_upto:
            effects.send(to_learner(settings.node), CatchUpFrom(check.node, check.applied_upto))
        state = (settings.incarnation, settings.joined, settings.cluster, membership.epoch, applied_upto)
        others = [voter for voter in check.members.voters if voter.node != settings.node]
        configured = any(settings.endpoints.get(voter.node) == voter.endpoint for voter in others)
        report = ChangeReport(settings.node, check.attempt, *state, tuple(self._probes), configured)
        effects.send(to_proposer(check.node), report)

    def receive_probe(self, probe: Probe) -> None:
        has_room = len(self._probes) < limits.NODES_MAX * len(PEER_ROLES)
        if probe.attempt == self._attempt and probe.role in PEER_ROLES and has_room:
            self._probes[probe] = None

    def tick(self, now_ms: int) -> None:
        """Drop a plan that the leader has stopped resending because it was abandoned or has taken effect."""
        if self._received:
            self._received, self.until_ms = False, now_ms + limits.CHANGE_REPORT_TIMEOUT_MS
        elif self.until_ms is not None and now_ms >= self.until_ms:
            self.until_ms = None
            self._policy.plan(INITIAL_MEMBERS)


@dataclass(slots=True)
class _Attempt:
    """A change that the leader is checking."""

    request: ChangeMember
    members: Members
    replaced: dict[int, str]  # the withheld addresses that it replaces with those from --cluster
    heard: Collection[int]  # the peers that were running when the client last polled
    number: int = 0  # random; set on the first tick, along with the timestamps
    started_ms: int = 0
    requested: bool = True  # whether the client has polled since the last tick
    requested_ms: int = 0
    unblocked_ms: int = 0  # the last time at which nothing blocked the change, apart from waiting for a new node
    check_at_ms: int = 0
    target: int = 0  # the slot that the changed node should reach
    target_ms: int = 0  # when `target` was set
    arrived: list[ChangeReport] = field(default_factory=list)  # reports received since the last tick
    reports: dict[int, tuple[ChangeReport, int]] = field(default_factory=dict)  # node -> (report, arrival time)
    is_blocked: bool = False  # as of the last tick
    is_wanted: bool = True  # whether the client has polled since the change was last blocked
    progress: str = _CHECKING
    refusal: str = ""
    proposed: bool = False


class Coordinator:
    """Runs on the leader for one term, and checks each requested membership change before proposing it."""

    def __init__(self, policy: PeerPolicy) -> None:
        self._policy = policy
        self._node = policy.settings.node
        self._attempt: _Attempt | None = None
        self._now_ms = 0

    def request(
        self, request: ChangeMember, client: ClientConnection, *, key_missing: bool, heard: Collection[int]
    ) -> str:
        """Start or continue a change. Return what it is waiting for, or "" once it is in effect.

        `key_missing` means that keys are in use but this node has none for the changed node. `heard` lists the peers
        that it has recently heard from. Raises `BadRequest` if the change is rejected, in which case it had no effect.
        """
        request, membership, attempt = replace(request, number=0), self._policy.membership, self._attempt
        configured, withheld = self._policy.settings.endpoints, self._policy.withheld.find(membership)
        check_not_withheld(request, withheld, configured, self._node)
        members = plan_change(membership.epoch, resolve_voters(membership, configured), request, self._node)
        if members is None:
            return ""
        replacements = find_replacements(members, withheld, configured, self._node, heard)
        if key_missing and request.kind != ChangeKind.REMOVE:
            node = request.node
            raise BadRequest(
                f"no public key found for node {node}; with key files, copy node-{node}.pub to every node first, and "
                f"with a secret, use a node ID of at most {limits.SECRET_NODE_ID_MAX}"
            )
        if self._policy.withheld.is_unclaimed(address := request.endpoint.strip()):
            return describe_unclaimed(request.node, address)  # even the check would disturb the original
        if attempt is not None and attempt.request == request:
            attempt.requested, attempt.is_wanted, attempt.heard = True, not attempt.is_blocked, heard
            if attempt.refusal:
                self._attempt = None
                raise BadRequest(attempt.refusal)
            return attempt.progress
        if attempt is not None and not attempt.refusal and not self._is_abandoned(attempt):
            return f"a membership change for node {attempt.request.node} is in progress"
        voters = [replace(voter, endpoint=replacements.get(voter.node, voter.endpoint)) for voter in members.voters]
        members = replace(members, voters=tuple(voters), key_name=client.key_name, address=client.address)
        self._attempt = _Attempt(request, members, {node: withheld[node] for node in replacements}, heard)
        return self._attempt.progress

    def _is_abandoned(self, attempt: _Attempt) -> bool:
        idle_ms = 0 if attempt.requested else self._now_ms - attempt.requested_ms
        return not attempt.proposed and idle_ms >= limits.CHANGE_ABANDONED_MS

    def receive(self, report: ChangeReport) -> None:
        """Record a report for the next tick."""
        attempt = self._attempt
        if attempt is not None and report.attempt == attempt.number and not (attempt.proposed or attempt.refusal):
            attempt.arrived.append(report)

    @property
    def wake_at_ms(self) -> int | None:
        attempt = self._attempt
        if attempt is None or attempt.proposed:
            return None
        return attempt.requested_ms + limits.CHANGE_ABANDONED_MS if attempt.refusal else attempt.check_at_ms

    def tick(self, now_ms: int, random: float, summary: Summary, effects: Effects) -> None:
        """Propose the change if it has passed the check, reject it if it cannot pass, or else repeat the check."""
        self._now_ms, attempt = now_ms, self._attempt
        if attempt is None or attempt.proposed:
            return
        if attempt.requested:
            attempt.requested, attempt.requested_ms = False, now_ms
        outdated = attempt.members.epoch <= self._policy.membership.epoch
        if outdated or attempt.refusal:
            if outdated or self._is_abandoned(attempt):  # a later request starts afresh: the cause may be fixed by then
                self._attempt = None
            return
        if not attempt.number:
            attempt.number = 1 + int(random * 2**53)
            attempt.started_ms = attempt.unblocked_ms = attempt.target_ms = now_ms
            attempt.target = summary.applied_upto
        reports = self._fresh_reports(attempt)
        blocker = self._describe_blocker(attempt, reports, summary)
        attempt.progress = blocker or self._describe_lag(attempt, reports, summary.applied_upto)
        attempt.is_blocked = bool(blocker)
        if blocker:
            attempt.is_wanted = False
        if not blocker or _has_new_node_stalled(attempt, reports):
            attempt.unblocked_ms = now_ms
        if not attempt.is_wanted:  # a client that gave up on an unsafe change does not expect it to happen later
            if self._is_abandoned(attempt):
                self._attempt = None
                return
            attempt.progress = attempt.progress or _CHECKING
        if not attempt.progress:
            attempt.proposed, attempt.progress = True, "the change is being committed"
            effects.send(to_proposer(self._node), attempt.members)
        elif (
            now_ms - attempt.unblocked_ms >= limits.CHANGE_BLOCKED_MS
            or now_ms - attempt.requested_ms >= limits.CHANGE_MS_MAX
        ):
            attempt.refusal = f"{attempt.progress}. Then run this command again"
        elif now_ms >= attempt.check_at_ms:
            attempt.check_at_ms = now_ms + _check_interval_ms(now_ms - attempt.target_ms)
            members = Members(attempt.members.epoch, attempt.members.voters)
            # A new node binds itself to the cluster's identity, so do not contact it until an upgrade has assigned one.
            planned = [voter.node for voter in members.voters if summary.cluster]
            for subject in dict.fromkeys((attempt.request.node, *attempt.replaced)):
                check = ChangeCheck(self._node, attempt.number, members, subject, summary.applied_upto)
                for node in dict.fromkeys((*self._policy.membership.nodes, *planned)):
                    effects.send(to_proposer(node), check)

    def _fresh_reports(self, attempt: _Attempt) -> dict[int, ChangeReport]:
        """Return the recent reports, ignoring any from a node that is being replaced."""
        voters = {voter.node: voter for voter in attempt.members.voters}
        for report in attempt.arrived:
            voter = voters.get(report.node)
            if voter is None or is_same_node(voter, report.node, report.incarnation, joined=report.joined):
                attempt.reports[report.node] = report, self._now_ms
        attempt.arrived.clear()
        oldest_ms = self._now_ms - limits.CHANGE_REPORT_TIMEOUT_MS
        return {node: report for node, (report, at_ms) in attempt.reports.items() if at_ms > oldest_ms}

    def _describe_blocker(self, attempt: _Attempt, reports: dict[int, ChangeReport], summary: Summary) -> str:
        """Return why the change is currently unsafe and how to fix that, or "" if it is safe."""
        membership, request = self._policy.membership, attempt.request
        others = [voter for voter in attempt.members.voters if voter.node != request.node]
        present = [voter for voter in others if voter.node in reports]
        absent = format_nodes(voter.node for voter in others if voter.node not in reports)
        reports_overdue = self._now_ms - attempt.started_ms >= limits.CHANGE_REPORT_TIMEOUT_MS
        if summary.version < versions.BASELINE:
            return NEEDS_UPGRADE
        if absent and not reports_overdue:
            return f"node {absent} has not responded yet"
        if problem := self._describe_bad_replacement(attempt, reports):
            return problem if reports_overdue else _CHECKING
        # A new node does not count: it might fail before it learns that it is a member.
        count = len(present) + (request.kind == ChangeKind.UPDATE and request.node in reports)
        needed = quorum(len(attempt.members.voters))
        if count < needed and count < len(membership.nodes) and (absent or request.kind != ChangeKind.UPDATE):
            remedy = f"start node {absent} first (on this release) or remove it" if absent else "add another node first"
            return (
                f"the new membership needs {needed} of {len(attempt.members.voters)} members for a majority, but only "
                f"node {format_nodes(voter.node for voter in present) or request.node} would be available; {remedy}"
            )
        for voter in present:
            # A node that falls several changes behind might not recognize any of the current members.
            if reports[voter.node].epoch < membership.epoch:
                return f"node {voter.node} has not applied the last change; wait for it to catch up or stop it"
        subject = next((voter for voter in attempt.members.voters if voter.node == request.node), None)
        if subject is None:
            return ""
        return self._describe_unreachable(attempt, subject, present, reports)

    def _describe_bad_replacement(self, attempt: _Attempt, reports: dict[int, ChangeReport]) -> str:
        """Return why an address from `--cluster` must not replace a withheld one, or "" if all of them may.

        A member that is down cannot be probed. Its address is replaced anyway, or else it would block every repair.
        """
        planned = {voter.node: voter.endpoint for voter in attempt.members.voters}
        # A node that is being removed counts only if no other can probe the remaining member.
        senders = [node for node in reports if node in planned or len(planned) == 1]
        for node, stored in attempt.replaced.items():
            problem = ""
            if node in reports:
                for sender in senders:
                    if sender != node and (role := _find_unprobed_role(reports[node], sender)):
                        problem = f"node {sender} cannot reach node {node} at {planned[node]} (port offset {int(role)})"
            elif node in attempt.heard:
                problem = f"node {node} is running, and does not respond at {planned[node]}"
            if problem:
                return describe_bad_replacement(problem, node, stored, self._node, "open its ports, or ")
        return ""

    def _describe_unreachable(
        self, attempt: _Attempt, subject: Voter, others: list[Voter], reports: dict[int, ChangeReport]
    ) -> str:
        """Return why the changed node and another member could not communicate, or "" if all could."""
        report, name = reports.get(subject.node), self._policy.settings.cluster
        is_new = attempt.request.kind != ChangeKind.UPDATE
        if report is None:
            # A new node has already told the client its incarnation, so it was started correctly.
            remedy = (
                "check that it is still running, on this release"
                if is_new
                else "start it there with this endpoint in its --cluster"
            )
            return (
                f"node {subject.node} is not responding to node {self._node} at {subject.endpoint}; {remedy}, and "
                "check that the two can reach each other"
            )
        if report.cluster_name != name:
            return (
                f"node {subject.node} is running with --cluster-name {report.cluster_name!r}; start it with {name!r} "
                "on an empty directory"
            )
        if missing := _describe_missing_probe(subject, others, reports, is_new=is_new):
            # The first reports precede the probes, so they say nothing about the ports.
            _, reported_ms = attempt.reports[subject.node]
            return missing if reported_ms - attempt.started_ms >= limits.CHANGE_REPORT_TIMEOUT_MS else _CHECKING
        if is_new and not report.configured and not self._policy.membership.epoch:
            # The new node's state has no addresses yet, so after a restart it could not fetch the entry that admits it.
            expected = ",".join(f"{voter.node}={voter.endpoint}" for voter in (*others, subject))
            return f"node {subject.node} has different addresses in its --cluster; start it with {expected}"
        # No peer can probe the only member, so its --cluster must agree. If it has none, the next node to join will.
        if not others and self._policy.settings.endpoints[self._node] not in ("", subject.endpoint):
            return f"node {subject.node} is the only member; restart it with {subject.endpoint} in its --cluster first"
        return ""

    def _describe_lag(self, attempt: _Attempt, reports: dict[int, ChangeReport], applied_upto: int) -> str:
        """Return how far behind the changed node is, or "" if it has caught up."""
        request, report = attempt.request, reports.get(attempt.request.node)
        if report is None or request.kind == ChangeKind.UPDATE:
            return ""
        if request.kind == ChangeKind.REMOVE:
            # Let the node catch up first. No one sends it the log once it is removed, so it would otherwise never learn
            # that it can stop.
            timed_out = self._now_ms - attempt.started_ms >= limits.CHANGE_BLOCKED_MS
            done = report.applied_upto >= attempt.target or timed_out
        else:
            done = report.applied_upto >= attempt.target and report.epoch == self._policy.membership.epoch
            if done and self._now_ms - attempt.target_ms >= limits.CHANGE_CATCH_UP_MS:
                attempt.target, attempt.target_ms = applied_upto, self._now_ms
                done = report.applied_upto >= applied_upto
        return "" if done else f"node {request.node} is {CATCHING_UP}: slot {report.applied_upto} of {applied_upto}"


def _check_interval_ms(waited_ms: int) -> int:
    """Return the time until the next check, which grows while the change is waiting.

    Each check makes every member probe three ports of the new node. At the full rate, that alone fills a slow link, and
    leaves no room for the state that the node has to copy.
    """
    longest_ms = limits.CHANGE_REPORT_TIMEOUT_MS // limits.CHANGE_CHECKS_PER_TIMEOUT
    return max(limits.CHANGE_CHECK_INTERVAL_MS, min(waited_ms // 2, longest_ms))


def _has_new_node_stalled(attempt: _Attempt, reports: dict[int, ChangeReport]) -> bool:
    """Return whether a new node has reported and then gone silent.

    Its address is right, and copying a large state can stall its host, so the client decides how long to wait.
    """
    node, is_new = attempt.request.node, attempt.request.kind in (ChangeKind.ADD, ChangeKind.REPLACE)
    return is_new and node in attempt.reports and node not in reports


def _describe_missing_probe(
    subject: Voter, others: list[Voter], reports: dict[int, ChangeReport], *, is_new: bool
) -> str:
    for other in others:
        if role := _find_unprobed_role(reports[subject.node], other.node):
            return _cannot_reach_message(other.node, subject, role, "use an address that the other nodes can reach")
        if is_new and (role := _find_unprobed_role(reports[other.node], subject.node)):
            remedy = f"run `lessor member update {other.node} ENDPOINT` first"
            return _cannot_reach_message(subject.node, other, role, remedy)
    return ""


def _find_unprobed_role(report: ChangeReport, sender: int) -> Role | None:
    """Return a role on the reporting node that has not received a probe from `sender`."""
    return next((role for role in PEER_ROLES if Probe(sender, report.attempt, int(role)) not in report.probes), None)


def _cannot_reach_message(node: int, target: Voter, role: Role, remedy: str) -> str:
    return (
        f"node {node} cannot reach node {target.node} at {target.endpoint} (port offset {int(role)}), the address that "
        f"would be stored; open the port or {remedy}"
    )
