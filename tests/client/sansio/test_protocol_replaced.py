"""After the cluster at the same addresses was replaced or restored from old data, no earlier lease is valid."""

import random
from collections.abc import Sequence
from dataclasses import replace

import pytest

from lessor.client.errors import ClusterTooOld, Unavailable
from lessor.client.sansio.cluster import (
    ResponseOrigin,
    explain_replacement,
)
from lessor.client.states import LeaseState, Loss
from lessor.core import limits
from lessor.core.wire.commands import Break, CreateSemaphore, Describe, Release, Renew, Transact, Validate
from lessor.core.wire.requests import Announce, Notice, Response
from lessor.core.wire.results import ClaimPage, ClaimPhase, ClaimStatus, Done, NotHeld, Released, SessionClosed
from lessor.core.wire.versions import BASELINE, FIRST, LATEST
from lessor.transport.packets import decode_packet, encode_packet

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import Hop, World, delivered
from ...support.seeds import quick_and_deep_seeds
from ...support.tiers import mostly_deep, mostly_slow
from .old_nodes import serve_below_baseline

OTHER = IDENTITY + 1


def announcements(world: World) -> list[Hop]:
    return [hop for hop in world.hops if hop.up and any(isinstance(one, Announce) for one in decode_packet(hop.frame))]


@pytest.mark.parametrize("noticed", mostly_slow([True, False]))
@pytest.mark.parametrize(
    ("identity", "clock_ms"), mostly_slow([(IDENTITY, 0), (OTHER, 0), (OTHER, 39_000), (OTHER, 10**9)])
)
def test_a_client_starts_over_with_a_replaced_cluster(identity: int, clock_ms: int, *, noticed: bool) -> None:
    world = World()
    client, other = world.client(session_timeout_ms=60_000), world.client()
    world.run(40_000)
    old = client.acquire("x", 30_000)
    world.finish(old)
    if identity == IDENTITY:
        world.restore(1, noticed=noticed)
    else:
        world.replace(clock_ms, identity, noticed=noticed)
    theirs = other.acquire("x", 60_000)
    world.finish(theirs)
    assert theirs.lease.token == old.lease.token, "the same number is another lease's"
    found = client.call(Describe("default", ("x",)))
    world.finish(found)
    assert isinstance(found.value, ClaimPage)
    assert [info.holder for info in found.value.claims] == ["client 2"]
    assert old.lease.state is LeaseState.LOST
    assert old.lease.loss is Loss.REPLACED
    new = client.acquire("y", 3_000, auto_renew=False)
    world.finish(new)
    assert 2_900 < client.protocol.safe_until_ms(new.lease) - client.now_ms <= 3_000
    world.finish(client.release(old.lease))
    assert other.held_leases() == [theirs.lease]
    world.run(20_000)
    assert other.held_leases() == [theirs.lease], "nobody has ended it by its number"


@pytest.mark.parametrize("clock_ms", mostly_slow([39_000, 0, 10**9]))
def test_a_lease_is_lost_to_a_new_cluster_that_has_no_identity_yet(clock_ms: int) -> None:  # P3
    serve_below_baseline(world := World(version=BASELINE))
    client = world.client(session_timeout_ms=60_000)
    world.run(30_000)
    old = client.acquire("x", 60_000)
    world.finish(old)
    world.replace(clock_ms, 0, noticed=False)
    world.service.state.header.version = FIRST
    new = client.acquire("y", timeout_ms=20_000)
    world.finish(new)
    assert (old.lease.loss, type(new.value), world.claims()) == (Loss.REPLACED, Unavailable, [])
    world.finish(later := client.acquire("y"))
    assert type(later.value) is ClusterTooOld


def test_a_close_that_meets_a_replaced_cluster_succeeds() -> None:
    world = World()
    client = world.client()
    world.finish(client.acquire("x", 0))
    world.replace(0, OTHER, noticed=False)
    closing = client.close()
    world.finish(closing)
    assert closing.value == SessionClosed(0)
    assert not world.service.state.sessions


def test_a_notice_is_not_believed_if_its_packet_shows_a_rollback() -> None:  # P3
    """The claim's number may belong to another client by now."""
    world = World()
    holder, waiter = world.client(), world.client()
    world.run(40_000)
    world.finish(holder.acquire())
    waiting = waiter.acquire()
    world.run(100)
    world.delivery = lambda hop: ()
    waiter.call(Describe("default", ("x",)))
    (request,) = world.hops[-1].messages
    (claim,) = world.claims(waiting.tag)
    grant = Notice(claim.session, 40_000, ClaimStatus(claim.claim, ClaimPhase.HELD, 2, 70_000, 0), IDENTITY)
    waiter.receive(1, encode_packet([grant, Response(request.number, 1, NotHeld(), IDENTITY, LATEST)]))
    assert not waiting.done
    assert waiter.protocol.session is None


def test_the_warning_about_a_local_node_blames_its_directory() -> None:
    assert "directory was deleted" in explain_replacement(ResponseOrigin.RESTORED, "here", is_local=True)


@pytest.mark.parametrize("count", [1, 2 * limits.CLAIMS_PER_PING_MAX])
def test_a_holder_learns_of_a_break_at_once_after_a_notice_from_another_cluster(count: int) -> None:
    world = World()
    holder = world.client(session_timeout_ms=600_000)
    held = [holder.acquire(f"x{number}", 600_000) for number in range(count)]
    world.finish(*held)
    world.run(1_000)
    send = world.send_from_node
    world.send_from_node = lambda node, sends: send(
        node,
        [replace(it, message=replace(it.message, cluster=OTHER)) if type(it.message) is Notice else it for it in sends],
    )
    last = held[-1].lease
    world.broken.add(last.token)
    world.finish(world.client().call(Break(last.token, "stuck")))
    world.run(100)
    assert last.loss is Loss.BROKEN
    assert len(holder.held_leases()) == count - 1


@pytest.mark.slow
def test_leases_that_outlive_their_session_while_they_are_being_polled_stay_held() -> None:  # P4
    world = World()
    client = world.client(session_timeout_ms=500)
    held = [client.acquire(f"x{number}", 600_000) for number in range(2 * limits.CLAIMS_PER_PING_MAX)]
    world.finish(*held)
    session = client.protocol.session_number
    world.delivery = lambda _: (
        600.0,
    )  # longer than the session timeout, but too short for the client to try another node
    client.protocol.handle_connect(client.protocol.target, client.now_ms)
    client.turn()
    world.delivery = delivered
    world.run(5_000)
    assert client.protocol.session_number not in (0, session)
    assert len(client.held_leases()) == len(held)


@pytest.mark.parametrize("identity", [0, OTHER])
def test_a_grant_notice_that_may_be_from_another_cluster_is_not_trusted(identity: int) -> None:  # P3
    world = World()
    holder, waiter = world.client(), world.client()
    world.finish(holder.acquire("x", 600_000))
    second = waiter.acquire("x", 600_000)
    world.run(1_000)
    grant = ClaimStatus(second.acquire.claim, ClaimPhase.HELD, 2, 10**6, 0, 600_000)
    notice = Notice(waiter.protocol.session_number, 1_000, grant, identity)
    waiter.protocol.receive(waiter.protocol.target, encode_packet([notice]), waiter.now_ms)
    world.run(1_000)
    assert not second.done


@pytest.mark.slow
def test_the_announcement_goes_with_the_first_packet_only() -> None:
    world = World()
    client = world.client()
    world.finish(client.acquire("x", 30_000))
    assert announcements(world)[0] is next(hop for hop in world.hops if hop.up)
    world.run(10_000)
    before = len(announcements(world))
    assert before <= 2, "the client may notice its first connection only after it was used"
    world.run(600_000)
    assert len(announcements(world)) == before


def test_requests_by_token_are_not_repeated_to_a_new_cluster() -> None:
    world = World()
    client = world.client()
    leases = [client.acquire(name, 30_000) for name in "abcd"]
    world.finish(*leases)
    held = client.world.client()
    world.finish(held.acquire("waited for"))
    waiting = client.acquire("waited for")
    world.run(100)
    world.delivery = lambda hop: ()  # from now on, nothing arrives
    tokens = [lease.lease.token for lease in leases]
    released = client.release(leases[0].lease)
    renewed = client.renew(leases[1].lease)
    broken = client.call(Break(tokens[2], "why not"))
    transacted = client.begin(
        lambda done: client.protocol.dispatch(
            Transact((), (Release(tokens[3]),)), on_done=done, deadline_ms=client.now_ms + 10_000
        )
    )
    semaphore = client.call(CreateSemaphore("default", ("s",), 2, b""))
    since = len(world.hops)
    world.delivery = delivered
    world.replace(5, OTHER)
    world.finish(released, renewed, broken, transacted, semaphore, waiting)
    assert [type(outcome.value) for outcome in (released, renewed)] == [NotHeld, NotHeld]
    for outcome in (broken, transacted, semaphore):
        assert isinstance(outcome.value, Unavailable), outcome
        assert outcome.value.indefinite
    world.run(5_000)
    assert client.held_leases() == [waiting.lease], "a waiter is queued again"
    in_new_session = [
        message.operation
        for hop in world.hops[since:]
        if hop.up and hop.client == client.number
        for message in hop.messages
        if message.session == client.protocol.session_number and message.proof == client.protocol._requests._proof
    ]
    assert not [one for one in in_new_session if isinstance(one, Release | Break | Transact)]
    assert {one.token for one in in_new_session if isinstance(one, Renew)} <= {waiting.lease.token}


def test_a_token_from_elsewhere_may_be_of_the_new_cluster() -> None:
    """Seed 7000011808: a release by such a ticket reported that nothing is held, and the lease stayed held."""
    world = World()
    client, other = world.client(), world.client()
    world.finish(client.acquire("x", 30_000))
    client.release(client.held_leases()[0])
    world.run(1_000)
    world.replace(5, OTHER)
    theirs = other.acquire("y", 60_000)
    world.finish(theirs)
    token = theirs.lease.token
    requests = [
        client.begin(
            lambda done, one=one: client.protocol.dispatch(one, on_done=done, deadline_ms=client.now_ms + 10_000)
        )
        for one in (Release(token), Renew(token, 0), Validate(token))
    ]
    world.finish(*requests)
    for outcome in requests:
        assert isinstance(outcome.value, Unavailable), outcome
    assert other.held_leases() == [theirs.lease]
    world.broken.add(token)
    again = client.begin(
        lambda done: client.protocol.dispatch(Release(token), on_done=done, deadline_ms=client.now_ms + 10_000)
    )
    world.finish(again)
    assert isinstance(again.value, Released)


def test_one_response_shows_that_all_of_a_packet_are_from_an_earlier_state() -> None:
    """Seed 8200000014: an acquire was called refused, and granted by what the earlier state still had of it."""
    world = World()
    client = world.client()
    world.finish(client.acquire("x", 30_000))
    world.delivery = lambda hop: ()
    first = client.call(CreateSemaphore("default", ("s",), 2, b""))
    world.run(10)
    calls = client.protocol._requests
    (earlier,) = calls.list_pending()
    second = client.call(CreateSemaphore("default", ("t",), 2, b""))
    world.run(10)
    later = next(
        call for call in calls.list_pending() if call is not earlier and isinstance(call.operation, CreateSemaphore)
    )
    later.clock_ms += 5_000  # other responses had come before it was sent
    calls._max_call_clock_ms = later.clock_ms
    between = later.clock_ms - 1_000
    responses = [Response(call.number, between, Done(changed=True), IDENTITY, LATEST) for call in (earlier, later)]
    client.protocol.receive(client.protocol.target, encode_packet(responses), client.now_ms)
    for outcome in (first, second):
        assert isinstance(outcome.value, Unavailable), outcome


@pytest.mark.parametrize("seed", mostly_deep(mostly_slow(quick_and_deep_seeds(8, 40)), keep=14))
def test_no_lease_outlives_its_cluster_on_any_network(seed: int) -> None:
    rng = random.Random(seed)
    world = World()

    def delivery(hop: Hop) -> Sequence[float]:
        draw = rng.random()
        if draw < 0.1:
            return ()
        return (1.0,) if draw < 0.7 else (rng.random() * 1_500,) if draw < 0.9 else (1.0, rng.random() * 3_000)

    clients = [world.client(session_timeout_ms=rng.choice([2_000, 60_000])) for _ in range(3)]
    for number in range(6):
        world.delivery = delivery
        for _ in range(rng.randrange(1, 6)):
            client = rng.choice(clients)
            client.acquire(rng.choice("xyz"), rng.choice([300, 3_000, 30_000]), rng.choice([0, 2_000]))
            if client.held_leases() and rng.random() < 0.4:
                client.release(rng.choice(client.held_leases()))
            world.run(rng.random() * 2_000)
        now_ms = world.service.clock_ms(world.now)
        clock_ms = rng.choice([0, rng.randrange(now_ms + 1), now_ms + 10**6])
        world.replace(clock_ms, OTHER + number)
        world.run(rng.random() * 500)
    world.heal()
    world.run(20_000)
    for client in clients:
        world.finish(*[client.release(lease) for lease in client.held_leases()])
    for client in clients:
        outcome = client.acquire("x", 1_000, 60_000)
        world.finish(outcome)
        world.finish(client.release(outcome.lease))
