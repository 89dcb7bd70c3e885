"""The requests that long descriptions and sorted listings take."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

import lessor
import lessor.aio
from lessor.client.sansio.protocol import Protocol
from lessor.client.sync.inspector import Inspector
from lessor.core import limits
from lessor.core.wire.inspection import Search
from lessor.core.wire.traits import SCANS

from ...support.waiting import until

PAGE = 4


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Make the pages small, and count the scans that clients send."""
    counts: Counter[str] = Counter()
    dispatch = Protocol.dispatch

    def count(self: Protocol, operation: Any, **options: Any) -> Any:
        counts.update([type(operation).__name__] * isinstance(operation, SCANS))
        return dispatch(self, operation, **options)

    monkeypatch.setattr(Protocol, "dispatch", count)
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", PAGE)
    return counts


@pytest.fixture
def client(namespace_url: str) -> Iterator[lessor.Client]:
    with lessor.connect(namespace_url) as connected:
        yield connected


def call(api: str, url: str, function: Any) -> Any:
    async def in_loop() -> Any:
        async with lessor.aio.connect(url) as client:
            return await function(client)

    if api == "asyncio":
        return asyncio.run(in_loop())
    with lessor.connect(url) as client:
        return function(client)


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_a_crowded_name_costs_only_its_own_claims(
    api: str, client: lessor.Client, namespace_url: str, sent: Counter[str]
) -> None:
    for number in range(3 * PAGE):
        client.acquire(("other", number))
    tokens = [client.acquire(lessor.read("x")).token for _ in range(PAGE + 1)]
    for read in (lambda it: it.describe("x"), lambda it: it.about("x"), lambda it: it.party("x").members()):
        sent.clear()
        found = call(api, namespace_url, read)
        assert [view.token for view in getattr(found, "leases", found)] == tokens
        assert sent == {"Describe": 1, "ListOverlapping": 1, "ReadClaims": 1}


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_the_leader_of_a_crowded_election_is_found_without_describing_the_candidates(
    api: str, client: lessor.Client, namespace_url: str, sent: Counter[str]
) -> None:
    async def main() -> None:
        async with lessor.aio.connect(namespace_url) as rival:
            campaigns = [asyncio.create_task(rival.election("x").campaign()) for _ in range(2 * PAGE)]
            await asyncio.to_thread(until, lambda: len(client.describe("x")) > 2 * PAGE, "all candidates are queued")
            sent.clear()
            leader = await asyncio.to_thread(call, api, namespace_url, lambda it: it.election("x").leader())
            assert (leader.token, sent) == (lease.token, {"ListOverlapping": 1, "ReadClaims": 1})
            sent.clear()
            assert (await rival.lock("x").locked(), sent) == (True, {"ListOverlapping": 1})
            for campaign in campaigns:
                campaign.cancel()
            await asyncio.wait(campaigns)

    with client.lock("x") as lease:
        asyncio.run(main())


@pytest.mark.parametrize("descending", [False, True])
def test_a_further_page_of_a_sorted_listing_scans_one_slice(
    client: lessor.Client, sent: Counter[str], monkeypatch: pytest.MonkeyPatch, *, descending: bool
) -> None:
    names = [str(number) for number in Random(1).sample(range(100, 160), 60)]
    for name in names:
        client.acquire(name)
    monkeypatch.setattr(limits, "CLAIMS_SEARCH_MAX", 12)
    query = Search("claims", "name", descending, client.namespace)
    Inspector(client).search(query, 1)
    slices = sent.pop("Search")  # the node may have claims of other tests
    matches = Inspector(client).search(query, 10 * PAGE)
    assert [info.path[0] for info in matches.rows] == sorted(names, reverse=descending)[: 10 * PAGE]
    assert matches.total == len(names)
    assert sent["Search"] <= slices + 10
