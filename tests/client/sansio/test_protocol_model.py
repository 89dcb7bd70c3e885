"""Transactions, late grants, observers and resumed leases in virtual time (P3, P6, P7, P8, P9)."""

from typing import Any

import pytest

from lessor.client.errors import LeaseLost, Unavailable
from lessor.client.sansio.extensions.resume import LeaseResumer
from lessor.client.sansio.records import LeaseRecord, LeaseTerms
from lessor.client.states import LeaseState, Loss
from lessor.client.ticket import Ticket
from lessor.core.wire import causes
from lessor.core.wire.commands import FOREVER, Break, Claim, PathIsFree, PutRegister, Release, TokenHeld, Transact
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Declined, Details, Released, Transacted

from ...support.fake_service import FakeClient, Outcome, World


def acquired(client: FakeClient, name: str = "x", ttl_ms: int = 30_000, **options: Any) -> LeaseRecord:
    outcome = client.acquire(name, ttl_ms, **options)
    client.world.finish(outcome)
    return outcome.lease


def transact(client: FakeClient, *steps: Any, checks: tuple[Any, ...] = (), within_ms: int = 10_000) -> Outcome:
    operation = Transact(checks, steps)
    return client.begin(
        lambda done: client.protocol.dispatch(operation, on_done=done, deadline_ms=client.now_ms + within_ms)
    )


def observe(client: FakeClient, name: str = "x", timeout_ms: int = FOREVER) -> Outcome:
    claim = Claim("default", (Resource((name,), Mode.OBSERVE),), "observer", b"", 0, timeout_ms, detached=False)
    deadline = None if timeout_ms == FOREVER else client.now_ms + timeout_ms
    return client.begin(lambda done: client.protocol.acquire(claim, on_done=done, deadline_ms=deadline))


def resume(client: FakeClient, lease: LeaseRecord) -> Outcome:
    identity = (lease.namespace, lease.path, lease.token, lease.claim)
    ticket = Ticket(*identity, lease.ttl_ms, lease.holder, lease.detached)
    return client.begin(
        lambda done: LeaseResumer(
            client.protocol, ticket, LeaseTerms(), on_done=done, deadline_ms=client.now_ms + 10_000
        )
    )


def cut(world: World, client: FakeClient, *, up: bool = True, down: bool = True) -> None:
    world.delivery = lambda hop: () if hop.client == client.number and (up if hop.up else down) else (1.0,)


# --- transactions ----------------------------------------------------------------------------------------------------


def test_a_lease_is_not_held_while_a_transaction_may_release_it() -> None:  # P3
    world = World()
    client = world.client()
    lease = acquired(client)
    done = transact(client, Release(lease.token))
    assert not client.held_leases()
    assert not lease.has_ended
    world.finish(done)
    assert isinstance(done.value, Transacted)
    assert (lease.state, lease.reason) == (LeaseState.RELEASED, "released")
    assert not world.claims()


def test_a_declined_transaction_leaves_its_lease_held_and_renewed() -> None:
    world = World()
    client = world.client()
    lease = acquired(client, ttl_ms=3_000)
    done = transact(client, Release(lease.token), checks=(PathIsFree("default", ("x",)),))
    world.finish(done)
    assert done.value == Declined("check", 0, "it is held", (Details("held"),))
    assert client.held_leases() == [lease]
    world.run(10_000)
    assert client.held_leases() == [lease]


def test_a_transaction_that_was_never_sent_leaves_its_lease_held() -> None:
    world = World()
    client = world.client()
    lease = acquired(client)
    for node in (1, 2, 3):
        world.kill(node)
    done = transact(client, Release(lease.token), within_ms=300)
    world.finish(done)
    assert isinstance(done.value, Unavailable)
    assert not done.value.indefinite
    assert client.held_leases() == [lease]


@pytest.mark.parametrize("rejected", [False, True])
def test_a_lease_is_released_when_the_outcome_of_its_transaction_is_unknown(*, rejected: bool) -> None:  # P3, P9
    world = World()
    client = world.client()
    lease = acquired(client)
    if rejected:
        world.service.reply = lambda node, request: Busy(request.number)
    else:
        cut(world, client, up=False)
    done = transact(client, Release(lease.token), within_ms=500)
    world.finish(done)
    assert isinstance(done.value, Unavailable)
    assert done.value.indefinite
    assert lease.state is LeaseState.RELEASED
    world.heal()
    world.run(5_000)
    assert not world.claims()


def test_a_lease_in_a_pending_transaction_is_lost_at_its_deadline() -> None:  # P8
    world = World()
    client = world.client()
    lease = acquired(client, ttl_ms=1_000)
    until = client.protocol.safe_until_ms(lease)
    cut(world, client)
    done = transact(client, Release(lease.token), within_ms=8_000)
    world.run(2_000)
    assert not done.done
    assert lease.state is LeaseState.LOST
    assert [at for at, changed in client.changes if changed is lease] == [until]


def test_a_lease_in_a_pending_transaction_is_lost_when_broken() -> None:  # P8
    world = World()
    client, operator = world.client(), world.client()
    lease = acquired(client)
    acquired(operator, "y")
    world.service.reply = lambda node, request: (
        Busy(request.number) if isinstance(request.operation, Transact) else None
    )
    done = transact(client, Release(lease.token))
    world.finish(operator.call(Break(lease.token, "it hangs")))
    world.run(10)
    assert (lease.loss, lease.reason) == (Loss.BROKEN, "it hangs")
    world.heal()
    world.finish(done)
    assert isinstance(done.value, Declined)
    assert not client.held_leases()


def test_a_transaction_that_finds_its_lease_not_held_reports_the_loss() -> None:  # P3
    world = World()
    client, operator = world.client(), world.client()
    lease = acquired(client)
    acquired(operator, "y")
    world.delivery = lambda hop: () if hop.client == client.number and not hop.up and "Notice" in str(hop) else (1.0,)
    world.broken.add(lease.token)
    world.finish(operator.call(Break(lease.token, "its push is lost")))
    done = transact(client, PutRegister("default", ("x",), lease.token, 0, b""), Release(lease.token))
    world.finish(done)
    check = transact(client, Release(lease.token), checks=(TokenHeld(lease.token),))
    world.finish(check)
    assert isinstance(check.value, Declined)
    assert lease.state is LeaseState.LOST


def test_a_renewal_that_finds_the_lease_released_by_a_transaction_is_not_a_loss() -> None:
    world = World()
    client = world.client()
    lease = acquired(client, ttl_ms=3_000)
    world.delivery = lambda hop: () if not hop.up and "Transacted" in str(hop) else (1.0,)
    renewed = client.renew(lease)
    done = transact(client, Release(lease.token))
    world.finish(renewed)
    late = client.renew(lease)  # like one sent while the transaction was pending
    world.finish(late)
    assert not lease.has_ended
    world.heal()
    world.finish(done)
    assert lease.state is LeaseState.RELEASED


def test_a_lease_in_two_transactions_is_held_again_only_after_both() -> None:  # P3
    world = World()
    client = world.client()
    lease = acquired(client)
    declined = transact(client, Release(lease.token), checks=(PathIsFree("default", ("x",)),))
    world.service.commits_stalled = True
    other = transact(client, Release(lease.token))
    world.service.commits_stalled = False
    world.until(lambda: declined.done)
    assert not client.held_leases() or other.done
    world.finish(other)
    assert not client.held_leases()
    assert not world.claims()


def test_a_lease_without_a_ttl_in_a_pending_transaction_is_lost_with_its_session() -> None:  # P3, P8
    world = World()
    client = world.client(session_timeout_ms=1_000)
    lease = acquired(client, ttl_ms=0)
    cut(world, client)
    transact(client, Release(lease.token), checks=(PathIsFree("default", ("x",)),), within_ms=9_000)
    world.run(3_000)
    world.heal()
    world.run(3_000)
    assert lease.has_ended
    assert not client.held_leases()


def test_closing_during_a_declined_transaction_releases_the_lease() -> None:  # P3
    world = World()
    client = world.client()
    lease = acquired(client)
    declined = transact(client, Release(lease.token), checks=(PathIsFree("default", ("x",)),))
    closed = client.close()
    assert not client.held_leases()
    world.finish(declined, closed)
    assert not client.held_leases()
    assert lease.state is LeaseState.RELEASED


def test_a_transaction_is_not_repeated_in_a_new_session() -> None:  # P6, P9
    world = World()
    client = world.client(session_timeout_ms=1_000)
    lease = acquired(client, ttl_ms=60_000)
    cut(world, client, up=False)
    done = transact(client, PutRegister("default", ("x",), lease.token, 0, b"once"), within_ms=9_000)
    world.until(lambda: world.service.state.sessions == 0 or done.done)
    cut(world, client)
    world.run(2_000)
    world.heal()
    world.finish(done)
    assert isinstance(done.value, Unavailable)
    assert done.value.indefinite, "it was carried out, and a second one would have been declined"


def test_releasing_by_token_ends_the_lease_object() -> None:  # P3
    world = World()
    client = world.client()
    lease = acquired(client)
    done = client.begin(lambda on_done: client.protocol.dispatch(Release(lease.token), on_done=on_done))
    assert not client.held_leases()
    world.finish(done)
    assert done.value == Released()
    assert lease.state is LeaseState.RELEASED


# --- late grants -----------------------------------------------------------------------------------------------------


def outage(world: World, ms: float) -> None:
    """Crash two of three nodes and restart them: meanwhile nobody leads and the lease clock is paused."""
    world.kill(1)
    world.kill(2)
    world.depose()
    world.run(ms)
    world.restart(1)
    world.restart(2)
    world.elect(1)


def test_the_first_waiter_keeps_its_position_during_an_outage_longer_than_the_ttl() -> None:  # P7
    world = World()
    holder, first, second = world.client(), world.client(), world.client()
    lease = acquired(holder, ttl_ms=2_000, auto_renew=False)
    one = first.acquire(ttl_ms=2_000, auto_renew=False)
    world.run(100)
    two = second.acquire(ttl_ms=2_000, auto_renew=False)
    world.run(500)
    outage(world, 3_000)
    world.finish(one)
    assert one.lease.token == lease.token + 1, "no grant was released"
    assert first.held_leases() == [one.lease]
    assert not two.done


@pytest.mark.parametrize("ms", [2_500, 3_000, 5_000])
def test_an_acquire_sent_during_an_outage_keeps_its_first_grant(ms: float) -> None:  # P7
    world = World()
    client = world.client()
    acquired(client, "warm")
    world.run(100)
    world.depose()
    request = client.acquire(ttl_ms=2_000, auto_renew=False)
    world.run(ms)
    world.elect(2)
    world.finish(request)
    assert world.service.kinds.count("granted") == 2, "the first grant was usable"


def late_push(world: World, ttl_ms: int = 2_000, **options: Any) -> tuple[FakeClient, Outcome]:
    """Deliver a grant by a push that looks expired to the client, and lose all responses after it."""
    holder, client = world.client(), world.client()
    lease = acquired(holder, ttl_ms=60_000)
    request = client.acquire(ttl_ms=ttl_ms, auto_renew=False, **options)
    world.run(100)
    world.pause_clock(4_000)
    cut(world, client, up=True, down=False)  # pushes arrive, requests do not
    world.run(4_100)
    assert client.protocol.session is not None
    holder.release(lease)
    world.run(50)
    return client, request


def test_an_acquire_that_times_out_while_checking_a_late_grant_leaves_nothing_behind() -> None:  # P9
    world = World()
    _, request = late_push(world, timeout_ms=5_000)
    assert not request.done
    world.finish(request)
    world.heal()
    world.run(5_000)
    assert not world.claims(request.tag)
    assert not world.leftovers()


def test_an_acquire_abandoned_while_checking_a_late_grant_leaves_nothing_behind() -> None:
    world = World()
    client, request = late_push(world)
    client.abandon(request)
    world.heal()
    world.run(5_000)
    assert not world.leftovers()
    assert not client.held_leases()


@pytest.mark.parametrize("timeout_ms", [0, 4_000])
def test_a_late_grant_found_by_a_timed_out_acquire_is_released(timeout_ms: int) -> None:
    world = World()
    client = world.client()
    acquired(client, "warm")
    world.run(100)
    world.depose()
    request = client.acquire(ttl_ms=2_000, auto_renew=False, timeout_ms=timeout_ms)
    world.run(3_000)
    world.elect(2)
    world.until(lambda: world.claims(request.tag))
    world.pause_clock(60_000)  # so that the lease does not expire by itself
    world.until(lambda: request.acquire is not None and (request.acquire.token or request.done))
    assert not request.done
    cut(world, client)
    world.finish(request)
    assert request.value.indefinite
    world.heal()
    world.run(1_000)
    assert not world.claims(request.tag)


def test_an_expired_grant_is_released_and_requested_again_without_a_busy_loop() -> None:
    world = World()
    client = world.client()
    acquired(client, "warm")
    world.delivery = lambda hop: (1.0,) if hop.up else (400.0,)
    request = client.acquire(ttl_ms=100, auto_renew=False)
    world.run(3_000)
    assert not request.done
    assert client.packets < 60, "it does not poll in a tight loop"
    world.heal()
    world.finish(request)
    assert request.lease in client.held_leases()


# --- observers -------------------------------------------------------------------------------------------------------


def test_an_observer_is_notified_when_the_name_is_free() -> None:
    world = World()
    holder, client = world.client(), world.client()
    lease = acquired(holder)
    request = observe(client)
    world.run(1_000)
    assert not request.done
    world.finish(holder.release(lease), request)
    assert request.value.cause == causes.FREE


def test_an_observer_learns_of_a_free_moment_despite_a_lost_push() -> None:  # no lost wake-up
    world = World()
    holder, next_one, client = world.client(), world.client(), world.client()
    lease = acquired(holder)
    next_one.acquire()
    request = observe(client)
    world.run(100)
    world.delivery = lambda hop: () if hop.client == client.number and not hop.up else (1.0,)
    holder.release(lease)
    world.run(200)
    world.heal()
    world.finish(request, within_ms=5_000)
    assert request.value.cause == causes.FREE
    assert next_one.held_leases()


def test_an_observer_survives_a_new_leader_and_the_end_of_its_session() -> None:
    world = World()
    holder, client = world.client(), world.client(session_timeout_ms=1_000)
    lease = acquired(holder)
    request = observe(client)
    world.run(100)
    world.elect(2)
    world.run(500)
    cut(world, client)
    world.run(3_000)
    world.heal()
    world.run(1_000)
    assert not request.done
    world.finish(holder.release(lease), request)
    assert request.value.cause == causes.FREE


@pytest.mark.parametrize("abandon", [True, False])
def test_a_finished_observer_leaves_nothing_behind(*, abandon: bool) -> None:
    world = World()
    holder, client = world.client(), world.client()
    acquired(holder)
    request = observe(client, timeout_ms=FOREVER if abandon else 500)
    if abandon:
        world.run(0.5)  # before its claim number is known
        client.protocol.abandon(client.protocol._acquires.list_pending()[0])
    world.run(2_000)
    assert len(world.claims()) == 1
    assert not client.protocol._acquires.list_pending()
    assert request.done != abandon


# --- resuming with a ticket ------------------------------------------------------------------------------------------


def test_resuming_a_lease_moves_it_and_notifies_the_former_owner() -> None:
    world = World()
    owner, successor = world.client(), world.client()
    lease = acquired(owner, ttl_ms=3_000)
    taken = resume(successor, lease)
    world.finish(taken)
    world.run(5)
    assert (lease.state, lease.loss) == (LeaseState.LOST, Loss.TAKEN_OVER)
    assert successor.held_leases() == [taken.lease]
    assert taken.lease.session == successor.protocol.session_number
    world.run(20_000)
    assert successor.held_leases() == [taken.lease], "its renewals keep it"
    world.finish(successor.release(taken.lease))
    assert not world.claims()


def test_a_disconnected_former_owner_cannot_end_the_resumed_lease() -> None:  # P6
    world = World()
    owner, successor = world.client(), world.client()
    lease = acquired(owner, ttl_ms=3_000)
    cut(world, owner)
    taken = resume(successor, lease)
    world.finish(taken)
    world.run(8_000)
    assert lease.state is LeaseState.LOST, "no later than its deadline"
    owner.release(lease)
    world.heal()
    world.run(20_000)
    assert successor.held_leases() == [taken.lease]


def test_a_former_owner_that_missed_the_push_learns_of_the_move_after_reconnecting() -> None:
    world = World()
    owner, successor = world.client(), world.client()
    lease = acquired(owner, ttl_ms=0)
    cut(world, owner, up=False)
    taken = resume(successor, lease)
    world.finish(taken)
    world.heal()
    owner.lose_connection(1)
    world.run(1_000)
    assert lease.state is LeaseState.LOST
    assert successor.held_leases() == [taken.lease]


def test_a_former_owner_learns_of_the_move_by_its_pings_at_the_latest() -> None:  # P8
    world = World()
    owner, successor = world.client(), world.client()
    lease = acquired(owner, ttl_ms=0)
    world.run(5_000)  # after the connection's first ping, which checks everything
    world.delivery = lambda hop: () if hop.client == owner.number and "'taken_over'" in str(hop) else (1.0,)
    world.finish(resume(successor, lease))
    world.run(40_000)
    assert lease.loss is Loss.ENDED, "according to the service"


def test_a_former_owner_whose_session_ended_also_learns_of_the_move() -> None:  # P8: there is no session to push to
    world = World()
    owner, successor = world.client(session_timeout_ms=1_000), world.client()
    lease = acquired(owner, ttl_ms=60_000)
    cut(world, owner)
    world.run(3_000)
    world.heal()
    world.run(2_000)
    assert lease.state is LeaseState.HELD
    taken = resume(successor, lease)
    world.finish(taken)
    world.run(20_000)
    assert lease.loss is Loss.TAKEN_OVER, "by its next renewal"
    assert successor.held_leases() == [taken.lease]


def test_a_resumed_lease_without_a_ttl_lasts_with_the_new_owners_session() -> None:
    world = World()
    owner, successor = world.client(), world.client(session_timeout_ms=1_000)
    lease = acquired(owner, ttl_ms=0)
    taken = resume(successor, lease)
    world.finish(taken)
    world.finish(owner.close())
    world.run(5_000)
    assert successor.held_leases() == [taken.lease]
    successor.die()
    world.run(2_000)
    assert not world.claims()


def test_a_released_lease_cannot_be_resumed() -> None:
    world = World()
    owner, successor = world.client(), world.client()
    lease = acquired(owner)
    world.finish(owner.release(lease))
    taken = resume(successor, lease)
    world.finish(taken)
    assert isinstance(taken.value, LeaseLost)


def test_a_client_that_resumes_its_own_lease_holds_it_once() -> None:  # P3
    world = World()
    client = world.client()
    lease = acquired(client)
    taken = resume(client, lease)
    world.finish(taken)
    assert lease.loss is Loss.TAKEN_OVER
    world.finish(client.release(taken.lease))
    assert not client.held_leases()
    assert not world.claims()


@pytest.mark.parametrize("ms", [0.5, 1.5, 2.5, 3.5, 4.5])
def test_an_interrupted_resume_releases_the_lease_or_never_takes_it(ms: float) -> None:
    world = World()
    owner, successor = world.client(), world.client()
    acquired(successor, "warm")
    lease = acquired(owner)
    started: list[LeaseResumer] = []
    ticket = Ticket("default", ("x",), lease.token, lease.claim, 30_000, "", detached=False)
    on_done: list[Any] = []
    successor.protocol.now_ms = successor.now_ms
    started.append(
        LeaseResumer(
            successor.protocol, ticket, LeaseTerms(), on_done=on_done.append, deadline_ms=successor.now_ms + 10_000
        )
    )
    successor.turn()
    world.run(ms)
    successor.protocol.now_ms = successor.now_ms
    started[0].abandon()
    successor.turn()
    world.run(1_000)
    assert len(successor.held_leases()) == 1
    assert bool(owner.held_leases()) == (len(world.claims()) == 2)
