"""A new client takes over the session of a dead one, in virtual time (P3, P6, P8)."""

from typing import Any

import pytest

from lessor.client.errors import (
    BadRequest,
    ClientClosed,
    OutOfSequence,
    SessionExpired,
    SessionStolen,
    Unavailable,
    WrongKey,
)
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import LeaseRecord
from lessor.client.sansio.session import SessionTicket, parse_session_ticket
from lessor.client.states import LeaseState, Loss
from lessor.core import limits
from lessor.core.wire.commands import REQUEST_NUMBERS_PER_ATTACH, Claim, Describe, Release
from lessor.core.wire.requests import Busy, Rejected

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import FakeClient, Outcome, World


def acquired(client: FakeClient, name: str = "x", ttl_ms: int = 30_000, **options: Any) -> LeaseRecord:
    outcome = client.acquire(name, ttl_ms, **options)
    client.world.finish(outcome)
    return outcome.lease


def ticket_of(client: FakeClient) -> SessionTicket:
    outcome = client.begin(
        lambda done: client.protocol.session_ticket(on_done=done, deadline_ms=client.now_ms + 10_000)
    )
    client.world.finish(outcome)
    assert isinstance(outcome.value, SessionTicket)
    return parse_session_ticket(str(outcome.value))


def successor(world: World, ticket: SessionTicket) -> FakeClient:
    client = world.client()
    keys = iter(bytes([client.number, number] * 8) for number in range(1, 99))
    endpoints = list(world.service.endpoints.values())
    client.protocol = Protocol(
        endpoints,
        generate_key=lambda: next(keys),
        session_timeout_ms=ticket.timeout_ms,
        description="",
        random=lambda: 0.5,
        namespace="default",
        ticket=ticket,
    )
    client.protocol.now_ms = client.now_ms
    return client


def recover(client: FakeClient) -> Any:
    outcome = client.begin(lambda done: client.protocol.recover(on_done=done, deadline_ms=client.now_ms + 10_000))
    client.world.finish(outcome)
    return outcome.value


def test_the_new_owner_gets_the_leases_and_renews_them() -> None:
    world = World()
    dead = world.client()
    session_bound, with_ttl = acquired(dead, "a", 0), acquired(dead, "b", 3_000)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    found = recover(new_owner)
    assert [(lease.path, lease.token) for lease in found] == [(("a",), session_bound.token), (("b",), with_ttl.token)]
    assert [lease.data for lease in found] == [session_bound.data, with_ttl.data]
    assert recover(new_owner) == [], "each only once"
    world.run(30_000)
    assert new_owner.held_leases() == found
    world.finish(new_owner.release(found[0]), new_owner.release(found[1]))
    assert not world.claims()


def operations(world: World, client: FakeClient) -> list[str]:
    return [
        type(message.operation).__name__
        for hop in world.hops
        if hop.up and hop.client == client.number
        for message in hop.messages
    ]


@pytest.mark.parametrize("how", ["timed out", "interrupted before the response", "interrupted after it"])
def test_leases_not_returned_by_one_recover_are_returned_by_the_next(how: str) -> None:
    world = World()
    dead = world.client()
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    protocol = new_owner.protocol
    outcome = new_owner.begin(lambda done: protocol.session_ticket(on_done=done, deadline_ms=new_owner.now_ms + 10_000))
    world.finish(outcome)
    if how == "timed out":
        world.delivery = lambda hop: ()
        outcome = new_owner.begin(lambda done: protocol.recover(on_done=done, deadline_ms=new_owner.now_ms + 500))
        world.finish(outcome)
        assert isinstance(outcome.value, Unavailable)
        world.heal()
    else:
        started = []
        outcome = new_owner.begin(
            lambda done: started.append(protocol.recover(on_done=done, deadline_ms=new_owner.now_ms + 10_000))
        )
        if how == "interrupted after it":
            world.finish(outcome)
        protocol.abandon_recovery(started[0])
        world.finish(outcome)
    assert [lease.path for lease in recover(new_owner)] == [("x",)]


def test_the_response_to_attach_session_contains_the_claims() -> None:
    world = World()
    dead = world.client()
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    assert len(recover(new_owner)) == 1
    assert operations(world, new_owner)[:3] == ["Validate", "AttachSession", "Ping"]


@pytest.mark.parametrize("page", [1, 2, 3, 4])
def test_claims_beyond_the_first_page_are_fetched(page: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", page)
    world = World()
    dead, other = world.client(), world.client()
    for name in "abc":
        acquired(dead, name)
        acquired(other, f"of another {name}")
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    assert [lease.path for lease in recover(new_owner)] == [("a",), ("b",), ("c",)]
    assert ("ListClaims" in operations(world, new_owner)) == (page < 3)


def start_recovering_two_pages(monkeypatch: pytest.MonkeyPatch) -> tuple[FakeClient, Outcome]:
    """Return a new owner that has attached the session, and whose request for the second page is on its way."""
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 1)
    world = World()
    dead = world.client()
    for name in "ab":
        acquired(dead, name)
    ticket = ticket_of(dead)
    dead.die()
    client = successor(world, ticket)
    outcome = client.begin(lambda done: client.protocol.recover(on_done=done, deadline_ms=client.now_ms + 10_000))
    world.until(lambda: "ListClaims" in operations(world, client))
    return client, outcome


def test_a_recovery_whose_listing_fails_returns_no_lease_and_can_be_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    new_owner, outcome = start_recovering_two_pages(monkeypatch)
    world = new_owner.world
    world.service.reply = lambda _, request: Rejected(request.number, "no listings today")
    world.finish(outcome)
    assert isinstance(outcome.value, BadRequest)
    assert not new_owner.held_leases()
    world.heal()
    assert [lease.path for lease in recover(new_owner)] == [("a",), ("b",)]


def test_a_recovery_returns_no_lease_of_a_cluster_that_is_replaced_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    new_owner, outcome = start_recovering_two_pages(monkeypatch)
    new_owner.world.replace(0, IDENTITY + 1)
    new_owner.world.finish(outcome)
    assert isinstance(outcome.value, Unavailable)
    assert isinstance(recover(new_owner), SessionExpired)
    assert not new_owner.held_leases()


def test_queued_claims_of_the_dead_client_are_withdrawn() -> None:
    world = World()
    other, dead = world.client(), world.client()
    acquired(other)
    dead.acquire()
    ticket = ticket_of(dead)
    dead.die()
    assert len(world.claims()) == 2
    new_owner = successor(world, ticket)
    assert recover(new_owner) == []
    world.run(100)
    assert len(world.claims()) == 1


def test_request_numbers_of_the_new_owner_do_not_repeat_the_old_ones() -> None:  # P6
    world = World()
    dead = world.client()
    held = acquired(dead)
    ticket = ticket_of(dead)
    new_owner = successor(world, ticket)
    recover(new_owner)
    new = acquired(new_owner, "new")
    assert new.token > held.token, "no response that was stored for the dead client"
    numbers = [message.number for hop in world.hops if hop.up and hop.client == 2 for message in hop.messages]
    assert numbers[-1] > REQUEST_NUMBERS_PER_ATTACH


def test_the_old_client_is_notified_of_the_takeover_and_loses_its_leases() -> None:  # P8
    world = World()
    old = world.client()
    leases = [acquired(old, "a", 0), acquired(old, "b")]
    new_owner = successor(world, ticket_of(old))
    assert len(recover(new_owner)) == 2
    world.run(5)  # for the push
    assert [(lease.state, lease.loss) for lease in leases] == [(LeaseState.LOST, Loss.STOLEN)] * 2
    later = old.acquire("c")
    assert isinstance(later.value, ClientClosed)
    assert "taken over" in str(later.value)
    assert len(new_owner.held_leases()) == 2


def test_without_the_push_the_old_client_learns_of_the_takeover_at_its_next_request() -> None:
    world = World()
    old = world.client()
    lease = acquired(old, "a", 0)
    new_owner = successor(world, ticket_of(old))
    world.delivery = lambda hop: () if "SessionStolen" in str(hop) else (1.0,)
    recover(new_owner)
    request = old.acquire("c")
    world.finish(request)
    assert isinstance(request.value, SessionStolen)
    assert request.value.indefinite
    assert lease.loss is Loss.STOLEN


def test_a_disconnected_old_client_stops_at_its_session_timeout() -> None:  # P3, P8
    world = World()
    old = world.client(session_timeout_ms=2_000)
    lease = acquired(old, "a", 0)
    ticket = ticket_of(old)
    world.delivery = lambda hop: () if hop.client == old.number else (1.0,)
    until = old.protocol.safe_until_ms(lease)
    new_owner = successor(world, ticket)
    (found,) = recover(new_owner)
    world.run(4_000)
    assert lease.has_ended
    assert old.changes[0][0] <= until
    world.heal()
    world.run(4_000)
    assert new_owner.held_leases() == [found], "late requests from the old one change nothing"


def test_the_second_client_with_the_same_ticket_is_refused() -> None:  # P3, P6
    world = World()
    dead = world.client()
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    one, two = successor(world, ticket), successor(world, ticket)
    assert len(recover(one)) == 1
    assert isinstance(recover(two), OutOfSequence)
    assert len(one.held_leases()) == 1
    assert not two.held_leases()


def test_an_outdated_attachment_is_refused_even_with_the_right_key() -> None:  # P3
    world = World()
    dead = world.client()
    acquired(dead)
    first = successor(world, ticket_of(dead))
    recover(first)
    now = ticket_of(first)
    again = SessionTicket(now.session, now.key, now.attach - 1, now.namespace, now.timeout_ms)
    assert isinstance(recover(successor(world, again)), OutOfSequence)
    assert len(first.held_leases()) == 1


def test_each_takeover_creates_a_new_ticket() -> None:
    world = World()
    client = world.client()
    lease = acquired(client)
    for attach in (1, 2, 3):
        ticket = ticket_of(client)
        client.die()
        client = successor(world, ticket)
        (found,) = recover(client)
        assert found.token == lease.token
        fresh = ticket_of(client)
        assert (fresh.session, fresh.attach) == (ticket.session, attach)
        assert fresh.key != ticket.key


def test_a_takeover_with_a_wrong_key_is_refused() -> None:
    world = World()
    old = world.client()
    acquired(old)
    ticket = ticket_of(old)
    wrong = SessionTicket(ticket.session, b"?" * 16, ticket.attach, ticket.namespace, ticket.timeout_ms)
    thief = successor(world, wrong)
    assert isinstance(recover(thief), WrongKey)
    assert isinstance(recover(thief), WrongKey), "each call says so"
    assert len(old.held_leases()) == 1


def test_taking_over_an_ended_session_fails_and_opens_no_other() -> None:
    world = World()
    dead = world.client(session_timeout_ms=1_000)
    acquired(dead, ttl_ms=0)
    ticket = ticket_of(dead)
    dead.die()
    world.run(3_000)
    new_owner = successor(world, ticket)
    assert isinstance(recover(new_owner), SessionExpired)
    assert not recover(new_owner).indefinite
    request = new_owner.acquire()
    world.finish(request)
    assert isinstance(request.value, SessionExpired)
    assert not world.claims()
    world.finish(new_owner.close())


@pytest.mark.parametrize("lost", range(8))
def test_a_takeover_survives_the_loss_of_any_response(lost: int) -> None:  # P6
    world = World()
    dead = world.client()
    lease = acquired(dead, ttl_ms=0)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    seen: list[int] = []

    def delivery(hop: Any) -> tuple[float, ...]:
        if hop.client != new_owner.number:
            return (1.0,)
        seen.append(hop.index)
        return () if len(seen) == lost + 1 else (1.0,)

    world.delivery = delivery
    (found,) = recover(new_owner)
    assert found.token == lease.token
    assert new_owner.held_leases() == [found]
    assert ticket_of(new_owner).attach == 1


def test_a_takeover_is_retried_while_the_service_is_busy() -> None:
    world = World()
    dead = world.client()
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    world.service.reply = lambda node, request: Busy(request.number)
    new_owner = successor(world, ticket)
    outcome = new_owner.begin(
        lambda done: new_owner.protocol.recover(on_done=done, deadline_ms=new_owner.now_ms + 10_000)
    )
    world.run(500)
    world.heal()
    world.finish(outcome)
    assert len(outcome.value) == 1


def test_after_the_session_has_ended_the_new_owner_opens_its_own() -> None:
    world = World()
    dead = world.client(session_timeout_ms=1_000)
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    recover(new_owner)
    world.delivery = lambda hop: ()
    world.run(3_000)
    world.heal()
    acquired(new_owner, "new")
    assert new_owner.protocol.session_number == ticket.session + 1
    assert ticket_of(new_owner).attach == 0


def successor_with_own_session(world: World) -> FakeClient:
    """Return a client whose attached session has ended, so that it has opened one of its own."""
    dead = world.client(session_timeout_ms=1_000)
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    recover(new_owner)
    world.delivery = lambda hop: ()
    world.run(3_000)
    world.heal()
    acquired(new_owner, "new", 0)
    return new_owner


@pytest.mark.parametrize("lost", ["nothing", "SessionStolen"])
def test_the_new_owners_own_session_can_be_taken_over_too(lost: str) -> None:  # P6, P8
    world = World()
    new_owner = successor_with_own_session(world)
    (held,) = [lease for lease in new_owner.held_leases() if lease.path == ("new",)]
    thief = successor(world, ticket_of(new_owner))
    world.delivery = lambda hop: () if lost in str(hop.messages) else (1.0,)
    assert ("new",) in [lease.path for lease in recover(thief)]
    world.run(5)
    request = new_owner.acquire("later")
    world.finish(request)
    assert isinstance(request.value, ClientClosed | SessionStolen)
    assert "taken over" in str(request.value)
    assert held.loss is Loss.STOLEN


def test_a_pending_request_from_the_old_session_does_not_acknowledge_new_responses() -> None:  # P6
    world = World()
    dead = world.client(session_timeout_ms=1_000)
    acquired(dead)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    recover(new_owner)
    world.delivery = lambda hop: ()
    description = new_owner.call(Describe("default", ("x",)), within_ms=60_000)
    world.run(3_000)
    world.delivery = lambda hop: () if hop.up and "Describe" in str(hop.messages) else (1.0,)
    acquired(new_owner, "new")
    acquired(new_owner, "newer")
    request = [
        (message.number, message.acked_below)
        for hop in world.hops
        if hop.up and hop.client == new_owner.number
        for message in hop.messages
        if isinstance(message.operation, Claim) and message.operation.resources[0].path == ("newer",)
    ]
    assert all(0 < acked_below <= number < REQUEST_NUMBERS_PER_ATTACH for number, acked_below in request)
    world.heal()
    world.finish(description)


@pytest.mark.parametrize("close_after_ms", [0, 1, 2, 3, 4, 6])
def test_closing_the_new_owner_during_a_takeover_ends_the_session(close_after_ms: float) -> None:
    world = World()
    dead = world.client(session_timeout_ms=1_000)
    acquired(dead, ttl_ms=0)
    ticket = ticket_of(dead)
    dead.die()
    new_owner = successor(world, ticket)
    outcome = new_owner.begin(
        lambda done: new_owner.protocol.recover(on_done=done, deadline_ms=new_owner.now_ms + 10_000)
    )
    world.run(close_after_ms)
    closed = new_owner.close()
    world.finish(closed, outcome)
    assert not new_owner.held_leases()
    world.run(3_000)
    assert not world.claims()


def test_a_takeover_that_completes_after_closing_holds_nothing() -> None:  # P3
    world = World()
    dead = world.client()
    acquired(dead, ttl_ms=0)
    new_owner = successor(world, ticket_of(dead))
    dead.die()
    new_owner.call(Release(999))  # a pending release makes the close wait for the takeover
    world.until(lambda: any("AttachSession" in str(hop) for hop in world.hops))
    world.finish(new_owner.close())
    assert not new_owner.held_leases()
    assert not world.claims()


# --- the ticket's text -----------------------------------------------------------------------------------------------


def test_a_session_ticket_round_trips_and_detects_damage() -> None:  # P11
    ticket = SessionTicket(7, bytes(range(16)), 3, "näme", 10_000)
    text = str(ticket)
    assert parse_session_ticket(text) == ticket
    for at in range(len(text) - 1):
        with pytest.raises(BadRequest):
            parse_session_ticket(text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1 :])


@pytest.mark.parametrize(
    "text",
    [
        *("", "x", None, 7, "A" * 5000),
        str(SessionTicket(0, b"k" * 16, 0, "default", 1000)),
        str(SessionTicket(1, b"k" * 16, limits.ATTACHES_MAX, "default", 1000)),
        str(SessionTicket(1, b"k" * 16, -1, "default", 1000)),
    ],
)
def test_an_invalid_session_ticket_is_refused(text: Any) -> None:
    with pytest.raises(BadRequest, match="ticket"):
        parse_session_ticket(text)
