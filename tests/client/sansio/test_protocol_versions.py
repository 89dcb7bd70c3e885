"""A client works at the baseline and above, takes no decision from the formats of version 1, and never works below."""

from dataclasses import replace

import pytest

from lessor.client.errors import BadRequest, ClusterTooOld, Unavailable
from lessor.client.sansio.requests import UPGRADE_POLL_MS_MAX
from lessor.client.states import Loss
from lessor.core import limits
from lessor.core.wire import causes
from lessor.core.wire import commands as c
from lessor.core.wire.codec import encode
from lessor.core.wire.inspection import Search
from lessor.core.wire.requests import Busy, Redirect, Rejected
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPage, Done
from lessor.core.wire.traits import NEEDS_UPGRADE
from lessor.core.wire.versions import BASELINE, FIRST, INCARNATIONS, LATEST

from ...support.fake_service import World
from ...support.marks import once, permit
from ..fake_clients import finished, resume
from .previous_nodes import NOT_UPGRADED, PreviousNodes
from .test_protocol_marks import ask
from .test_protocol_pools import pool

DESCRIBE = c.Describe("default", ("x",))
CURE = f"start or upgrade every member, until `lessor status` shows state version {BASELINE}"


def list_operations(world):
    return [request.operation for hop in world.hops if hop.up for request in hop.messages]


def start_previous(version=BASELINE):
    world = World(version=version)
    return world, PreviousNodes(world)


@pytest.mark.parametrize(("version", "is_previous"), [(BASELINE, True), (BASELINE, False), (LATEST, False)])
def test_a_lease_is_held_and_handed_on(version, is_previous):
    world = start_previous()[0] if is_previous else World(version=version)
    holder, waiter = world.client(), world.client()
    lease = finished(world, holder.acquire("x", 3_000)).lease
    waiting = waiter.acquire("x", 3_000)
    world.run(10_000)
    assert (holder.held_leases(), waiting.done) == ([lease], False)
    world.finish(holder.release(lease), waiting, within_ms=100)
    assert (waiter.held_leases(), waiter.protocol.state_version) == ([waiting.lease], version)


# --- a node of 0.14.0 that lacks the announcement ---------------------------------------------------------------------


@pytest.mark.parametrize("reason", ["stuck", "expired", "it was taken over by session 7"])
def test_a_break_is_reported_at_once_and_as_a_break(reason):
    world, nodes = start_previous()
    holder, operator = world.client(), world.client()
    lease = finished(world, holder.acquire()).lease
    world.broken.add(lease.token)
    nodes.forget()
    world.finish(operator.call(c.Break(lease.token, reason)))
    world.until(lambda: lease.loss, within_ms=50)
    assert (lease.loss, lease.reason) == (Loss.BROKEN, reason)


def test_a_takeover_ends_the_lease_at_once_and_leaves_it_to_the_successor():  # P3
    world, nodes = start_previous()
    owner, successor = world.client(), world.client()
    lease = finished(world, owner.acquire()).lease
    nodes.forget()
    taken = resume(successor, lease)
    world.until(lambda: lease.loss, within_ms=50)
    world.finish(owner.release(lease), owner.close())
    world.run(60_000)
    assert successor.held_leases() == [taken]


def test_an_observer_learns_at_once_that_the_name_is_free():
    world, nodes = start_previous()
    holder = world.client()
    lease = finished(world, holder.acquire()).lease
    waiting = ask(world.client(), c.Claim("default", (Resource(("x",), Mode.OBSERVE),), "h", b"", 0, c.FOREVER, False))
    world.run(100)
    nodes.forget()
    world.finish(holder.release(lease), waiting, within_ms=200)
    assert waiting.value.cause == causes.FREE


def test_a_duplicate_learns_at_once_that_the_work_is_done():  # P15
    world, nodes = start_previous()
    worker = world.client()
    lease = finished(world, ask(worker, once("x"))).lease
    duplicate = ask(world.client(), once("x", wait_ms=c.FOREVER))
    world.run(100)
    nodes.forget()
    world.broken.add(lease.token)
    world.finish(worker.call(c.Release(lease.token, done=True)), duplicate, within_ms=200)
    assert duplicate.value.cause == causes.ALREADY_MARKED


def test_no_response_is_used_until_the_announcement_arrives_and_a_write_runs_once():  # P6
    world, nodes = start_previous()
    client = world.client()
    lease = finished(world, client.acquire()).lease
    nodes.forget()
    nodes.is_deaf = True
    calls = [client.call(DESCRIBE), client.call(c.CreateSemaphore("default", ("s",), 2, b""))]
    world.run(20)
    assert not any(call.done for call in calls)
    nodes.is_deaf = False
    world.finish(*calls)
    assert (type(calls[0].value), calls[1].value) == (ClaimPage, Done(changed=True))
    assert client.held_leases() == [lease]


def test_a_new_client_whose_announcement_is_missed_opens_one_session():
    world, nodes = start_previous()
    nodes.is_deaf = True
    acquire = world.client().acquire()
    world.run(300)
    assert not world.claims()
    nodes.is_deaf = False
    assert finished(world, acquire).lease
    assert world.service.state.sessions == 1


# --- nodes of 0.14.0 below the baseline -------------------------------------------------------------------------------

OLD_VERSIONS = [FIRST, INCARNATIONS, BASELINE - 1]


@pytest.mark.parametrize("version", OLD_VERSIONS)
@pytest.mark.parametrize("claim", [once("x"), permit("x", limit=1), pool(3, wait_ms=0), None])
def test_no_claim_is_sent_and_the_error_is_definite(version, claim):  # P9
    world, _ = start_previous(version)
    client = world.client()
    error = finished(world, client.acquire(timeout_ms=2_000) if claim is None else ask(client, claim, 2_000)).value
    assert (type(error), error.indefinite) == (Unavailable, False)
    assert CURE in str(error)
    assert set(map(type, list_operations(world))) == {c.OpenSession}
    assert world.service.state.sessions == 1, "every retry has found the same session"
    assert client.close().done, "there is nothing to wait for"
    world.run(20_000)
    assert not world.service.state.sessions


@pytest.mark.parametrize("version", OLD_VERSIONS)
@pytest.mark.parametrize("query", [DESCRIBE, Search("claims", "claim"), c.ListTombstones("default", (), 0)])
def test_a_query_names_the_cure_whether_it_is_answered_rejected_or_delayed(version, query):
    world, _ = start_previous(version)
    error = finished(world, world.client().call(query, 2_000)).value
    assert type(error) is Unavailable
    assert CURE in str(error)


def test_a_command_that_such_a_cluster_has_executed_fails_indefinitely():  # P9
    world, _ = start_previous(BASELINE - 1)
    world.client().acquire(timeout_ms=100)
    world.run(10)
    world.clients[0].die()
    session = next(reply.result.session for hop in world.hops if not hop.up for reply in hop.messages)
    error = finished(world, world.client().call(c.EndSession(session), 2_000)).value
    assert (type(error), error.indefinite, world.service.state.sessions) == (Unavailable, True, 0)


def test_a_client_that_attaches_a_session_names_the_cure():
    world, _ = start_previous()
    owner, successor = world.client(), world.client()
    world.finish(owner.acquire())
    owner.die()
    world.service.state.header.version = BASELINE - 1
    successor.protocol._session._ticket = owner.protocol.session.ticket
    deadline_ms = successor.now_ms + 2_000
    recovery = successor.begin(lambda done: successor.protocol.recover(on_done=done, deadline_ms=deadline_ms))
    assert CURE in str(finished(world, recovery).value)
    assert not successor.held_leases()
    assert c.AttachSession not in map(type, list_operations(world)), "the previous owner would lose its session"


@pytest.mark.parametrize("version", OLD_VERSIONS)
def test_a_waiter_polls_gently_and_gets_its_lease_after_the_upgrade(version):
    world, _ = start_previous(version)
    client = world.client()
    waiting = client.acquire()
    world.run(60_000)
    assert len(list_operations(world)) < 100
    world.service.pending.append(encode(c.Command.from_leader(tag=0, operation=c.Upgrade(BASELINE, 9, ()))))
    world.commit()
    world.finish(waiting, within_ms=2 * UPGRADE_POLL_MS_MAX)
    assert client.held_leases() == [waiting.lease]
    world.service.reply = lambda _, request: Busy(request.number)
    assert CURE not in str(finished(world, client.call(DESCRIBE, 500)).value)


# --- rejections -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("begin", [lambda client: client.acquire(), lambda client: client.call(DESCRIBE, 60_000)])
def test_current_nodes_that_cannot_reach_the_baseline_say_so(begin):
    world = World(version=BASELINE - 1)
    leader = world.service.gateways[1]
    leader.summary = replace(leader.summary, term=world.service.ballot)  # it has applied the whole log
    outcome = begin(world.client())
    world.finish(outcome, within_ms=limits.UPGRADE_WAIT_MS + 1_000)
    assert (type(outcome.value), outcome.value.indefinite, world.claims()) == (ClusterTooOld, False, [])


def end_session(*replies, is_warm=False):
    """Answer the first copies of a command without a session with `replies`, and return its result."""
    world, remaining = World(), list(replies)
    client = world.client()
    if is_warm:
        world.finish(client.call(DESCRIBE))
    world.service.reply = lambda _, request: remaining.pop(0)(request.number) if remaining else None
    return finished(world, client.call(c.EndSession(5))).value


def reject(number):
    return Rejected(number, NEEDS_UPGRADE)


def test_the_rejection_is_final_if_every_copy_was_refused():  # P9
    error = end_session(Busy, lambda number: Redirect(number, 0, "", indefinite=False), reject)
    assert (type(error), error.indefinite) == (ClusterTooOld, False)


@pytest.mark.parametrize(
    "first", [lambda number: Busy(number + 100), lambda number: Redirect(number, 0, "", indefinite=True)]
)
def test_the_request_is_retried_if_another_copy_may_have_been_executed(first):  # P9
    assert end_session(first, reject) == end_session()


@pytest.mark.parametrize("reason", [NEEDS_UPGRADE, NOT_UPGRADED])
def test_the_request_is_retried_if_the_cluster_is_known_to_have_upgraded(reason):
    assert end_session(lambda number: Rejected(number, reason), is_warm=True) == end_session()


def test_any_other_rejection_is_a_bad_request():
    assert type(end_session(lambda number: Rejected(number, "wrong number of fields"))) is BadRequest
