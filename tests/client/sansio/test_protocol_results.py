"""Many large results of `once` on a slow link cost neither a lease nor a mark (P15)."""

import pytest

from lessor.client.shared.marks.completion import Completion
from lessor.client.shared.marks.stored_results import encode_result, fetch_result
from lessor.core import limits
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import ReadResult

from ...support.fake_service import World
from ...support.marks import DAY_MS, once
from ..fake_clients import finished
from .test_protocol_marks import ask

LARGEST = bytes(limits.RESULT_BYTES_MAX)
TTL_MS, CALLS, BYTES_PER_MS = 3_000, 50, 400  # together, the results take over twice the TTL


def slow_down(world):
    def deliver(hop):
        size = sum(len(encode(message)) for message in hop.messages)
        busy_until[hop.up] = max(busy_until[hop.up], world.now) + 1 + size // BYTES_PER_MS
        return (busy_until[hop.up] - world.now,)

    busy_until, world.delivery = [0, 0], deliver


def complete(client, lease):
    completion = Completion(DAY_MS, encode=encode_result)
    lease.ending, completion.ending.is_done = completion.ending, True
    completion.take_result(lease, LARGEST)
    return client.begin(lambda done: completion.start(client.protocol, on_done=lambda: done(completion)))


def fetch(client):
    query = ReadResult("default", ("e",), b"", limits.SMALL_RESULT_BYTES)
    return client.begin(lambda done: fetch_result(client.protocol, query, on_done=done))


def test_fetching_results_does_not_starve_a_renewal():
    world = World()
    client = world.client()
    world.finish(complete(client, finished(world, ask(client, once("e"))).lease))
    slow_down(world)
    held = finished(world, client.acquire("held", TTL_MS)).lease
    world.finish(*(fetches := [fetch(client) for _ in range(CALLS)]))
    assert ({outcome.value.data for outcome in fetches}, held.loss) == ({encode_result(LARGEST)}, None)


@pytest.mark.slow
def test_no_lease_expires_while_results_wait_to_be_sent():
    world = World()
    client = world.client()
    slow_down(world)
    world.finish(client.acquire("held", TTL_MS))
    leases = [finished(world, ask(client, once(str(number), ttl_ms=TTL_MS))).lease for number in range(CALLS)]
    world.finish(*[complete(client, lease) for lease in leases])
    assert (world.service.kinds.count("marked"), world.service.kinds.count("expired")) == (CALLS, 0)
    world.run(1)
    assert not client.protocol._callbacks


def test_a_result_that_finds_no_room_is_reported(monkeypatch, caplog):
    world = World()
    client = world.client()
    lease = finished(world, ask(client, once("e"))).lease
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 1)
    completion = finished(world, complete(client, lease)).value
    completion.stop_waiting()
    assert f"its result is not stored: {completion.result_problem}: " in caplog.text
    assert finished(world, fetch(client)).value.size == 0
