"""Probes a node's roles and serves its liveness, readiness, leadership and metrics endpoints."""

import socket
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Any

from ...core.diagnostics.conditions import ConditionKind, prevents_readiness
from ...core.diagnostics.diagnosis import Vitals, diagnose_starting, diagnose_unresponsive
from ...core.diagnostics.health import LIVENESS_TIMEOUT_S, HealthTracker, ReplicationProgress
from ...core.effects import Role
from ...core.wire.requests import Condition
from ..base import RoleActor
from ..gateway import GatewayActor
from ..learner import LearnerActor
from ..node import Node
from ..proposer import ProposerActor
from .page import Page

# These are slow to import, and many nodes have no monitoring port. `serve` loads both before their thread starts.
lazy from .http_server import MonitoringServer
lazy from .metrics import Metrics


class Monitor:
    """Sends each role a liveness probe every second and renders the monitoring pages from the results."""

    def __init__(self, node: Node) -> None:
        """Monitor `node`, which need not have started yet."""
        self._node = node
        self._health = HealthTracker(node.config.node)
        self._roles: dict[Role, Any] = {}
        self._metrics: Metrics | None = None

    def serve(self, listener: socket.socket) -> MonitoringServer:
        """Serve the pages until the returned server is closed."""
        self._load_metrics()  # now, so that no request waits for it
        pages = {"/metrics": self.metrics, "/livez": self.live, "/readyz": self.ready, "/leaderz": self.leading}
        return MonitoringServer(listener, pages)

    def poll(self) -> None:
        """Probe the roles. Call this once a second."""
        for role in self._health.tick(self._get_progress()):
            self._node.request_report(role, self._make_probe(role))

    def conditions(self) -> tuple[Condition, ...]:
        """Return the same conditions that the node's status reports."""
        gateway: GatewayActor | None = self._roles.get(Role.GATEWAY)
        return (diagnose_starting(self._health.node),) if gateway is None else gateway.conditions()

    def hung_roles(self, seconds: int) -> list[Condition]:
        """Return a condition for each role that has been unresponsive for at least `seconds`."""
        return list(diagnose_unresponsive(self._health.node, self._health.unresponsive_roles(seconds)))

    def _make_probe(self, role: Role) -> Callable[[RoleActor], None]:
        def probe(actor: RoleActor) -> None:  # runs in the role's turn, where an exception would stop the node
            if isinstance(actor, GatewayActor):
                actor.vitals = self._get_vitals
                actor.refresh_status()
            self._roles[role] = actor
            self._health.record_response(role)

        return probe

    def _get_vitals(self) -> Vitals:
        return self._health.vitals(self._get_progress())

    def _get_progress(self) -> ReplicationProgress | None:
        gateway: GatewayActor | None = self._roles.get(Role.GATEWAY)
        learner: LearnerActor | None = self._roles.get(Role.LEARNER)
        if gateway is None or learner is None:
            return None
        proposer: ProposerActor | None = self._roles.get(Role.PROPOSER)
        skipped_ms = 0 if proposer is None else proposer.core.counters.skipped_ms
        header = learner.core.state.header
        return ReplicationProgress(
            gateway.core.leadership.ballot, header.term, learner.core.watermark, header.applied_upto, skipped_ms
        )

    # --- pages -------------------------------------------------------------------------------------------------------

    def live(self) -> Page:
        """Report whether the process and its roles are responsive."""
        return _render_health("alive", self.hung_roles(LIVENESS_TIMEOUT_S))

    def ready(self) -> Page:
        """Report whether the node is a member, knows the leader and is keeping up with the log. List its conditions."""
        conditions = self.conditions()
        reasons = [condition for condition in conditions if prevents_readiness(condition)]
        return _render_health("ready", reasons, [condition for condition in conditions if condition not in reasons])

    def leading(self) -> Page:
        """Report whether the node is the leader, for load balancers.

        Only a hung role fails a leader, since it may have been deposed without noticing. Whatever else is wrong with
        it, no other node could serve its clients.
        """
        gateway: GatewayActor | None = self._roles.get(Role.GATEWAY)
        if gateway is None or not gateway.core.is_leader:
            return Page(b"not leader\n", HTTPStatus.SERVICE_UNAVAILABLE)
        hung = [condition for condition in self.conditions() if condition.name == ConditionKind.ROLE_UNRESPONSIVE]
        return _render_health("leader", hung)

    def metrics(self) -> Page:
        """Return the metrics, or status 503 if any role has not started yet."""
        if not self._health.started:
            return Page(b"the node is starting\n", HTTPStatus.SERVICE_UNAVAILABLE)
        metrics = self._load_metrics()
        return Page(metrics.render(), content_type=metrics.content_type)

    def _load_metrics(self) -> Metrics:
        if self._metrics is None:
            self._metrics = Metrics(self._node.counters, self._roles, self.conditions)
        return self._metrics


def _render_health(state: str, reasons: Sequence[Condition], others: Sequence[Condition] = ()) -> Page:
    lines = [f"not {state}: {reason}" for reason in reasons] or [state]
    lines += [f"{condition.level}: {condition}" for condition in others]
    body = "".join(f"{line}\n" for line in lines).encode()
    return Page(body, HTTPStatus.SERVICE_UNAVAILABLE if reasons else HTTPStatus.OK)
