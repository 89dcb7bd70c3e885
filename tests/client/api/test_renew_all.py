"""`renew_all` renews many leases in one request, and `ping` checks the connection."""

import asyncio
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.nodes import running_node


def test_a_hundred_leases_are_renewed_in_one_packet(client: lessor.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    leases = [client.acquire(f"name {number}", ttl=60, auto_renew=False) for number in range(100)]
    protocol = client._connection.protocol
    sent, take = [], protocol.take_output

    def take_output() -> Any:
        packets = take()
        sent.extend(len(packet.numbers) for packet in packets)
        return packets

    monkeypatch.setattr(protocol, "take_output", take_output)
    assert client.renew_all(leases, ttl=600) == []
    assert [number for number in sent if number > 1] == [100]
    assert min(lease.remaining() for lease in leases) > 500
    assert max(lease.renewed_ago for lease in leases) < 60


def test_renew_all_returns_the_lost_leases_and_renews_the_others(client: lessor.Client) -> None:
    leases = [client.acquire(name, ttl=30, auto_renew=False) for name in "abcd"]
    leases[1].release()
    client.break_lease(leases[2].token, "host h7 is gone")
    assert client.renew_all(leases, ttl=60) == leases[1:3]
    assert [lease.remaining() > 40 for lease in leases] == [True, False, False, True]
    assert client.renew_all([]) == []
    assert client.renew_all(lease for lease in leases) == leases[1:3], "any iterable will do"


def test_renew_all_refuses_leases_it_cannot_renew(client: lessor.Client, node: Embedded) -> None:
    lease = client.acquire("x", ttl=None)
    with pytest.raises(lessor.BadRequest, match="ttl"):
        client.renew_all([lease])
    for wrong in ([lease.token], ["x"], "x", lease, None):
        with pytest.raises(lessor.BadRequest, match="list of leases"):
            client.renew_all(wrong)
    with lessor.connect(node.endpoints) as other, pytest.raises(lessor.BadRequest, match="leases owned by this client"):
        other.renew_all([lease])


def test_views_show_when_a_lease_was_renewed(client: lessor.Client) -> None:
    with client.lock("x", ttl=30, auto_renew=False), client.lock("y", ttl=None):
        assert [view.renewed_ago is not None and view.renewed_ago < 20 for view in client.leases()] == [True, False]


@pytest.mark.slow
def test_ping_needs_a_responsive_service(client: lessor.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "lessor.client.sync.connection.CLOSE_TIMEOUT_MS", 100
    )  # the service is gone: nothing to wait for
    assert 0 <= client.ping() < 60
    assert client.ping(timeout=60) < 60
    with pytest.raises(lessor.BadRequest, match="timeout"):
        client.ping(timeout=0)
    with running_node() as gone:
        late = lessor.connect(gone.endpoints)
        assert late.ping() < 60
    with pytest.raises(lessor.Unavailable):
        late.ping(timeout=0.2)
    late.close()


def test_renew_all_and_ping_work_in_the_asyncio_client(node: Embedded) -> None:
    async def use() -> None:
        async with lessor.aio.connect(node.endpoints, "tasks") as client:
            leases = [await client.acquire(name, ttl=30, auto_renew=False) for name in "ab"]
            assert await client.renew_all(leases) == []
            assert await client.ping(timeout=60) < 60

    asyncio.run(use())
