"""A wait that lasts names its true cause."""

from itertools import permutations

import pytest

from lessor.client.errors import AcquireTimeout, KeyRefused, Unavailable
from lessor.client.sansio import acquire
from lessor.client.sansio.causes import DOWN_AFTER_MS, describe_blockers
from lessor.core.wire import causes
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.inspection import ListBlockers
from lessor.core.wire.requests import Request, StatusRequest
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Blocker, Blockers, Tombstone

from ...support.fake_service import World
from ...support.tiers import mostly_slow


def count(world, is_wanted):
    return sum(is_wanted(message) for hop in world.hops if hop.up for message in hop.messages)


@pytest.mark.parametrize("timeout_ms", mostly_slow([FOREVER, 500]))
@pytest.mark.parametrize("is_hung", mostly_slow([False, True]))
@pytest.mark.parametrize(("down", "leader", "other"), mostly_slow(list(permutations((1, 2, 3)))))
def test_a_rejected_key_is_named_while_a_node_has_long_been_down(down, leader, other, is_hung, timeout_ms):
    world = World(leader=leader)
    world.unresponsive.add(down) if is_hung else world.kill(down)
    client = world.client()
    world.finish(client.acquire("warm", 0))
    world.run(8_000)
    world.refusing = {leader, other}
    for node in world.refusing:
        client.lose_connection(node)
    for _ in range(3):
        world.finish(outcome := client.acquire(timeout_ms=timeout_ms), within_ms=2 * DOWN_AFTER_MS)
        assert isinstance(outcome.value, KeyRefused)


@pytest.mark.parametrize("refusing", [1, 3])
def test_one_node_that_rejects_the_key_fails_no_call_while_the_others_reconnect(refusing):
    """They hang up on a client that tries the wrong service key first, and a far one takes a while to connect."""
    world = World(leader=2)
    world.refusing, world.up = {refusing}, {refusing}
    client = world.client()
    outcome = client.acquire()
    world.run(DOWN_AFTER_MS // 2)
    world.up = {1, 2, 3}
    world.finish(outcome)
    assert client.holds(outcome.lease)


def test_a_leader_that_alone_rejects_the_key_is_named():
    world = World()
    world.refusing = {1}
    world.finish(outcome := world.client().acquire(timeout_ms=9_000))
    assert type(outcome.value) is Unavailable
    assert "node 1 rejected the key" in str(outcome.value)


def test_a_node_is_rarely_asked_why_it_knows_no_leader_and_its_response_does_not_outlive_it():
    world = World(leader=0)
    outcome = world.client().acquire(timeout_ms=15_000)
    world.run(12_000)
    assert 1 <= count(world, lambda message: isinstance(message, StatusRequest)) <= 3
    for node in (1, 2, 3):
        world.kill(node)
    world.finish(outcome)
    assert "no node is responding" in str(outcome.value)


@pytest.mark.parametrize("is_late", [False, True])
def test_the_service_is_not_blamed_for_a_stall_of_the_client(is_late):
    world = World()
    world.unresponsive.update(world.up)
    client = world.client()
    stepped_ms = client.now_ms
    client.acquire()
    protocol = client.protocol
    protocol.now_ms = now_ms = protocol.wake_at_ms() + 1_500 * is_late
    protocol.handle_pause(stepped_ms, now_ms)
    assert ("stalled for 1.5 s" in protocol.explain_delay(protocol.list_calls()[0])) == is_late


def test_waiters_learn_the_holder_with_few_queries():
    world, logged = World(), []
    world.finish(world.client().acquire())
    client = world.client()
    client.protocol.explain_queueing(lambda *said: logged.append(said))
    outcomes = [client.acquire(timeout_ms=8_000 + number) for number in range(20)]
    world.finish(*outcomes)
    assert all(isinstance(one.value, AcquireTimeout) and "held by 'client" in str(one.value) for one in outcomes)
    assert [(name, is_block) for name, _, is_block in logged] == [("'x'", False)]
    assert count_queries(world) == 2


def count_queries(world):
    return count(world, lambda message: type(message) is Request and type(message.operation) is ListBlockers)


def wait_in_crowd(clients, waiters_each, timeout_ms):
    """Return the world and the errors of waiters that all time out behind one holder."""
    world, outcomes = World(), []
    world.finish(world.client().acquire())
    for _ in range(clients):
        client = world.client()
        client.protocol.explain_queueing(lambda *_: None)
        outcomes += [client.acquire(timeout_ms=timeout_ms) for _ in range(waiters_each)]
    world.finish(*outcomes)
    return world, [str(outcome.value) for outcome in outcomes]


@pytest.mark.parametrize("timeout_ms", [250, 2_000, 5_200])
def test_every_timeout_in_an_ordinary_queue_names_the_holder(timeout_ms):
    world, errors = wait_in_crowd(4, 3, timeout_ms)
    assert [error for error in errors if "held by 'client" not in error] == []
    assert count_queries(world) <= 4 + 1, "the first waiter also asks early"


@pytest.mark.slow
def test_a_long_queue_causes_few_queries(monkeypatch):
    monkeypatch.setattr(acquire, "ASK_AHEAD_MAX", 5)
    world, errors = wait_in_crowd(30, 1, 2_000)
    assert count_queries(world) == 1 + 6
    world, errors = wait_in_crowd(2, 30, 2_000)
    assert (count_queries(world), all("held by" in error for error in errors)) == (1 + 2, True)


CLAIM = Claim("default", (Resource(("x",)),), "me", b"", 0, 0, detached=False)


@pytest.mark.parametrize(("cause", "word"), [(causes.RESTORED, "restore"), (causes.EXPIRED, "lock delay")])
def test_a_block_is_told_from_a_holder(cause, word):
    tombstone = Tombstone(1, "h1:7", 1, 0, 0, 9, "", cause)
    blockers = (Blocker(0, 3, "hidden"), Blocker(0, 3, "lock_delay", ("x",), tombstones=(tombstone,)))
    found = describe_blockers(Blockers(None, blockers, complete=True), CLAIM, [])
    assert found.is_block
    assert word in found.text


def test_a_full_semaphore_is_blamed_on_its_limit_and_not_on_one_holder():
    blockers = (Blocker(0, 3, "capacity", ("gpus",), limit=4, units=3),)
    found = describe_blockers(Blockers(None, blockers, complete=True), CLAIM, [])
    assert (found.text, found.is_block) == ("the semaphore 'gpus' has 3 of its 4 units in use", False)
