"""Checks a node every second: logs its conditions, notifies systemd, and terminates the node if it hangs or moves."""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import Final, Self

from ...core.diagnostics.conditions import prevents_readiness
from ...core.diagnostics.diagnosis import EXIT_TIMEOUT_S, diagnose_starting
from ...core.diagnostics.health import LIVENESS_TIMEOUT_S, STARTUP_TIMEOUT_S
from ...core.wire.requests import Condition
from ...platforms.internal_threads import mark_internal_thread
from ..errors import NodeHung
from .addresses import AddressWatch
from .monitor import Monitor
from .systemd import Notifier

CHECK_INTERVAL_S: Final = 1.0
"""Timeouts are measured by counting checks, so they do not advance while the whole process is suspended."""

LOG_AFTER_CHECKS: Final = 5
"""Log a condition only once it has lasted this many checks, since startup and elections cause transient conditions."""

log = logging.getLogger("lessor.actors.watchdog")


class ConditionLog:
    """Logs each persistent condition once, and again when its remedy changes and when it clears."""

    def __init__(self) -> None:
        self._streaks: dict[tuple[str, int], int] = {}  # (name, node) -> consecutive checks
        self._remedies: dict[tuple[str, int], list[str]] = {}  # as last logged; several conditions can share a key

    def update(self, conditions: Sequence[Condition]) -> None:
        """Record the conditions found by one check."""
        keys = [(condition.name, condition.node) for condition in conditions]
        self._streaks = {key: self._streaks.get(key, 0) + 1 for key in keys}
        logged, self._remedies = self._remedies, {}
        for key, condition in zip(keys, conditions, strict=True):
            if self._streaks[key] < LOG_AFTER_CHECKS:
                continue
            self._remedies.setdefault(key, []).append(condition.remedy)
            if condition.remedy in logged.get(key, ()):
                logged[key].remove(condition.remedy)
            else:
                log.warning("%s: %s", condition.name, condition)
        for name, node in logged:
            if (name, node) not in self._streaks:
                log.info("%s: cleared for %s", name, f"node {node}" if node else "the cluster")


class Watchdog:
    """A context manager. Enter it before the node opens its storage, and exit it after the node has stopped."""

    def __init__(self, node: int, notifier: Notifier, on_fatal: Callable[[str, BaseException], None]) -> None:
        """`on_fatal` must terminate the process or stop the node, which then abandons the hung thread."""
        self._node = node
        self._notifier = notifier
        self._on_fatal = on_fatal
        self._monitor: Monitor | None = None
        self._addresses: AddressWatch | None = None
        self._log = ConditionLog()
        self._check_count = 0
        self._started = False
        self._stopping = False
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lessor-watchdog", daemon=True)

    def watch(self, monitor: Monitor, addresses: AddressWatch | None = None) -> None:
        """Start checking the node's roles, which need not have started yet, and its addresses."""
        monitor.poll()
        self._monitor, self._addresses = monitor, addresses

    def notify_started(self) -> None:
        """Report that all roles are running. This does not wait for a leader, since systemd may start peers later."""
        self._started = True
        self._notifier.notify(READY=1)

    def notify_stopping(self) -> None:
        """Report a graceful shutdown. Conditions are no longer logged, but a hung node is still terminated."""
        self._stopping = True
        self._notifier.notify(STOPPING=1)

    def check(self) -> None:
        """Check the node once. Raise `NodeHung` or `AddressInUse` if it must be terminated."""
        monitor = self._monitor
        conditions: Sequence[Condition] = (diagnose_starting(self._node),)
        if monitor is not None:
            monitor.poll()
            conditions = monitor.conditions()
            if hung := monitor.hung_roles(EXIT_TIMEOUT_S):
                raise NodeHung(hung[0].cause)
        if not self._stopping:
            self._log.update(conditions)
            if self._started and self._addresses is not None:
                self._addresses.check(is_ready=not any(map(prevents_readiness, conditions)))
        fields: dict[str, object] = {"STATUS": conditions[0] if conditions else "ready"}
        if monitor is None or not monitor.hung_roles(LIVENESS_TIMEOUT_S):
            fields["WATCHDOG"] = 1
        if not self._started:
            if self._check_count >= STARTUP_TIMEOUT_S:
                raise NodeHung(f"storage did not open within {STARTUP_TIMEOUT_S} s; the disk or database is hung")
            fields["EXTEND_TIMEOUT_USEC"] = LIVENESS_TIMEOUT_S * 1_000_000
        self._check_count += 1
        self._notifier.notify(**fields)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        self._thread.join()
        self._notifier.close()

    def _run(self) -> None:
        mark_internal_thread()
        try:
            self.check()
            while not self._closed.wait(CHECK_INTERVAL_S):
                self.check()
        except Exception as error:
            log.critical("node %d is terminating: %s", self._node, error, exc_info=error)
            self._on_fatal("watchdog", error)
