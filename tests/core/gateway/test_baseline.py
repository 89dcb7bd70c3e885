"""Nobody is served under the rules of an old state version, and a client that is too old is told to upgrade."""

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.gateway import ClientMessage, ConnectionClosed
from lessor.core.gateway.clients import CLIENT_TOO_OLD
from lessor.core.wire import versions
from lessor.core.wire.commands import KeepAlive, OpenSession, Ping, ReadEvents, Release
from lessor.core.wire.messages import Applied, Leadership, Summary
from lessor.core.wire.requests import Announce, Busy, Notice, Rejected, Response, StatusRequest
from lessor.core.wire.results import Released
from lessor.core.wire.traits import NEEDS_UPGRADE

from ...support.operations import ALL_OPERATIONS
from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, request, status

REQUESTS = [operation for operation in (*ALL_OPERATIONS, Ping(())) if type(operation) is not KeepAlive]
OPEN = request(1, session=0, operation=OpenSession(bytes(limits.SESSION_KEY_BYTES), 10_000, ""))


def make_leader(version, term=OWN_BALLOT):
    leader = GatewayHarness(version)
    leader.step(Leadership("leader", OWN_BALLOT, 2), Summary(1, 1, 1, 0, 0, 0, 0, version=version, term=term))
    return leader


def wait(leader, ms):
    leader.now_ms += ms
    leader.step()


@pytest.mark.parametrize("version", [versions.FIRST, versions.BASELINE - 1])
def test_below_the_baseline_no_request_enters_the_log(version):  # P3
    for operation in REQUESTS:
        leader = make_leader(version)
        assert leader.send_requests(request(1, operation=operation)) == [(ALICE, Busy(1))], operation
        leader.step(ConnectionClosed(ALICE.identity))
        wait(leader, limits.PING_MERGE_MS)
        assert not leader.submitted


def test_clients_are_served_as_soon_as_the_upgrade_is_applied():
    leader = make_leader(versions.FIRST)
    leader.step(Applied(OWN_BALLOT, 4_000, (), (), 77, version=versions.BASELINE))
    assert leader.send_requests(request(1)) == []
    sent = leader.step(Applied(OWN_BALLOT, 4_000, ((leader.last_tag(), Released()),), (), 77))
    assert sent == [(ALICE, Response(1, 4_000, Released(), 77, versions.BASELINE))]


def test_a_cluster_that_stays_below_the_baseline_says_so():
    leader = make_leader(versions.FIRST)
    assert leader.send_requests(OPEN) == [(ALICE, Busy(1))]
    wait(leader, limits.UPGRADE_WAIT_MS)
    assert leader.send_requests(OPEN) == [(ALICE, Rejected(1, NEEDS_UPGRADE))]


def test_a_new_leader_catches_up_before_it_calls_the_cluster_too_old():
    leader = make_leader(versions.FIRST, term=Ballot(1, 1))
    wait(leader, limits.UPGRADE_WAIT_MS)
    assert leader.send_requests(OPEN) == [(ALICE, Busy(1))]


def test_a_deposed_leader_that_has_missed_the_upgrade_rejects_no_holder():  # P9
    leader = make_leader(versions.FIRST)
    wait(leader, limits.UPGRADE_WAIT_MS)
    assert leader.send_requests(request(1, operation=Release(1, 7))) == [(ALICE, Busy(1))]


@pytest.mark.parametrize("leader", [1, 2])
def test_any_node_tells_an_outdated_client_to_upgrade(leader):
    node = GatewayHarness()
    node.step(Leadership("leader" if leader == 2 else "follower", Ballot(5, leader), leader))
    node.step(ClientMessage(ALICE, Announce(versions.BASELINE - 1)))
    for operation in REQUESTS:
        if type(operation) is not ReadEvents:
            assert node.send_requests(request(1, operation=operation)) == [(ALICE, Rejected(0, CLIENT_TOO_OLD))]
    assert node.send_requests(OPEN) == [(ALICE, Rejected(1, CLIENT_TOO_OLD))]
    assert node.step(ClientMessage(ALICE, StatusRequest(2))) == [(ALICE, Rejected(2, CLIENT_TOO_OLD))]
    assert not node.submitted


def test_a_reader_of_events_may_announce_an_earlier_version():
    leader = make_leader(versions.LATEST)
    leader.step(ClientMessage(ALICE, Announce(8)))
    assert leader.send_requests(request(1, operation=ReadEvents("", (), below=True, after=0, limit=1))) == []
    assert len(leader.submitted) == 1


@pytest.mark.parametrize("announced", [[], [versions.BASELINE], [versions.LATEST + 1], [2, versions.LATEST]])
def test_any_other_client_gets_the_current_formats(announced):
    leader = make_leader(versions.LATEST)
    leader.step(ClientMessage(BOB, Announce(2)), *[ClientMessage(ALICE, Announce(version)) for version in announced])
    leader.send_requests(request(1))
    applied = Applied(OWN_BALLOT, 4_000, ((leader.last_tag(), Released()),), (Notice(7, 4_000, status(1)),), 77)
    assert [message for _, message in leader.step(applied)] == [
        Response(1, 4_000, Released(), 77, versions.LATEST),
        Notice(7, 4_000, status(1), 77),
    ]
