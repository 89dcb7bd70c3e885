"""Serves operators: status, `lessor init`, membership changes, transfers of leadership, and backups.

None of these requests becomes a command, so none passes the gateway's load control. A backup is answered with a chunk
of a snapshot. Every other request is answered with the node's status, and the operator's tool polls until it is done.
"""

from dataclasses import replace
from typing import assert_never

from ..effects import ClientConnection, Effects
from ..errors import BadRequest
from ..members.bootstrap import Bootstrapper
from ..members.peer_policy import PeerPolicy
from ..members.reconfiguration import Coordinator, Participant
from ..wire.messages import (
    BackupRequest,
    BackupResponse,
    BootstrapCluster,
    ChangeCheck,
    ChangeReport,
    HandOver,
    Leadership,
    Probe,
    Summary,
    Tick,
)
from ..wire.requests import ChangeMember, FetchBackup, InitCluster, StatusRequest, StatusResponse, TransferLeadership
from ..wire.routing import to_learner, to_proposer
from .status import StatusReporter

OperatorRequest = StatusRequest | TransferLeadership | ChangeMember | InitCluster | FetchBackup


class OperatorService:
    """Handles the requests of operators, and this node's part in a membership change that another node leads."""

    def __init__(self, policy: PeerPolicy, bootstrapper: Bootstrapper, status: StatusReporter) -> None:
        self.is_active = False
        """Whether `tick` and `wake_at_ms` are needed. Operators are rare, and other turns must not pay for them."""
        self._policy = policy
        self._node = policy.settings.node
        self._bootstrapper = bootstrapper
        self._status = status
        self._coordinator = Coordinator(policy)
        self._participant = Participant(policy)
        self._bootstrapped = False  # this node bootstrapped the cluster, even if the learner has yet to report it
        self._init_requests: list[tuple[ClientConnection, InitCluster]] = []

    def handle_request(
        self,
        connection: ClientConnection,
        request: OperatorRequest,
        leadership: Leadership,
        summary: Summary,
        effects: Effects,
    ) -> None:
        self.is_active = True
        match request:
            case StatusRequest(number):
                self._status.send(connection, self._status.build(number, leadership, summary), effects)
            case TransferLeadership(number, successor):
                self._status.send(connection, self._status.build(number, leadership, summary), effects)
                effects.send(to_proposer(self._node), HandOver(successor))
            case ChangeMember(number=number):
                refusal, progress = self._change_member(connection, request, leadership.leader)
                status = self._status.build(number, leadership, summary)
                if progress and self._status.is_endpoint_withheld(request.node):
                    status = _without_endpoint(status, request.node)
                self._status.send(connection, status, effects, refusal, progress)
            case InitCluster():
                self._init_requests.append((connection, request))  # needs the current time, so wait for a tick
            case FetchBackup():
                effects.send(to_learner(self._node), BackupRequest(connection, request))
            case _:
                assert_never(request)

    def receive(
        self, message: ChangeCheck | Probe | ChangeReport | BackupResponse, summary: Summary, effects: Effects
    ) -> None:
        """Handle a message that another role or node has sent because of an operator's request."""
        self.is_active = True
        match message:
            case ChangeCheck():
                self._participant.check(message, summary.applied_upto, effects)
            case Probe():
                self._participant.receive_probe(message)
            case ChangeReport():
                self._coordinator.receive(message)
            case BackupResponse(connection, chunk):
                effects.send(connection, chunk)
            case _:
                assert_never(message)

    def tick(self, tick: Tick, uptime_ms: int, leadership: Leadership, summary: Summary, effects: Effects) -> None:
        self._coordinator.tick(tick.now_ms, tick.random, summary, effects)
        self._participant.tick(tick.now_ms)
        while self._init_requests:
            connection, request = self._init_requests.pop(0)
            refusal, progress = self._init_cluster(request, tick, uptime_ms, summary, effects)
            status = self._status.build(request.number, leadership, summary)
            self._status.send(connection, status, effects, refusal, progress)
        self.is_active = self.wake_at_ms is not None

    @property
    def wake_at_ms(self) -> int | None:
        """When a membership change needs the next tick, or None if none is being checked."""
        times = (self._coordinator.wake_at_ms, self._participant.until_ms)
        return min([at_ms for at_ms in times if at_ms is not None], default=None)

    def on_term_ended(self) -> None:
        """Forget the membership change that this node was checking as the leader."""
        self._coordinator = Coordinator(self._policy)

    def _change_member(self, connection: ClientConnection, request: ChangeMember, leader: int) -> tuple[str, str]:
        """Start or continue a change. Return why it is refused and what it is waiting for; either may be empty."""
        if leader != self._node:
            return f"node {self._node} is not the leader", ""
        update = self._status.update
        key_missing = request.node in update.keyless_nodes
        try:
            return "", self._coordinator.request(
                request, connection, key_missing=key_missing, heard=update.recent_peers
            )
        except BadRequest as error:
            return str(error), ""

    def _init_cluster(
        self, request: InitCluster, tick: Tick, uptime_ms: int, summary: Summary, effects: Effects
    ) -> tuple[str, str]:
        """Bootstrap the cluster unless it exists. Return a refusal and the progress, as `_change_member` does."""
        if self._bootstrapped or summary.applied_upto:
            return "", ""
        try:
            outcome = self._bootstrapper.bootstrap(request.tokens_above, tick.now_ms, uptime_ms, tick.wall_ms)
        except BadRequest as error:
            return str(error), ""
        if not isinstance(outcome, BootstrapCluster):
            return "", outcome
        self._bootstrapped = True
        effects.send(to_learner(self._node), outcome)
        return "", ""


def _without_endpoint(status: StatusResponse, node: int) -> StatusResponse:
    """Hide a member's address from `--cluster`, which `lessor member` would take for the result of its change."""
    members = [replace(member, endpoint="") if member.node == node else member for member in status.members]
    return replace(status, members=tuple(members))
