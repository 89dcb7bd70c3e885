"""What the watchdog logs and reports to systemd, and when it terminates a node."""

import logging
import socket
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress

import pytest

from lessor.actors.monitoring import watchdog as module
from lessor.actors.monitoring.monitor import Monitor
from lessor.actors.monitoring.systemd import Notifier
from lessor.actors.monitoring.watchdog import LOG_AFTER_CHECKS, ConditionLog, NodeHung, Watchdog
from lessor.core.diagnostics.conditions import ConditionKind
from lessor.core.diagnostics.diagnosis import EXIT_TIMEOUT_S
from lessor.core.diagnostics.health import LIVENESS_TIMEOUT_S, STARTUP_TIMEOUT_S
from lessor.core.effects import Role

from ..support.waiting import until
from .conftest import Nodes


class FakeNotifier(Notifier):
    def __init__(self) -> None:
        super().__init__("")
        self.last: dict[str, object] = {}

    def notify(self, **fields: object) -> None:
        self.last = fields


@pytest.fixture
def path() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:  # `tmp_path` can be too long for a socket
        yield f"{directory}/notify"


def test_a_node_that_opens_its_data_is_alive_until_the_deadline() -> None:
    systemd = FakeNotifier()
    watchdog = Watchdog(1, systemd, lambda *_: None)
    for _ in range(STARTUP_TIMEOUT_S):
        watchdog.check()
        assert systemd.last.keys() == {"WATCHDOG", "EXTEND_TIMEOUT_USEC", "STATUS"}
    with pytest.raises(NodeHung, match="storage did not open"):
        watchdog.check()


def test_a_hung_role_stops_the_pings_and_then_ends_the_node(nodes: Callable[[int], Nodes]) -> None:
    node, systemd, unblock = nodes(1).start(), FakeNotifier(), threading.Event()
    monitor, watchdog = Monitor(node), Watchdog(1, systemd, lambda *_: None)
    watchdog.watch(monitor)
    watchdog.notify_started()
    until(lambda: monitor.ready().status == 200, "the node to be ready")

    def hang(_: object) -> None:
        unblock.wait()

    node.request_report(Role.ACCEPTOR, hang)
    try:
        for _ in range(EXIT_TIMEOUT_S):
            watchdog.check()
            assert ("WATCHDOG" in systemd.last) == (not monitor.hung_roles(LIVENESS_TIMEOUT_S))
            until(lambda: len(monitor.hung_roles(1)) <= 1, "the other roles to respond", interval=0.001)
        assert "WATCHDOG" not in systemd.last
        with pytest.raises(NodeHung, match=f"acceptor of node 1 .* {EXIT_TIMEOUT_S} s"):
            watchdog.check()
    finally:
        unblock.set()


def test_the_thread_reports_a_hang_as_fatal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STARTUP_TIMEOUT_S", 0)
    errors: list[BaseException] = []
    with Watchdog(1, FakeNotifier(), lambda _, error: errors.append(error)):
        assert isinstance(until(lambda: errors, "the fatal error")[0], NodeHung)


def test_persistent_conditions_are_logged_once_and_again_when_they_clear(caplog: pytest.LogCaptureFixture) -> None:
    log = ConditionLog()
    with caplog.at_level(logging.INFO, module.log.name):
        for check in range(3 * LOG_AFTER_CHECKS):
            brief = [ConditionKind.NO_LEADER.create(0, "an election", "wait")] if check % LOG_AFTER_CHECKS else []
            log.update([ConditionKind.DISK_LOW.create(2, f"{check} left", "make room"), *brief])
        log.update([])
    logged = [record.getMessage() for record in caplog.records if record.name == module.log.name]
    assert logged == [f"disk_low: {LOG_AFTER_CHECKS - 1} left; make room", "disk_low: cleared for node 2"]


def test_missing_or_full_notify_socket_logs_one_warning(path: str, caplog: pytest.LogCaptureFixture) -> None:
    with closing(Notifier(path)) as notifier, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        notifier.notify(WATCHDOG=1)
        systemd.bind(path)
        for _ in range(2_000):
            notifier.notify(STATUS="two\nREADY=1", WATCHDOG=1)
        assert systemd.recv(100) == b"STATUS=two READY=1\nWATCHDOG=1"
    assert caplog.text.count("cannot notify systemd") == 1


@pytest.mark.parametrize("transition", ["READY", "STOPPING"])
def test_a_transition_that_meets_a_full_queue_is_sent_later_and_only_once(path: str, transition: str) -> None:
    with closing(Notifier(path)) as notifier, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path)
        systemd.setblocking(False)
        for fields in [{"WATCHDOG": 1}] * 2_000 + [{transition: 1}, {"WATCHDOG": 1}]:
            notifier.notify(**fields)
        with suppress(BlockingIOError):
            while True:
                assert systemd.recv(100) == b"WATCHDOG=1"
        notifier.notify(WATCHDOG=1), notifier.notify(WATCHDOG=1)
        assert [systemd.recv(100), systemd.recv(100)] == [f"{transition}=1\nWATCHDOG=1".encode(), b"WATCHDOG=1"]


def test_a_condition_is_logged_again_when_its_remedy_changes(caplog: pytest.LogCaptureFixture) -> None:
    log = ConditionLog()
    for remedy in ["wait"] * (LOG_AFTER_CHECKS + 1) + ["act"] * 2:
        log.update([ConditionKind.NO_MAJORITY.create(0, "down", remedy)])
    assert caplog.messages == ["no_majority: down; wait", "no_majority: down; act"]


def test_several_conditions_of_one_kind_are_each_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    log, pairs = ConditionLog(), [("a", "update 1"), ("b", "update 2"), ("c", "update 2")]
    conditions = [ConditionKind.ADDRESS_MISMATCH.create(1, *pair) for pair in pairs]
    for current in [conditions] * 2 * LOG_AFTER_CHECKS + [conditions[1:]] * 2:
        log.update(current)
    assert caplog.messages == [f"address_mismatch: {cause}; {remedy}" for cause, remedy in pairs]
