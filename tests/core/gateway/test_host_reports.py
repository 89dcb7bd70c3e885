"""How a gateway gets host reports into the log, and holds clients back until the first one is applied."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, ClientConnection, Role, Send
from lessor.core.errors import Malformed
from lessor.core.expiry_timer import ExpiryTimer
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.gateway.host_reports import DeadClient, HostReport
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer
from lessor.core.state.overdue import HeldLease, list_held
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX, decode, encode
from lessor.core.wire.commands import OpenSession, Ping, ReportHost, Transact, derive_proof
from lessor.core.wire.messages import Applied, Leadership, Summary, Tick
from lessor.core.wire.requests import Busy, Redirect, Request
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Done

from ...sim.disk import Disk
from ..support.gateways import ALICE, OWN_BALLOT, SETTINGS, GatewayHarness, claim, request

LEADING = Leadership("leader", OWN_BALLOT, OWN_BALLOT.node)
NEXT_BALLOT = Ballot(OWN_BALLOT.counter + 1, OWN_BALLOT.node)


def summary(clock_ms: int, term: Ballot = OWN_BALLOT, base_ms: int = 0, version: int = versions.LATEST) -> Summary:
    return Summary(9, 9, clock_ms, 0, 0, 0, 0, version=version, term=term, base_ms=base_ms)


def operations(harness: GatewayHarness) -> list[Any]:
    return [command.operation for _, command in harness.submitted]


def apply_last(harness: GatewayHarness) -> None:
    harness.apply([(harness.last_tag(), Done(True))], harness.submitted[-1][0])


@pytest.fixture
def harness() -> GatewayHarness:
    harness = GatewayHarness()
    harness.gateway = Gateway(SETTINGS, awaits_host=True)
    return harness


def test_no_request_is_submitted_before_the_first_report_is_applied(harness: GatewayHarness) -> None:
    assert harness.send_requests(request(1)) == []
    harness.step(LEADING, summary(0))
    assert harness.send_requests(request(2), request(3, operation=Ping(()))) == []
    harness.now_ms += limits.PING_MERGE_MS
    harness.step(HostReport((), 500))
    assert operations(harness) == [ReportHost(500, ())]
    assert not harness.gateway.has_applied_reports
    apply_last(harness)
    assert [command.number for _, command in harness.submitted[1:]] == [1, 2]
    assert harness.gateway.has_applied_reports


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_deferral_that_runs_out_is_refused_definitely(harness: GatewayHarness, *, is_leader: bool) -> None:
    harness.step(*([LEADING, summary(0)] if is_leader else []))
    for number in (1, 2):
        harness.send_requests(request(number))
        assert harness.gateway.wake_at_ms == harness.now_ms + limits.REQUEST_DEFERRAL_MS
        harness.now_ms += limits.REQUEST_DEFERRAL_MS
        assert harness.step() == [(ALICE, Busy(number) if is_leader else Redirect(number, 0, "", indefinite=False))]
    assert harness.submitted == []


def test_a_request_that_cannot_be_deferred_is_refused_at_once(
    harness: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "DEFERRED_REQUESTS_MAX", 1)
    harness.step(LEADING, summary(0))
    assert harness.send_requests(request(1), request(2)) == [(ALICE, Busy(2))]
    harness.step(HostReport((), 500))
    apply_last(harness)
    assert [command.number for _, command in harness.submitted[1:]] == [1]


def test_a_report_waits_for_the_journal_and_the_upgrade(harness: GatewayHarness) -> None:
    harness.step(summary(1_000, Ballot(4, 2)), HostReport((), 500))
    harness.step(LEADING)
    harness.step(summary(3_020, base_ms=3_000, version=versions.LATEST - 1))
    assert harness.submitted == []
    harness.step(Applied(OWN_BALLOT, 3_030, ((0, Done(True)),), (), version=versions.LATEST))
    assert operations(harness) == [ReportHost(3_500, ())]
    assert not harness.gateway.has_applied_reports


def test_time_counted_in_an_earlier_term_of_this_node_is_not_counted_again(harness: GatewayHarness) -> None:
    harness.step(summary(1_040, base_ms=1_000), LEADING)
    harness.step(replace(LEADING, ballot=NEXT_BALLOT), summary(1_400, NEXT_BALLOT, 1_400), HostReport((), 500))
    assert operations(harness) == [ReportHost(1_500, ())]


def test_a_report_is_resubmitted_unchanged_in_the_next_term(harness: GatewayHarness) -> None:
    harness.step(LEADING, summary(1_000, base_ms=1_000), HostReport((DeadClient(7, 0, 9),), 500))
    harness.step(summary(1_500, base_ms=1_500), Leadership("follower", NO_BALLOT, 0))
    apply_last(harness)  # too late to count
    harness.step(replace(LEADING, ballot=NEXT_BALLOT), summary(1_500, NEXT_BALLOT, 1_500))
    assert operations(harness) == [ReportHost(1_500, (7, 0, 9))] * 2
    apply_last(harness)
    assert harness.gateway.has_applied_reports


def test_a_long_list_is_split_and_clients_wait_for_all_of_it(harness: GatewayHarness) -> None:
    dead = tuple(DeadClient(number, 0, INT_MAX) for number in range(limits.DEAD_CLIENTS_PER_COMMAND_MAX + 1))
    harness.step(LEADING, summary(0), HostReport(dead), ClientMessage(ALICE, request(1)))
    apply_last(harness)
    assert [len(item.dead) // 3 for item in operations(harness)] == [limits.DEAD_CLIENTS_PER_COMMAND_MAX, 1]
    apply_last(harness)
    assert harness.submitted[-1][1].number == 1


def test_later_reports_hold_nobody_back_and_never_move_the_clock(harness: GatewayHarness) -> None:
    harness.step(LEADING, summary(0), HostReport(()))
    apply_last(harness)
    harness.step(*(HostReport((DeadClient(number, 0, 9),), 500) for number in (1, 2, -1, 3, INT_MAX + 1)))
    tag = harness.last_tag()
    harness.send_requests(request(1))
    harness.apply([(tag, Done(True))])
    assert not harness.gateway.has_applied_reports
    assert operations(harness)[1:] == [
        ReportHost(0, (1, 0, 9)),
        request(1).operation,
        ReportHost(0, (2, 0, 9, 3, 0, 9)),
    ]


def test_a_gateway_that_serves_at_once_ignores_downtime() -> None:
    harness = GatewayHarness()
    harness.step(LEADING, summary(0), HostReport((), 500))
    assert operations(harness) == [ReportHost(0, ())]


@pytest.mark.parametrize("operation", [ReportHost(9, ()), Transact((), (ReportHost(9, ()),))])  # type: ignore[arg-type]
def test_a_client_cannot_send_a_report(operation: Any) -> None:
    with pytest.raises(Malformed):  # before keys are consulted; the actor responds with `Rejected`
        decode(encode(Request(7, 1, 0, operation)))


# --- with all roles --------------------------------------------------------------------------------------------------


class LocalNode:
    """The cores of a lone node. A role runs only when an actor would wake it, and running takes no time."""

    def __init__(self, disk: Disk, report: HostReport) -> None:
        disk.reconcile()
        self.disk, self.state, self.now_ms = disk, disk.lease_state(), 1_000
        acceptor = disk.plain_acceptor(1, (1,), self.state.applied_upto)
        self.gateway = Gateway(NodeSettings(1, "local", "0", {1: "tcp://a:1"}), awaits_host=True)
        learner = Learner(1, (1,), self.state)
        self.cores: dict[Role, Any] = {
            Role.LEARNER: learner,
            Role.GATEWAY: self.gateway,
            Role.EXPIRY_TIMER: ExpiryTimer(1),
            Role.ACCEPTOR: acceptor,
            Role.PROPOSER: Proposer(1, (1,), acceptor.promised, self.state.applied_upto, self.state.header.version),
        }
        self.inboxes: dict[Role, list[Any]] = {role: [] for role in self.cores}
        self.inboxes[Role.GATEWAY] += [learner.summary(), report]
        self.responses: list[Any] = []
        self._deliver(acceptor.recover().sends)
        for role in self.cores:
            self._perform(role)
        self.run(0)
        while not self.gateway.is_leader:
            self.run(1)

    def run(self, ms: int) -> None:
        for step_ms in (0, *[1] * ms):
            self.now_ms += step_ms
            while roles := [role for role in self.cores if self._is_due(role)]:
                self._perform(roles[0])

    def call(self, message: Request) -> Any:
        self.inboxes[Role.GATEWAY].append(ClientMessage(ALICE, message))
        self.run(0)
        return self.responses.pop().result

    def _is_due(self, role: Role) -> bool:
        core = self.cores[role]
        deferrable, wake_at_ms = getattr(core, "deferrable", ()), getattr(core, "wake_at_ms", None)
        has_mail = any(not isinstance(message, deferrable) for message in self.inboxes[role])
        return has_mail or (wake_at_ms is not None and wake_at_ms <= self.now_ms)

    def _perform(self, role: Role) -> None:
        batch, self.inboxes[role] = self.inboxes[role], []
        steps = [self.cores[role].step(message) for message in [*batch, Tick(self.now_ms)]]
        writes = [write for effects in steps for write in effects.writes]
        if role is Role.ACCEPTOR:
            self.disk.commit(writes)
        elif writes:
            self.disk.write(self.state, writes)
        self._deliver([send for effects in steps for send in effects.sends])

    def _deliver(self, sends: list[Send]) -> None:
        for send in sends:
            if isinstance(send.to, ClientConnection):
                self.responses.append(send.message)
            elif isinstance(send.to, Address) and send.to.role in self.inboxes:
                self.inboxes[send.to.role].append(send.message)


def test_a_node_applies_its_report_as_soon_as_it_leads() -> None:
    disk = Disk()
    for life in (1, 2):
        node = LocalNode(disk, HostReport((), 500))
        assert node.gateway.has_applied_reports
        assert (node.state.header.version, node.state.clock_ms) == (versions.LATEST, life * 500)


def test_a_lease_expires_on_time_after_a_crash_and_downtime() -> None:
    disk, key = Disk(), b"k" * 16
    node = LocalNode(disk, HostReport(()))
    node.run(30)
    session = node.call(Request(0, 1, 0, OpenSession(key, 60_000, ""))).session
    held = node.call(Request(session, 2, 0, claim(), derive_proof(key)))
    assert disk.lease_state().held == 0, "only the journal knows of it"
    node = LocalNode(disk, HostReport((), 9_000))
    assert held.expires_at_ms - node.state.clock_ms == 1_000
    node.run(999)
    assert node.state.held == 1
    node.run(60)
    assert node.state.held == 0


def test_live_holders_outlast_the_downtime_even_if_they_need_several_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, key = Disk(), b"k" * 16
    node = LocalNode(disk, HostReport(()))
    session = node.call(Request(0, 1, 0, OpenSession(key, 60_000, ""))).session
    claims = [replace(claim(), resources=(Resource((name,)),)) for name in "abcd"]
    tokens = [node.call(Request(session, 2 + i, 0, one, derive_proof(key))).token for i, one in enumerate(claims)]
    monkeypatch.setattr(limits, "DEAD_CLIENTS_PER_COMMAND_MAX", 2)
    node = LocalNode(disk, HostReport((), 3_600_000, tuple(HeldLease(token, session, 0) for token in tokens[:3])))
    assert node.gateway.has_applied_reports
    assert node.state.clock_ms >= 3_600_000
    assert [lease.token for lease in list_held(node.state)] == tokens[:3]
    node.run(10_100)
    assert node.state.held == 0
