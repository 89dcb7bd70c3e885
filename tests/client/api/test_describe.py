"""Describing a queue that does not fit in one response."""

import contextlib
import threading

import pytest

import lessor

from ...support.waiting import until

DATA = bytes(60_000)


def wait_until_closed(client: lessor.Client) -> None:
    """Wait in the queue until the client is closed."""
    with contextlib.suppress(lessor.ClientClosed):
        client.acquire("x", data=DATA, timeout=60)


def test_describe_returns_a_queue_larger_than_one_response(namespace_url: str) -> None:
    with lessor.connect(namespace_url) as client:
        held = client.acquire("x", data=DATA)
        other = client.acquire("y", data=DATA)
        for _ in range(12):
            threading.Thread(target=wait_until_closed, args=(client,), daemon=True).start()
        found = until(lambda: found if len(found := client.describe("x")) == 13 else None, "twelve wait")
        assert found[0].token == held.token
        assert [view.claim for view in found] == sorted(view.claim for view in found)
        assert {view.name for view in found} == {"x"}
        assert other.held


@pytest.mark.slow
def test_describe_returns_overlapping_claims_beyond_the_first_response(namespace_url: str) -> None:
    with lessor.connect(namespace_url) as client:
        above = client.acquire(lessor.read("x"), data=DATA)
        below = [client.acquire(lessor.read("x", "1", str(index)), data=DATA) for index in range(6)]
        on_path = [client.acquire(lessor.read("x", "1"), data=DATA) for _ in range(6)]
        with client.lock_all(["other", lessor.read("x", "1")]) as both, client.lock(lessor.read("x", "2")):
            expected = [lease.token for lease in (*on_path, both, above, *below)]
            assert [view.token for view in client.describe(("x", "1"))] == expected
            assert [view.token for view in client.about(("x", "1")).leases] == expected
