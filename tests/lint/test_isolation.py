"""The harness keeps a client that outlives its node from reaching the port of another test."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import lessor
import lessor.aio
from lessor.core.endpoints import parse
from lessor.transport import ports
from lessor.transport.sockets import Dealer

from ..support.isolation import holding_ports, stopping_clients
from ..support.nodes import lock_once, running_node
from ..support.tiers import mostly_slow


def is_reserved(base):
    if (reservation := ports._reserve(base)) is None:
        return True
    reservation.close()
    return False


def test_the_port_of_a_stopped_node_is_not_offered_again_in_this_module():
    with running_node() as node:
        _, base = parse(node.endpoints)
    assert is_reserved(base)


def test_held_ports_are_released_in_the_end():
    with holding_ports():
        reserved = ports.ReservedPorts(1)
        [reservation] = reserved._reservations
        reserved.close()
        assert is_reserved(*reserved.bases)
    assert reservation.fileno() == -1  # another process may already have reserved the port again


def leave_a_client(endpoints, kept):
    kept.append(client := lessor.connect(endpoints))
    kept.append(client.acquire("job", ttl=600))


def leave_an_asyncio_client(endpoints, kept):
    async def acquire():
        kept.append(client := lessor.aio.connect(endpoints))
        kept.append(await client.acquire("job", ttl=600))

    asyncio.run(acquire())


@pytest.mark.parametrize("is_collected", mostly_slow([True, False]))
@pytest.mark.parametrize("leave", [leave_a_client, leave_an_asyncio_client])
def test_a_client_that_outlives_its_node_has_closed_its_sockets_by_the_end(leave, is_collected, monkeypatch):
    dealers, kept, connect = [], [], Dealer.connect_endpoint

    def record(dealer, endpoint):
        dealers.append(dealer)
        connect(dealer, endpoint)

    monkeypatch.setattr("lessor.client.runtime.process_exit.SHUTDOWN_TIMEOUT_MS", 3_600_000)
    with stopping_clients():
        with running_node() as node, monkeypatch.context() as patch:
            patch.setattr(Dealer, "connect_endpoint", record)
            leave(node.endpoints, kept)
        if is_collected:
            kept.clear()
            gc.collect()
        assert not all(dealer.closed for dealer in dealers)
    assert all(dealer.closed for dealer in dealers)


@pytest.mark.slow
def test_a_client_in_the_event_loop_of_another_thread_has_stopped_by_the_end():
    async def connect(endpoints):
        client = lessor.aio.connect(endpoints)
        await client.ping()
        return client

    with closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as pool:
        pool.submit(loop.run_forever)
        try:
            with stopping_clients(), running_node() as node:
                client = asyncio.run_coroutine_threadsafe(connect(node.endpoints), loop).result(60)
            assert client._connection._engine.is_dead
        finally:
            loop.call_soon_threadsafe(loop.stop)


def test_an_earlier_client_stays_open(node):
    with lessor.connect(node.endpoints) as client, client.lock("earlier") as lease:
        with stopping_clients():
            lock_once(node.endpoints)
        lease.renew()
        assert lease.held
