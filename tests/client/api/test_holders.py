"""Leases by holder name in both clients (Juju's Claimer, Checker and Revoker)."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import lessor
from lessor.client.sync.client import Client
from lessor.core.wire.commands import Amend

from ...support.waiting import until


@pytest.fixture(scope="module")
def endpoints(node) -> str:
    return node.endpoints


@pytest.fixture
def client(endpoints: str) -> Iterator[Client]:
    with lessor.connect(endpoints) as client:
        yield client


def test_a_claim_extends_for_the_same_holder_and_is_denied_to_others(client: Client) -> None:
    token = client.claim("app", "unit/0", 60, b"where")
    assert client.claim("app", "unit/0", 6_000) == token
    with pytest.raises(lessor.ClaimDenied) as denied:
        client.claim("app", "unit/1", 60)
    assert denied.value.holder == "unit/0"
    assert not denied.value.indefinite
    (view,) = client.describe("app")
    assert (view.holder, view.data, view.token) == ("unit/0", b"where", token)
    assert view.expires_in > 5_000


@pytest.mark.parametrize("detached", [False, True])
@pytest.mark.parametrize("by", ["its own client", "another client"])
def test_a_claim_that_extends_a_lease_reaches_its_client(client: Client, by: str, *, detached: bool) -> None:  # P4
    """Two programs with the same holder name count as one holder, and each may claim or extend."""
    lease = client.acquire("x", ttl=60, auto_renew=False, detached=detached)
    with lessor.connect(client._config.endpoints, client.namespace) as other:
        claimer = client if by == "its own client" else other
        assert (claimer.claim if detached else claimer.extend)("x", lease.holder, 600) == lease.token
        until(lambda: lease.remaining() > 300, "the holder to know")
    assert lease.release()


def test_a_repeated_claim_replaces_the_data(client: Client) -> None:
    token = client.claim("member", "a", 60, b"replica")
    with lessor.connect(client._config.endpoints) as other:
        assert other.claim("member", "a", 60, b"primary") == token
    assert client.describe("member")[0].data == b"primary"


def test_invalid_data_does_not_extend_the_lease(client: Client) -> None:  # P9
    client.claim("large", "a", 60)
    with pytest.raises(lessor.BadRequest, match="data"):
        client.claim("large", "a", 6_000, bytes(100_000))
    assert client.describe("large")[0].expires_in < 100


def test_a_claim_that_extends_but_cannot_store_its_data_is_indefinite(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:  # P9
    def refuse_data(operation: Any, deadline_ms: int | None) -> Any:
        if isinstance(operation, Amend):
            raise lessor.ServiceBusy("over quota")
        return execute(operation, deadline_ms)

    execute = client._execute
    monkeypatch.setattr(client, "_execute", refuse_data)
    client.claim("quota", "a", 60)
    with pytest.raises(lessor.ServiceBusy) as refused:
        client.claim("quota", "a", 6_000, b"more")
    assert refused.value.indefinite


def test_a_lease_that_ends_with_its_client_cannot_be_claimed(client: Client) -> None:  # P4
    with client.lock("attached", holder="a"), pytest.raises(lessor.ClaimDenied, match="when its client closes"):
        client.claim("attached", "a", 600)


@pytest.mark.parametrize("call", [Client.claim, Client.extend])
def test_a_lease_is_extended_only_within_its_max_hold(client: Client, call: Callable[..., int]) -> None:  # P4
    lease = client.acquire("capped", ttl=60, holder="a", max_hold=6_000, detached=True, auto_renew=False)
    with pytest.raises(lessor.ClaimDenied, match="max_hold"):
        call(client, "capped", "a", 6_001)
    assert client.describe("capped")[0].expires_in < 100
    assert call(client, "capped", "a", 3_000) == lease.token
    assert lease.release()


def test_an_extension_never_shortens_a_lease(client: Client) -> None:
    client.claim("long", "unit/0", 6_000)
    client.extend("long", "unit/0", 1)
    assert client.describe("long")[0].expires_in > 5_000


def test_only_the_holders_lease_is_extended_checked_or_revoked(client: Client) -> None:
    token = client.claim(("model", "x"), "unit/0", 60)
    assert client.check_holder(("model", "x"), "unit/0") == client.extend(("model", "x"), "unit/0", 60) == token
    for call in (client.extend, client.claim):
        with pytest.raises(lessor.Refused):
            call(("model", "x"), "unit/1", 60)
    for check in (client.check_holder, client.revoke):
        with pytest.raises(lessor.NotHeldError):
            check(("model", "x"), "unit/1")
    assert client.revoke(("model", "x"), "unit/0")
    assert not client.revoke(("model", "x"), "unit/0")
    assert client.claim(("model", "x"), "unit/1", 60) > token, "P5"


def test_revoking_its_own_lease_ends_it_in_the_client(client: Client) -> None:  # P3
    lease = client.acquire("own", holder="me")
    assert client.revoke("own", "me")
    assert (lease.held, lease.state) == (False, lessor.LeaseState.RELEASED)
    assert not client.revoke("own", "me")


def test_breaking_its_own_lease_ends_it_in_the_client(client: Client) -> None:  # P3
    lease = client.acquire("forced")
    client.break_lease(lease.token, "in the way")
    assert (lease.held, lease.lost_reason, lease.loss) == (False, "in the way", lessor.Loss.BROKEN)


def test_claims_work_in_the_asyncio_client(endpoints: str) -> None:
    async def scenario() -> None:
        async with lessor.aio.connect(endpoints) as client:
            token = await client.claim("awaited", "a", 60)
            assert await client.extend("awaited", "a", 60) == await client.check_holder("awaited", "a") == token
            with pytest.raises(lessor.ClaimDenied):
                await client.claim("awaited", "b", 60)
            assert await client.revoke("awaited", "a")
            lease = await client.acquire("awaited", holder="me")
            assert await client.revoke("awaited", "me")
            assert not lease.held, "P3"

    asyncio.run(scenario())


@pytest.mark.parametrize("method", ["claim", "extend"])
def test_an_invalid_duration_is_reported_by_its_name(client: Client, method: str) -> None:
    with pytest.raises(lessor.BadRequest, match=r"^duration must be"):
        getattr(client, method)("x", "a", 0)
