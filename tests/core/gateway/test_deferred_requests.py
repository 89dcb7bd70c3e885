"""During an election, the gateway defers requests briefly and then responds to each of them exactly once."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, ClientConnection, Role, Send
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.wire import versions
from lessor.core.wire.commands import DescribeNamespace, PutRegister
from lessor.core.wire.messages import Leadership, Submit, Summary, Tick
from lessor.core.wire.requests import Redirect, Request

ENDPOINTS = {1: "tcp://h1:1", 2: "tcp://h2:1"}
ELECTION = Leadership("candidate", NO_BALLOT, 0)


def request(number: int, data: bytes = b"") -> ClientMessage:
    operation = PutRegister("n", ("a",), 0, 0, data) if data else DescribeNamespace("n")
    return ClientMessage(ClientConnection(b"%d" % number), Request(0, number, 0, operation))


@pytest.fixture
def gateway() -> Gateway:
    """Return the gateway of a follower whose leader, node 2, has just died."""
    gateway = Gateway(NodeSettings(1, "c", "0", ENDPOINTS))
    gateway.step(Summary(0, 0, 0, 0, 0, 0, 0, version=versions.LATEST))
    gateway.step(Leadership("follower", Ballot(1, 2), 2))
    gateway.step(ELECTION)
    gateway.step(Tick(1_000))
    return gateway


def redirects(gateway: Gateway, message: Any) -> list[tuple[int, int]]:
    """Return the number of each completed request, with the leader that its response names."""
    sends = gateway.step(message).sends
    return [(send.message.number, send.message.leader) for send in sends if isinstance(send.message, Redirect)]


def test_deferred_requests_are_redirected_to_the_new_leader(gateway: Gateway) -> None:
    assert redirects(gateway, request(1)) == redirects(gateway, request(2)) == []
    assert redirects(gateway, Leadership("follower", Ballot(2, 2), 2)) == [(1, 2), (2, 2)]
    assert redirects(gateway, Tick(9_000)) == []


def test_deferred_requests_are_served_if_this_node_becomes_leader(gateway: Gateway) -> None:
    gateway.step(request(1))
    assert redirects(gateway, Leadership("leader", Ballot(2, 1), 1)) == []
    (submitted,) = gateway.step(Tick(1_100)).sends
    assert isinstance(submitted, Send)
    assert submitted.to == Address(1, Role.PROPOSER)
    assert isinstance(submitted.message, Submit)
    assert len(submitted.message.commands) == 1


def test_in_a_long_election_every_client_gets_a_definite_response(gateway: Gateway) -> None:
    """P9: an unanswered request is indefinite, so it must not be deferred until its client gives up."""
    gateway.step(request(1))
    assert gateway.wake_at_ms == 1_000 + limits.REQUEST_DEFERRAL_MS
    assert redirects(gateway, Tick(gateway.wake_at_ms - 1)) == []
    assert redirects(gateway, Tick(1_000 + limits.REQUEST_DEFERRAL_MS)) == [(1, 0)]
    assert redirects(gateway, request(2)) == [(2, 0)]
    assert gateway.wake_at_ms is None


def test_deferred_requests_are_bounded(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DEFERRED_REQUESTS_MAX", 2)
    assert redirects(gateway, request(1, bytes(limits.DEFERRED_DATA_BYTES_MAX + 1))) == [(1, 0)]
    assert redirects(gateway, request(2)) == redirects(gateway, request(3, bytes(limits.DEFERRED_DATA_BYTES_MAX))) == []
    assert redirects(gateway, request(4)) == [(4, 0)]


def test_a_node_that_has_never_had_a_leader_defers_nothing() -> None:
    gateway = Gateway(NodeSettings(1, "c", "0", ENDPOINTS))
    assert redirects(gateway, request(1)) == [(1, 0)]
