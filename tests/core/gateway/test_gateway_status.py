"""Status requests to the gateway, and response formats for older and newer clients."""

import dataclasses
import random

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import ClientConnection, Send
from lessor.core.gateway import ClientMessage, StatusUpdate
from lessor.core.wire.messages import Applied, HandOver, Leadership, Summary
from lessor.core.wire.requests import (
    Announce,
    Counter,
    MemberStatus,
    Notice,
    StatusRequest,
    StatusResponse,
    TransferLeadership,
)
from lessor.core.wire.results import (
    Released,
)

from ..support.gateways import ALICE, BOB, ENDPOINTS, OWN_BALLOT, PROPOSER, GatewayHarness, request, status


@pytest.fixture
def leader() -> GatewayHarness:
    harness = GatewayHarness()
    assert harness.step(Leadership("leader", OWN_BALLOT, 2)) == []
    return harness


# --- status ----------------------------------------------------------------------------------------------------------


def test_the_status_contains_what_the_node_knows_about_itself(leader: GatewayHarness) -> None:
    leader.step(Summary(40, 39, 5_000, 3, 2, 1, 17, 9, 8, 7, 6, 5), StatusUpdate((Counter("packets_malformed", 4),)))
    [(to, response)] = leader.step(ClientMessage(BOB, StatusRequest(12)))
    assert [(to, dataclasses.replace(response, conditions=()))] == [
        (
            BOB,
            StatusResponse(
                number=12,
                node=2,
                cluster="test",
                version="1.2.3",
                role="leader",
                ballot=OWN_BALLOT,
                leader=2,
                leader_endpoint="tcp://h2:7411",
                chosen_upto=40,
                applied_upto=39,
                clock_ms=5_000,
                sessions=3,
                held=2,
                waiting=1,
                revision=17,
                counters=(Counter("packets_malformed", 4), Counter("term_counter", 0), Counter("term_node", 0)),
                namespaces=9,
                semaphores=8,
                pins=7,
                registers=6,
                lapsed=5,
                members=tuple(MemberStatus(node, endpoint, node == 2) for node, endpoint in ENDPOINTS.items()),
            ),
        )
    ]
    assert leader.submitted == []


def test_a_leadership_transfer_request_is_forwarded_and_returns_the_status(leader: GatewayHarness) -> None:
    effects = leader.gateway.step(ClientMessage(BOB, TransferLeadership(12, 3)))
    assert effects.sends[1:] == [Send(PROPOSER, HandOver(3))]


def test_followers_and_busy_nodes_also_respond_to_status_requests(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "GATEWAY_IN_FLIGHT_MAX", 0)
    leader.step(Leadership("follower", Ballot(9, 1), 1))
    [(_, response)] = leader.step(ClientMessage(ALICE, StatusRequest(1)))
    assert isinstance(response, StatusResponse)
    assert (response.role, response.leader, response.leader_endpoint) == ("follower", 1, "tcp://h1:7411")
    leader.step(Leadership("candidate", NO_BALLOT, 0))
    [(_, response)] = leader.step(ClientMessage(ALICE, StatusRequest(2)))
    assert isinstance(response, StatusResponse)
    assert (response.role, response.leader, response.leader_endpoint) == ("candidate", 0, "")


def test_the_same_messages_have_the_same_effects() -> None:
    def run() -> list[tuple[ClientConnection, object]]:
        rng = random.Random(5)
        harness = GatewayHarness()
        for turn in range(200):
            harness.step(
                Leadership("leader", Ballot(turn // 20, 2), 2),
                *[ClientMessage(rng.choice((ALICE, BOB)), request(rng.randrange(50))) for _ in range(3)],
            )
            harness.apply([(rng.randrange(600), Released())], Ballot(turn // 20, 2))
        return harness.sent

    assert run() == run()


# --- response versions -----------------------------------------------------------------------------------------------


def test_the_status_says_which_members_this_node_reaches(leader: GatewayHarness) -> None:
    leader.step(StatusUpdate((), recent_peers=(3,), unreachable_roles=((1, (2, 3)),)))
    ((_, response),) = leader.step(ClientMessage(ALICE, StatusRequest(1)))
    assert response.members == (
        MemberStatus(1, "tcp://h1:7411", heard=False, unreached=(2, 3)),
        MemberStatus(2, "tcp://h2:7411", heard=True),
        MemberStatus(3, "tcp://h3:7411", heard=True),
    )


def test_announcements_are_forgotten_beyond_a_limit(
    leader: GatewayHarness, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "CONNECTIONS_TRACKED_MAX", 10)
    leader.step(*[ClientMessage(ClientConnection(bytes([number])), Announce(2)) for number in range(11)])
    assert len(leader.gateway._outdated) == 10


def pass_sweeps(harness: GatewayHarness, count: int) -> None:
    for _ in range(count):
        harness.now_ms += limits.CONNECTION_SWEEP_MS
        harness.step()


def test_a_departed_client_is_forgotten_and_an_active_one_is_not(leader: GatewayHarness) -> None:  # P10
    leader.step(ClientMessage(ClientConnection(b"outdated"), Announce(2)))
    leader.bind_session(8, BOB)
    for _ in range(2):
        leader.bind_session(7, ALICE)
        pass_sweeps(leader, limits.CONNECTION_IDLE_SWEEPS - 1)
    assert (len(leader.gateway._outdated), len(leader.gateway._term.connections)) == (0, 1)
    notices = (Notice(7, 4_000, status(1)), Notice(8, 4_000, status(2)))
    assert leader.step(Applied(OWN_BALLOT, 4_000, (), notices, 77)) == [(ALICE, Notice(7, 4_000, status(1), 77))]


def test_an_idle_client_is_remembered_for_as_long_as_its_session_can_last(leader: GatewayHarness) -> None:
    leader.bind_session(7, ALICE)
    leader.now_ms += 10**9  # a pause of the node, or a long time without a tick, counts as one sweep
    pass_sweeps(leader, 1 + limits.SESSION_TIMEOUT_MS_MAX // limits.CONNECTION_SWEEP_MS)
    notices = (Notice(7, 4_000, status(1)),)
    assert leader.step(Applied(OWN_BALLOT, 4_000, (), notices, 77)) == [(ALICE, Notice(7, 4_000, status(1), 77))]
