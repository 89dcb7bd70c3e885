"""Where a gateway puts the report of a closed connection, relative to the session's requests (P7)."""

from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import ClientConnection
from lessor.core.gateway import ClientMessage, ConnectionClosed
from lessor.core.wire import versions
from lessor.core.wire.commands import FOREVER, AttachSession, ClaimAny, CloseSession, Ping, ReportDisconnects
from lessor.core.wire.messages import Leadership, Summary, Tick
from lessor.core.wire.requests import Busy, Notice, Redirect
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import (
    SESSION_EXPIRED,
    Done,
    Failed,
    KeepAliveResult,
    Released,
    SessionClosed,
    SessionOpened,
)

from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, claim, request, status

SUMMARY = Summary(0, 0, 0, 0, 0, 0, 0, version=versions.LATEST, term=OWN_BALLOT)
LEADING = Leadership("leader", OWN_BALLOT, 2)
CLOSED = ConnectionClosed(ALICE.identity)
POOL = ClaimAny(
    "default", tuple(Resource((f"n{i:03}",)) for i in range(500)), "me", b"", 9_000, FOREVER, detached=False
)
ATTACH = request(1, session=0, operation=AttachSession(7, bytes(limits.SESSION_KEY_BYTES), 1, 5_000, ""))
ATTACHED = SessionOpened(7, 9_000, attach=1)


@pytest.fixture
def leader():
    harness = GatewayHarness()
    harness.step(LEADING, SUMMARY)
    harness.bind_session(7, ALICE)
    return harness


def reports(leader):
    return [item.operation.sessions for _, item in leader.submitted if isinstance(item.operation, ReportDisconnects)]


def finish(leader, result):
    """Let the gateway submit the request that it may be holding back, and apply it."""
    leader.now_ms += limits.PING_MERGE_MS
    leader.step(LEADING, SUMMARY)
    assert reports(leader) == []
    leader.apply([(leader.last_tag(), result)])


def notified(leader):
    return [connection for connection, _ in leader.apply([], notices=[Notice(7, 0, status(1))])]


def test_the_report_is_expedited_so_that_no_renewal_overtakes_it(leader):
    leader.step(CLOSED, tick=False)
    (send,) = leader.gateway.step(Tick(leader.now_ms)).sends
    assert send.message.expedited == (0,)


@pytest.mark.parametrize(
    ("state", "operation", "result"),
    [
        pytest.param(SUMMARY, claim(), status(1), id="in flight"),
        pytest.param(SUMMARY, Ping(()), KeepAliveResult((9_000,)), id="merged"),
        pytest.param(replace(SUMMARY, has_backlog=True), claim(), status(1), id="paced"),
        pytest.param(Leadership("follower", NO_BALLOT, 0), claim(), status(1), id="deferred"),
    ],
)
@pytest.mark.parametrize(("sender", "expected"), [(ALICE, [(7,)]), (BOB, [])], ids=["closed", "newer"])
def test_the_report_depends_on_who_sent_an_unanswered_request(leader, state, operation, result, sender, expected):
    leader.step(state, ClientMessage(sender, request(2, operation=operation)), CLOSED)
    finish(leader, result)
    assert reports(leader) == expected


def test_the_report_precedes_a_release_of_the_same_turn(leader):
    leader.step(ClientMessage(BOB, request(1, session=8)), CLOSED)
    assert leader.submitted[-2][1].operation == ReportDisconnects((7,))


def test_the_ping_of_a_closed_connection_waits_for_no_others(leader):
    leader.step(ClientMessage(ALICE, request(2, operation=Ping(()))), CLOSED)
    assert len(leader.submitted) == 2


def test_a_forged_request_does_not_suppress_the_report(leader):
    leader.step(ClientMessage(BOB, request(2)), CLOSED)
    finish(leader, Failed(SESSION_EXPIRED, ""))
    assert reports(leader) == [(7,)]


@pytest.mark.parametrize("closes_first", [False, True])
def test_a_late_request_of_the_old_connection_does_not_displace_the_new_one(leader, closes_first):
    leader.bind_session(7, BOB)
    leader.step(ClientMessage(ALICE, request(2)), *[CLOSED] * closes_first)
    finish(leader, Released())
    leader.step(CLOSED)
    assert (reports(leader), notified(leader)) == ([], [BOB])


def test_an_older_connection_must_show_that_it_is_alive(leader):
    leader.bind_session(7, BOB)
    sent = leader.step(ConnectionClosed(BOB.identity))
    assert [(to, type(message), message.number) for to, message in sent] == [(ALICE, Redirect, 0), (ALICE, Busy, 0)]
    assert reports(leader) == [(7,)]


def test_an_abandoned_spare_connection_is_not_reported(leader):
    leader.bind_session(7, BOB)
    leader.bind_session(7, ALICE)
    leader.step(ConnectionClosed(BOB.identity))
    assert (reports(leader), notified(leader)) == ([], [ALICE])


def test_a_session_that_is_being_taken_over_is_not_reported(leader):
    leader.step(ClientMessage(BOB, ATTACH), CLOSED)
    finish(leader, ATTACHED)
    assert reports(leader) == []


def test_the_former_client_of_a_session_does_not_get_its_notices_back(leader):  # P3
    leader.step(ClientMessage(BOB, ATTACH), ConnectionClosed(BOB.identity))
    finish(leader, ATTACHED)
    assert (reports(leader), notified(leader)) == ([(7,)], [])


def test_a_reused_identity_is_a_new_connection(leader):
    leader.step(CLOSED, ClientMessage(ALICE, request(2)))
    finish(leader, Released())
    assert (reports(leader), notified(leader)) == ([], [ALICE])


def test_a_closed_session_is_not_reported(leader):
    leader.step(ClientMessage(ALICE, request(2, operation=CloseSession())), CLOSED)
    finish(leader, SessionClosed(0))
    assert reports(leader) == []


@pytest.mark.parametrize(
    "state", [replace(SUMMARY, version=versions.ABSENCES - 1), Leadership("follower", NO_BALLOT, 1)]
)
def test_only_the_leader_of_an_upgraded_cluster_reports(leader, state):
    leader.step(state, CLOSED)
    leader.step(LEADING, SUMMARY)
    assert reports(leader) == []


def test_closes_share_commands_and_leave_nothing_behind(leader):
    sessions = range(10, 11 + limits.DEAD_CLIENTS_PER_COMMAND_MAX)
    for session in sessions:
        leader.bind_session(session, ClientConnection(b"%d" % session))
    leader.step(CLOSED)
    for session in sessions:
        leader.step(ConnectionClosed(b"%d" % session))
    for _ in range(3):
        leader.apply([(leader.last_tag(), Done(True))])
    assert reports(leader) == [(7,), tuple(sessions[:-1]), (sessions[-1],)]
    assert not any(
        vars(leader.gateway._term.connections).get(name) for name in ("_closed", "_by_session", "_by_identity")
    )


def test_a_pool_is_paced_like_any_claim(leader):
    leader.step(replace(SUMMARY, has_backlog=True), ClientMessage(ALICE, request(2, operation=POOL)))
    assert leader.submitted[-1][1].operation != POOL
    leader.step(SUMMARY)
    assert leader.submitted[-1][1].operation == POOL


def test_a_refused_pool_keeps_its_place_cheaply(leader):
    leader.step(replace(SUMMARY, version=versions.POOL_WAITS - 1))
    assert leader.send_requests(request(2, operation=POOL)) == [(ALICE, Busy(2))]
    assert leader.gateway._term.refused._bytes < 1_000
    leader.send_requests(request(3, operation=claim("n499")))
    assert len(leader.submitted) == 1
