"""Requests beyond the service's response window are all served, and urgent ones do not queue (P4, P10)."""

from typing import Any

import pytest

from lessor.client.errors import AcquireTimeout, Unavailable
from lessor.client.sansio import send_window
from lessor.client.sansio.send_window import WINDOW
from lessor.core import limits
from lessor.core.wire.commands import Describe, Renew
from lessor.core.wire.requests import Request, Response
from lessor.core.wire.results import ClaimPage, NotHeld
from lessor.transport.packets import encode_packet

from ...support.fake_service import FakeClient, Outcome, World


@pytest.fixture(autouse=True)
def _open_window(monkeypatch):
    """These tests are about the full window, which a burst reaches only after a few round trips."""
    monkeypatch.setattr(send_window, "BURST_START", WINDOW)


def open_requests(client: FakeClient) -> int:
    return len(client.protocol._requests._window.in_flight)


def acquire_many(client: FakeClient, count: int) -> list[Outcome]:
    outcomes = []
    for number in range(count):
        outcomes.append(client.acquire(f"name {number}"))
        if number % 500 == 499:
            client.world.run(0.1)
    return outcomes


@pytest.mark.deep
def test_five_thousand_requests_are_served_in_order_within_the_window() -> None:  # P7
    world = World()
    client = world.client()
    world.delivery = lambda hop: (50.0,)
    outcomes = acquire_many(client, 5_000)
    most = 0
    while not all(outcome.done for outcome in outcomes):
        world.run(1)
        most = max(most, open_requests(client))
    assert most == WINDOW < limits.REPLIES_PER_SESSION_MAX
    tokens = [outcome.lease.token for outcome in outcomes]
    assert tokens == sorted(tokens)


@pytest.mark.deep
def test_renewals_overtake_queued_requests() -> None:  # P4
    world = World()
    client = world.client()
    first = client.acquire("first", 3_000)
    world.finish(first)
    world.delivery = lambda hop: () if hop.client == 1 else (1.0,)
    acquire_many(client, 3 * WINDOW)
    world.run(1_100)
    sent = [message for hop in world.hops if hop.up for message in hop.messages if isinstance(message, Request)]
    assert any(isinstance(request.operation, Renew) for request in sent)
    world.heal()
    world.run(2_500)
    assert client.holds(first.lease)


def test_queued_requests_can_time_out_or_be_abandoned_unsent() -> None:  # P9
    world = World()
    client = world.client()
    world.finish(client.acquire("first"))
    world.delivery = lambda hop: ()
    outcomes = [client.acquire(f"name {number}", timeout_ms=400) for number in range(WINDOW + 2)]
    client.abandon(outcomes[-1])
    world.run(2_000)
    late = outcomes[-2].value
    assert isinstance(late, Unavailable | AcquireTimeout)
    assert not late.indefinite
    assert "too many requests are in flight" in str(late)
    sent = [message for hop in world.hops if hop.up for message in hop.messages if isinstance(message, Request)]
    assert max(request.number for request in sent) <= WINDOW + 5
    world.heal()
    world.run(20_000)
    assert not world.claims(outcomes[-1].tag)


def test_a_response_to_an_unsent_request_is_ignored() -> None:  # P11
    world = World()
    client = world.client()
    first = client.acquire("first", 3_000)
    world.finish(first)
    calls = client.protocol._requests
    responses: list[Any] = []
    client.protocol.call(Describe("default", ("first",)), on_done=responses.append)  # created, not sent
    (unsent,) = calls.list_pending()
    for number in (unsent.number, 10**6):
        calls.receive(calls.selector.target, encode_packet([Response(number, 5, NotHeld())]))
    assert not responses
    world.run(1_500)
    assert [type(response) for response in responses] == [ClaimPage]
    assert client.holds(first.lease)


def test_a_new_request_does_not_overtake_queued_ones() -> None:  # P7
    world = World()
    client = world.client()
    world.finish(client.acquire("first"))
    world.delivery = lambda hop: ()
    waiting = acquire_many(client, WINDOW + 1)
    calls = client.protocol._requests
    assert calls.forget(calls.list_pending()[0])  # makes room for one
    late = client.acquire("late")
    held_back, newcomer = waiting[-1].acquire, late.acquire
    assert held_back is not None
    assert held_back.call is not None
    assert newcomer is not None
    assert newcomer.call is not None
    assert (held_back.call.number > 0, newcomer.call.number) == (True, 0)


@pytest.mark.slow
def test_queued_requests_survive_the_end_of_the_session() -> None:
    world = World()
    client = world.client(session_timeout_ms=900)
    world.finish(client.acquire("first"))
    world.delivery = lambda hop: ()
    outcomes = [client.acquire(f"name {number}") for number in range(WINDOW + 50)]
    world.run(3_000)
    world.heal()
    world.finish(*outcomes, within_ms=20_000)
    assert len({outcome.lease.token for outcome in outcomes}) == WINDOW + 50
