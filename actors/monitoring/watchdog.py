"""The thread that checks a node every second: it logs its conditions, notifies systemd, and ends a node that hangs."""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import Final, Self

from ...core.diagnostics.diagnosis import END_AFTER, starting
from ...core.diagnostics.health import DEAD_AFTER, START_WITHIN
from ...core.errors import LessorError
from ...core.wire.requests import Condition
from .monitor import Monitor
from .systemd import Notifier

CHECK_EVERY_S: Final = 1.0
"""All deadlines are counted in checks, so a time in which the whole process was suspended does not count."""

LOG_AFTER: Final = 5
"""A condition is logged once it has held at this many checks in a row. Every start and election has some briefly."""

log = logging.getLogger("lessor.actors.watchdog")


class NodeHung(LessorError):
    """A part of the node has not responded within its deadline."""


class ConditionLog:
    """Logs each lasting condition once, and its end."""

    def __init__(self) -> None:
        self._checks: dict[tuple[str, int], int] = {}  # by name and node: at how many in a row it has held

    def update(self, conditions: Sequence[Condition]) -> None:
        """Take the conditions that one check has found."""
        keys = [(condition.name, condition.node) for condition in conditions]
        before, self._checks = self._checks, {key: self._checks.get(key, 0) + 1 for key in keys}
        for key, condition in zip(keys, conditions, strict=True):
            if self._checks[key] == LOG_AFTER:
                log.warning("%s: %s", condition.name, condition)
        for (name, node), checks in before.items():
            if checks >= LOG_AFTER and (name, node) not in self._checks:
                log.info("%s: no longer holds for %s", name, f"node {node}" if node else "the cluster")


class Watchdog:
    """Runs during a `with` block, which should begin before the node opens its data and end after it has stopped."""

    def __init__(self, node: int, notifier: Notifier, on_fatal: Callable[[str, BaseException], None]) -> None:
        """`on_fatal` must end the process: a thread that hangs cannot be stopped."""
        self._node = node
        self._notifier = notifier
        self._on_fatal = on_fatal
        self._monitor: Monitor | None = None
        self._log = ConditionLog()
        self._checks = 0
        self._started = False
        self._stopping = False
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lessor-watchdog", daemon=True)

    def watch(self, monitor: Monitor) -> None:
        """Check the roles of the node from now on. They need not have started."""
        monitor.look()
        self._monitor = monitor

    def started(self) -> None:
        """Report that all roles run. A leader is not needed: it may take other nodes that systemd starts later."""
        self._started = True
        self._notifier.notify(READY=1)

    def stopping(self) -> None:
        """Report that the node stops in order. Its conditions mean nothing from now on, but the deadline holds."""
        self._stopping = True
        self._notifier.notify(STOPPING=1)

    def check(self) -> None:
        """Check the node once.

        Raises:
            NodeHung: it must end.
        """
        monitor = self._monitor
        conditions: Sequence[Condition] = (starting(self._node),)
        if monitor is not None:
            monitor.look()
            conditions = monitor.conditions()
            if hung := monitor.hung_roles(END_AFTER):
                raise NodeHung(hung[0].cause)
        if not self._stopping:
            self._log.update(conditions)
        fields: dict[str, object] = {"STATUS": conditions[0] if conditions else "ready"}
        if monitor is None or not monitor.hung_roles(DEAD_AFTER):
            fields["WATCHDOG"] = 1
        if not self._started:
            if self._checks >= START_WITHIN:
                raise NodeHung(f"it has not opened its data within {START_WITHIN} s: its disk or database hangs")
            fields["EXTEND_TIMEOUT_USEC"] = DEAD_AFTER * 1_000_000
        self._checks += 1
        self._notifier.notify(**fields)

    def __enter__(self) -> Self:
        """Start the thread."""
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the thread."""
        self._closed.set()
        self._thread.join()
        self._notifier.close()

    def _run(self) -> None:
        try:
            self.check()
            while not self._closed.wait(CHECK_EVERY_S):
                self.check()
        except Exception as error:
            log.critical("node %d ends: %s", self._node, error, exc_info=error)
            self._on_fatal("watchdog", error)
