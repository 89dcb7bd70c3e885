"""A live client answers the evidence against it at once, instead of with its next ping (P7)."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.core.endpoints import parse
from lessor.core.wire.commands import ListClaims
from lessor.testing import Cluster

from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until


@pytest.fixture(scope="module")
def node():
    with Cluster(1) as cluster:
        wait_for_upgrade([cluster.endpoints])
        yield cluster


@pytest.fixture
def client(node):
    with lessor.connect(node.endpoints, session_timeout=600, request_timeout=60) as connected:
        yield connected


@pytest.mark.slow
@pytest.mark.parametrize("terms", [{"auto_renew": False}, {"max_hold": 0.2}, {"auto_renew": False, "detached": True}])
def test_after_its_lease_has_expired(client, terms):
    with ThreadPoolExecutor() as pool:
        pool.submit(client.acquire, "expiring", ttl=0.2, **terms).result()
    client.acquire("expiring", timeout=60).release()


def test_after_a_reconnection(client, node):
    address = node._launcher.handles[1].endpoint
    with lessor.connect(address, session_timeout=600) as holder, ThreadPoolExecutor() as pool:
        with holder.lock("job", ttl=600):
            waiter = pool.submit(client.acquire, "job", timeout=60)
            until(client.waiting, "the claim is queued")
            node._network.down(1)
            until(lambda: holder._execute(ListClaims("default", 0, 9)).claims[1].unresponsive_since_ms, "the report")
        node._network.up(1, parse(address)[1])
        waiter.result().release()
