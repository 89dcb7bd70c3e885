"""A close waits for the mark of finished work until it is set or its lease has ended, and no longer (P15)."""

from unittest.mock import Mock

import pytest

from lessor.client.errors import ClientClosed, ServiceBusy
from lessor.client.sansio.unset_marks import UnsetMarks
from lessor.client.shared.marks.completion import Completion
from lessor.client.shared.marks.stored_results import encode_result
from lessor.client.states import LeaseState, Loss

from ...support.fake_service import World, delivered
from ...support.marks import DAY_MS, once
from ..fake_clients import finished
from .test_protocol_marks import ask, count_marks

TTL_MS = 30_000


def cut(world):
    world.delivery = lambda _: ()


def complete(client, lease, encode=None):
    completion = Completion(DAY_MS, encode=encode)
    lease.ending, completion.ending.is_done = completion.ending, True
    completion.take_result(lease, "result")
    return client.begin(lambda done: completion.start(client.protocol, on_done=lambda: done(completion)))


@pytest.fixture
def world():
    return World()


@pytest.fixture
def client(world):
    return world.client(session_timeout_ms=10_000)


@pytest.fixture
def lease(world, client):
    return finished(world, ask(client, once("e", ttl_ms=TTL_MS))).lease


@pytest.mark.parametrize("encode", [None, encode_result], ids=["plain", "result"])
@pytest.mark.parametrize("outage_ms", [3_000, 20_000], ids=["same session", "new session"])
def test_a_closed_client_sets_its_mark_after_an_outage(world, client, lease, outage_ms, encode):
    cut(world)
    complete(client, lease, encode)
    closing = client.close()
    world.run(outage_ms)
    assert client.protocol._postponed_close is not None
    world.delivery = delivered
    world.finish(closing)
    assert (count_marks(world), client.protocol.closed, client.protocol.is_close_unconfirmed) == (1, True, False)


def test_other_leases_and_acquires_end_at_once(world, client, lease):
    world.finish(world.client().acquire("taken", 600_000))
    held, waiting = finished(world, client.acquire("held", 600_000)).lease, ask(client, once("taken", wait_ms=20_000))
    world.run(100)
    cut(world)
    complete(client, lease)
    closing = client.close()
    assert (held.has_ended, type(waiting.value)) == (True, ClientClosed)
    world.delivery = delivered
    world.finish(closing)
    world.finish(again := world.client().acquire("held", TTL_MS))
    assert again.lease


def test_the_wait_ends_with_the_lease(world, client, lease):
    cut(world)
    complete(client, lease)
    world.finish(client.close(), within_ms=TTL_MS + 3_000)
    assert client.now_ms >= client.protocol.safe_until_ms(lease)


def test_a_lease_that_was_lost_is_not_waited_for(world, client, lease):
    cut(world)
    client.protocol.mark_leases_lost("the test", Loss.BROKEN)
    complete(client, lease)
    world.finish(client.close(), within_ms=3_000)


def test_a_lease_of_a_replaced_cluster_is_not_waited_for(world, client, lease):
    history = client.protocol.history
    cut(world)
    complete(client, lease)
    world.replace(clock_ms=1, identity=99)
    world.delivery = delivered
    world.until(lambda: client.protocol.history != history)
    cut(world)
    world.finish(client.close(), within_ms=3_000)


def test_giving_up_ends_the_wait_but_not_the_lease(world, client, lease):
    cut(world)
    complete(client, lease)
    closing = client.close()
    client.protocol.unset_marks.give_up()
    world.finish(closing, within_ms=3_000)
    assert "released" not in world.service.kinds


def test_a_mark_stays_due_while_the_service_is_too_busy_for_it(world, client, lease, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(client.protocol, "release", lambda _, on_done: on_done(ServiceBusy("no room for a session")))
        complete(client, lease)
        closing = client.close()
        world.run(5_000)
    world.finish(closing)
    assert count_marks(world) == 1


def test_asking_again_whether_any_mark_is_due_does_not_scan_the_others():
    leases = [Mock(state=LeaseState.HELD, until_ms=100 if number == 100 else 0) for number in range(200)]
    deadline = Mock(side_effect=lambda lease: lease.until_ms)
    marks = UnsetMarks(deadline)
    for lease in leases:
        marks.add(lease)
    assert all(marks.has_due(now_ms) for now_ms in range(100))
    assert deadline.call_count <= 101 + len(leases)
    assert not marks.has_due(100)
    leases[0].until_ms = 200  # a renewal may still arrive
    assert marks.has_due(100)
    marks.discard(leases[0])
    assert not marks.has_due(100)
