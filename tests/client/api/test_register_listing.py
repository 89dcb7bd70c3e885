"""`registers` lists a prefix, with data, as it was at one instant."""

from collections.abc import Callable
from typing import Any

import pytest

import lessor
from lessor.core import limits


@pytest.fixture
def lease(client: lessor.Client) -> lessor.Lease:
    lease = client.acquire(lessor.write(), ttl=600)
    for path in [("db", "a"), ("other",), ("db", "b"), ("db2",), ("db", "c"), ("last",)]:
        lease.write(b"0", path)
    return lease


def between_requests(client: lessor.Client, monkeypatch: pytest.MonkeyPatch, change: Callable[[], object]) -> None:
    """Make a change after every request of a listing."""
    execute = client._execute

    def execute_and_change(operation: Any, deadline_ms: int | None = None) -> Any:
        result = execute(operation, deadline_ms)
        if type(operation).__name__ == "ReadRegisters":
            change()
        return result

    monkeypatch.setattr(client, "_execute", execute_and_change)


def write_all(client: lessor.Client, lease: lessor.Lease, data: bytes) -> None:
    transaction = client.transaction()
    for name in "abc":
        transaction.write(("db", name), data, lease.token)
    client.transact(transaction)


def test_a_prefix_is_listed_with_or_without_data(client: lessor.Client, lease: lessor.Lease) -> None:
    assert [(each.name, each.data) for each in client.registers("db", data=True)] == [
        (f"db/{name}", b"0") for name in "abc"
    ]
    assert [(each.data, each.token) for each in client.registers(("db", "a"))] == [(None, lease.token)]
    assert client.registers(()) == client.registers()
    assert len(client.registers(data=True)) == 6
    with pytest.raises(lessor.BadRequest, match="a path needs a namespace"):
        client.registers("db", all_namespaces=True)


@pytest.mark.parametrize("scan_max", [1, 2, 3])
def test_constant_writes_neither_tear_nor_fail_a_small_listing(
    client: lessor.Client, lease: lessor.Lease, monkeypatch: pytest.MonkeyPatch, scan_max: int
) -> None:
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", scan_max)
    versions = iter(range(1, 1000))
    between_requests(client, monkeypatch, lambda: write_all(client, lease, b"%d" % next(versions)))
    contents = [each.data for each in client.registers("db", data=True)]
    assert contents == [contents[0]] * 3


def test_a_large_listing_is_repeated_until_it_is_stable(
    client: lessor.Client, lease: lessor.Lease, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 1)
    changes = [lambda: write_all(client, lease, b"1"), lambda: lease.erase(("db", "a"))]
    between_requests(client, monkeypatch, lambda: changes and changes.pop(0)())
    assert [(each.name, each.data) for each in client.registers("db", data=True)] == [("db/b", b"1"), ("db/c", b"1")]


@pytest.mark.slow
def test_a_large_listing_that_keeps_changing_is_refused(
    client: lessor.Client, lease: lessor.Lease, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 1)
    between_requests(client, monkeypatch, lambda: write_all(client, lease, b"1"))
    with pytest.raises(lessor.ServiceBusy, match="change too often"):
        client.registers("db")
