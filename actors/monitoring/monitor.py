"""Watches the roles of a node, and serves what monitoring asks: whether it is alive and ready, and its metrics."""

import socket
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Any

from ...core.diagnostics.conditions import prevents_readiness
from ...core.diagnostics.diagnosis import Vitals, starting, unresponsive
from ...core.diagnostics.health import DEAD_AFTER, Health, Standing
from ...core.effects import Role
from ...core.wire.requests import Condition
from ..base import Shell
from ..gateway import GatewayShell
from ..node import Node
from .http_server import HttpPort, Page
from .metrics import KIND, Metrics


class Monitor:
    """Asks each role of a node for a sign of life every second, and makes the pages from what it finds."""

    def __init__(self, node: Node) -> None:
        """Watch a node, which need not have started."""
        self._node = node
        self._health = Health(node.config.node)
        self._roles: dict[Role, Any] = {}
        self._metrics = Metrics(node.counters, self._roles, self.conditions)

    def serve(self, listener: socket.socket) -> HttpPort:
        """Serve the pages until the result is closed."""
        return HttpPort(listener, {"/metrics": self.metrics, "/livez": self.live, "/readyz": self.ready})

    def look(self) -> None:
        """Ask the roles for a sign of life. Call this every second."""
        for role in self._health.second(self._standing()):
            self._node.ask_for_report(role, self._reader(role))

    def conditions(self) -> tuple[Condition, ...]:
        """Return the conditions of the node, as its status has them."""
        gateway: GatewayShell | None = self._roles.get(Role.GATEWAY)
        return (starting(self._health.node),) if gateway is None else gateway.conditions()

    def hung_roles(self, seconds: int) -> list[Condition]:
        """Return a condition for each role that has not responded for this long."""
        return list(unresponsive(self._health.node, self._health.unresponsive(seconds)))

    def _reader(self, role: Role) -> Callable[[Shell], None]:
        def read(shell: Shell) -> None:  # in the thread of the role, where an error would end the node
            if isinstance(shell, GatewayShell):
                shell.vitals = self._vitals
                shell.refresh_status()
            self._roles[role] = shell
            self._health.answered(role)

        return read

    def _vitals(self) -> Vitals:
        return self._health.vitals(self._standing())

    def _standing(self) -> Standing | None:
        gateway, learner = self._roles.get(Role.GATEWAY), self._roles.get(Role.LEARNER)
        if gateway is None or learner is None:
            return None
        header = learner.core.state.header
        return Standing(gateway.core.leadership.ballot, header.term, learner.core.watermark, header.applied_upto)

    # --- the pages ---------------------------------------------------------------------------------------------------

    def live(self) -> Page:
        """Say whether the process and its roles answer."""
        return _verdict("alive", self.hung_roles(DEAD_AFTER))

    def ready(self) -> Page:
        """Say whether the node is a member, knows a leader and follows the log, and list its conditions."""
        conditions = self.conditions()
        reasons = [condition for condition in conditions if prevents_readiness(condition)]
        return _verdict("ready", reasons, [condition for condition in conditions if condition not in reasons])

    def metrics(self) -> Page:
        """Return the metrics, once all roles have started."""
        if not self._health.started:
            return Page(b"the node is starting\n", HTTPStatus.SERVICE_UNAVAILABLE)
        return Page(self._metrics.text(), kind=KIND)


def _verdict(what: str, reasons: Sequence[Condition], others: Sequence[Condition] = ()) -> Page:
    lines = [f"not {what}: {reason}" for reason in reasons] or [what]
    lines += [f"{condition.level}: {condition}" for condition in others]
    body = "".join(f"{line}\n" for line in lines).encode()
    return Page(body, HTTPStatus.SERVICE_UNAVAILABLE if reasons else HTTPStatus.OK)
