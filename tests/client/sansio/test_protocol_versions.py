"""A client works at the baseline and above, and gets one refusal below it."""

from dataclasses import replace

import pytest

from lessor.client.errors import BadRequest, ClusterTooOld, Unavailable
from lessor.core import limits
from lessor.core.wire import commands as c
from lessor.core.wire.codec import encode
from lessor.core.wire.requests import Busy, Redirect, Rejected
from lessor.core.wire.traits import NEEDS_UPGRADE
from lessor.core.wire.versions import BASELINE, FIRST, INCARNATIONS, LATEST

from ...support.fake_service import World
from ...support.marks import once, permit
from ..fake_clients import finished
from .old_nodes import serve_below_baseline
from .test_protocol_marks import ask
from .test_protocol_pools import pool

DESCRIBE = c.Describe("default", ("x",))


def list_operations(world):
    return [request.operation for hop in world.hops if hop.up for request in hop.messages]


def start_old(version):
    return serve_below_baseline(World(version=version))


@pytest.mark.parametrize("version", [BASELINE, LATEST])
def test_a_lease_is_held_and_handed_on(version):
    world = World(version=version)
    holder, waiter = world.client(), world.client()
    lease = finished(world, holder.acquire("x", 3_000)).lease
    waiting = waiter.acquire("x", 3_000)
    world.run(10_000)
    assert (holder.held_leases(), waiting.done) == ([lease], False)
    world.finish(holder.release(lease), waiting, within_ms=100)
    assert (waiter.held_leases(), waiter.protocol.state_version) == ([waiting.lease], version)


# --- old nodes, which serve clients below the baseline ----------------------------------------------------------------

OLD_VERSIONS = [FIRST, INCARNATIONS, BASELINE - 1]


@pytest.mark.parametrize("version", OLD_VERSIONS)
def test_a_call_without_a_timeout_gets_the_refusal_that_current_nodes_give(version):
    world = start_old(version)
    client = world.client()
    first = client.acquire()
    world.finish(first, within_ms=limits.UPGRADE_WAIT_MS + 1_000)
    sent = len(list_operations(world))
    world.run(60_000)
    assert len(list_operations(world)) == sent
    later = [client.acquire(), client.call(DESCRIBE, 60_000)]
    world.finish(*later, within_ms=100)
    for outcome in (first, *later):
        assert (type(outcome.value), str(outcome.value)) == (ClusterTooOld, NEEDS_UPGRADE)
    assert (first.value.indefinite, world.claims()) == (False, [])


@pytest.mark.parametrize("version", OLD_VERSIONS)
@pytest.mark.parametrize("claim", [once("x"), permit("x", limit=1), pool(3, wait_ms=0), None])
def test_no_claim_is_sent_and_the_error_is_definite(version, claim):  # P9
    world = start_old(version)
    client = world.client()
    error = finished(world, client.acquire(timeout_ms=2_000) if claim is None else ask(client, claim, 2_000)).value
    assert (type(error), error.indefinite) == (Unavailable, False)
    assert NEEDS_UPGRADE in str(error)
    assert set(map(type, list_operations(world))) == {c.OpenSession}
    assert world.service.state.sessions == 1, "every retry has found the same session"
    assert client.close().done, "there is nothing to wait for"
    world.run(20_000)
    assert not world.service.state.sessions


@pytest.mark.parametrize(("timeout_ms", "kind"), [(2_000, Unavailable), (60_000, ClusterTooOld)])
def test_a_command_that_such_a_cluster_has_executed_fails_indefinitely(timeout_ms, kind):  # P9
    world = start_old(BASELINE - 1)
    world.client().acquire(timeout_ms=100)
    world.run(10)
    world.clients[0].die()
    session = next(reply.result.session for hop in world.hops if not hop.up for reply in hop.messages)
    error = finished(world, world.client().call(c.EndSession(session), timeout_ms)).value
    assert (type(error), error.indefinite, world.service.state.sessions) == (kind, True, 0)
    assert NEEDS_UPGRADE in str(error)


def test_a_client_that_attaches_a_session_is_refused_too():
    world = start_old(BASELINE)
    owner, successor = world.client(), world.client()
    world.finish(owner.acquire())
    owner.die()
    world.service.state.header.version = BASELINE - 1
    successor.protocol._session._ticket = owner.protocol.session.ticket
    deadline_ms = successor.now_ms + 2_000
    recovery = successor.begin(lambda done: successor.protocol.recover(on_done=done, deadline_ms=deadline_ms))
    assert NEEDS_UPGRADE in str(finished(world, recovery).value)
    assert not successor.held_leases()
    assert c.AttachSession not in map(type, list_operations(world)), "the previous owner would lose its session"


@pytest.mark.parametrize("version", OLD_VERSIONS)
@pytest.mark.parametrize("delay_ms", [limits.UPGRADE_WAIT_MS // 2, 2 * limits.UPGRADE_WAIT_MS])
def test_a_client_works_after_the_upgrade(version, delay_ms):
    world = start_old(version)
    client = world.client()
    waiting = client.acquire()
    world.run(delay_ms)
    assert waiting.done == (delay_ms > limits.UPGRADE_WAIT_MS)
    world.service.pending.append(encode(c.Command.from_leader(tag=0, operation=c.Upgrade(BASELINE, 9, ()))))
    world.commit()
    waiting = client.acquire() if waiting.done else waiting
    world.finish(waiting, within_ms=2_000)
    assert client.held_leases() == [waiting.lease]
    world.service.reply = lambda _, request: Busy(request.number)
    assert NEEDS_UPGRADE not in str(finished(world, client.call(DESCRIBE, 500)).value)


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


def test_the_request_is_retried_if_the_cluster_is_known_to_have_upgraded():
    assert end_session(reject, is_warm=True) == end_session()


def test_any_other_rejection_is_a_bad_request():
    assert type(end_session(lambda number: Rejected(number, "wrong number of fields"))) is BadRequest
