"""Bounds that stop a single client or packet from exhausting a node (P10, P11)."""

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, ClientConnection, Role
from lessor.core.errors import Malformed
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.proposer import Proposer
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX, decode, encode
from lessor.core.wire.commands import FOREVER, ListClaims, Ping, Release
from lessor.core.wire.messages import Accept, Leadership, Prepare, Progress, Promise, Submit, Tick
from lessor.core.wire.requests import Rejected, Request
from lessor.core.wire.results import ClaimPage, ClaimStatus, Pong

from ..support.leases import StateDriver


@pytest.mark.parametrize("number", [0, INT_MAX])
def test_the_gateway_refuses_a_request_number_without_a_successor(number: int) -> None:
    gateway = Gateway(NodeSettings(1, "lessor", "0", {1: "tcp://h:1"}))
    gateway.step(Leadership("leader", Ballot(1, 1), 1))
    listed = gateway.step(ClientMessage(ClientConnection(b"c"), Request(1, number, 0, Release(1)))).sends
    assert [type(send.message) for send in listed] == [Rejected]


def test_a_state_with_the_largest_numbers_can_be_stored() -> None:
    leases = StateDriver()
    session = leases.session()
    for number in (*range(1, limits.REPLIES_PER_SESSION_MAX + 1), INT_MAX):
        leases.batch(leases.command(session, Release(INT_MAX), number=number, acked_below=0))
    assert StateMachine.restore(leases.state.snapshot()).snapshot() == leases.state.snapshot()


def test_a_listing_examines_a_bounded_number_of_claims_per_page_and_terminates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 4)
    leases = StateDriver()
    session = leases.session()
    for number in range(20):
        leases.claim(session, f"x{number}", namespace="here" if number % 7 == 0 else "elsewhere")
    after, seen, pages = 0, [], 0
    while pages == 0 or after:
        page = leases.list_claims("here", after=after, limit=10)
        assert isinstance(page, ClaimPage)
        seen += [info.path[0] for info in page.claims]
        after, pages = page.cursor, pages + 1
    assert (seen, pages) == (["x0", "x7", "x14"], 5)


def test_a_ping_counts_a_limited_number_of_queue_positions_even_if_it_repeats_claims(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "WAITERS_COUNTED_MAX", 5)
    leases = StateDriver()
    session = leases.session()
    claims = [leases.claim(session, "x", wait_ms=FOREVER).claim for _ in range(6)]
    listed = leases.batch(leases.command(session, Ping((claims[4], claims[4], claims[3], claims[5]))))[0]
    assert isinstance(listed, Pong)
    assert [(status.claim, status.waiters_ahead) for status in listed.claims] == [
        (claims[4], 3),
        (claims[3], 5),
        (claims[5], 5),
    ]
    assert all(isinstance(status, ClaimStatus) for status in listed.claims)


def test_a_ballot_too_high_for_a_successor_is_malformed() -> None:
    assert decode(encode(Prepare(Ballot(limits.BALLOT_COUNTER_MAX, 1), 1)))
    with pytest.raises(Malformed):
        decode(encode(Prepare(Ballot(limits.BALLOT_COUNTER_MAX + 1, 1), 1)))


def test_an_accept_far_ahead_of_the_applied_slots_is_dropped() -> None:
    acceptor = Acceptor(1, (1, 2, 3))
    assert acceptor.step(Accept(Ballot(1, 2), limits.SLOTS_AHEAD_MAX + 1, b"v", 0)).writes == []
    listed = acceptor.step(Accept(Ballot(1, 2), limits.SLOTS_AHEAD_MAX, b"v", 0))
    assert listed.writes
    assert listed.sends[0].to == Address(1, Role.LEARNER)


def test_a_later_page_of_a_listing_does_not_examine_earlier_claims() -> None:
    leases = StateDriver()
    last = leases.claim(leases.session(), "x").claim
    listed = leases.batch(leases.command(0, ListClaims("", last, 10)))[0]
    assert listed == ClaimPage((), 0, 0)


def test_lease_time_stands_still_while_nothing_is_chosen() -> None:
    """P4: pings queue behind the stuck slot, which must not expire their sessions."""
    proposer = Proposer(1, (1,), NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(1_000))
    ballot = proposer.ballot
    for message in (Promise(ballot, 1, 1, (), 0, 0), Tick(1_000), Progress(1, 0, ballot), Tick(1_100)):
        proposer.step(message)
    proposer.step(Submit(ballot, (b"command",)))
    for now_ms in range(1_200, 6_000, 100):
        proposer.step(Tick(now_ms))
    assert proposer.term.elapsed_ms <= 200 + limits.LEADER_STALL_MS + 100
    stalled_at = proposer.term.elapsed_ms
    proposer.step(Progress(2, 0, ballot))
    proposer.step(Tick(6_100))
    proposer.step(Tick(6_200))
    assert proposer.term.elapsed_ms - stalled_at >= 100, "it continues when something is chosen"
