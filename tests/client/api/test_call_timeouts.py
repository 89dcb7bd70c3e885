"""Every call that waits for the service takes a `timeout`, which replaces the client's `request_timeout`."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client.sync.connection import BlockingConnection
from lessor.core import limits

from ...support.sockets import HOST, free_port
from ...support.tiers import mostly_slow

WEEK = 7 * 86_400
"""A `request_timeout` that makes a test hang if a call falls back on it."""

ARGUMENTS = {
    **dict.fromkeys(("name", "entity", "holder", "reason", "member"), "x"),
    **dict.fromkeys(("limit", "token", "duration", "since", "count"), 1),
    **dict.fromkeys(("data", "value"), b""),
}

CLASSES = [lessor.aio.Client, lessor.aio.Lease, lessor.aio.Lock] + [
    found for found in map(vars(lessor.recipes.aio).get, lessor.recipes.aio.__all__) if inspect.isclass(found)
]


@pytest.fixture
def long_close_timeouts() -> None:
    """Keep the default: these clients are closed while their service is down."""


def list_calls(cls: type) -> list[str]:
    """Return the public coroutines, except `close`, which has a fixed bound, and `spread`, which is meant to last."""
    members = inspect.getmembers(cls, inspect.iscoroutinefunction)
    return [name for name, _ in members if not name.startswith("_") and name not in ("close", "spread")]


def call(subject: Any, name: str, timeout: object, **overrides: object) -> Any:
    method = getattr(subject, name)
    required = [each for each in inspect.signature(method).parameters.values() if each.default is each.empty]
    arguments = {each.name: ARGUMENTS.get(each.name) for each in required}
    return method(**arguments | overrides, timeout=timeout)


@pytest.mark.parametrize("cls", mostly_slow(CLASSES), ids=lambda cls: cls.__name__)
def test_every_call_has_a_timeout(cls: type) -> None:
    assert [name for name in list_calls(cls) if "timeout" not in inspect.signature(getattr(cls, name)).parameters] == []


@pytest.mark.slow
def test_every_call_gives_up_at_its_timeout() -> None:
    node = lessor.embedded()
    with node, lessor.connect(node.endpoints, request_timeout=WEEK, session_timeout=1800) as client:
        lease, seats = client.acquire("x", ttl=600), client.acquire(lessor.units("seats", 2, limit=2), ttl=600)
        overrides = {
            "allow_key": {"right": "see"},
            "renew_all": {"leases": [lease]},
            "resume": {"ticket": client.acquire("y", ttl=600).ticket()},
            "transact": {"transaction": client.transaction().if_free("x")},
            "release": {"token": 999},
            "break_lease": {"token": 999},
        }
        node.stop()
        # The others return at once without the service, or report a timeout as False.
        for name in set(list_calls(lessor.aio.Client)) - {
            "recover",
            "session_ticket",
            "waiting",
            "wait_free",
            "acquire",
        }:
            with pytest.raises(lessor.Unavailable):
                call(client, name, 0.01, **overrides.get(name, {}))
        for name in sorted(list_calls(lessor.aio.Lease), key="release".__eq__):
            with pytest.raises(lessor.Unavailable):
                call(seats if name == "shrink" else lease, name, "10ms")


@pytest.mark.parametrize(
    ("make", "names"),
    [
        (lambda client: client, "session_ticket describe try_acquire"),
        (lambda client: client.lock("x"), "locked"),
        (lambda client: client.election("x"), "try_campaign leader candidates"),
        (lambda client: client.gate("x"), "shut open is_shut"),
        (lambda client: client.group("x"), "create delete join members"),
        (lambda client: client.party("x"), "join members"),
        (lambda client: client.semaphore("x", 2), "try_acquire try_acquire_free"),
    ],
)
def test_recipes_give_up_at_their_timeout(make: Callable[[Any], Any], names: str) -> None:
    async def main() -> None:
        async with lessor.aio.connect(f"tcp://{HOST}:{free_port()}", request_timeout=WEEK) as client:
            for name in names.split():
                with pytest.raises((lessor.Unavailable, lessor.AcquireTimeout)):
                    await call(make(client), name, 0.01)

    asyncio.run(main())


@pytest.mark.slow
def test_all_requests_of_a_call_share_one_deadline(client: lessor.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 1)
    leases = [client.acquire(name) for name in "abc"]
    deadlines, dispatch = [], type(client._connection.protocol).dispatch

    def record(*arguments: Any, on_done: Any, deadline_ms: int) -> None:
        deadlines.append(deadline_ms)
        dispatch(*arguments, on_done=on_done, deadline_ms=deadline_ms)

    monkeypatch.setattr(type(client._connection.protocol), "dispatch", record)
    monkeypatch.setattr(BlockingConnection, "request_deadline_ms", lambda _: 0)
    assert len(client.leases(timeout=600)) == len(leases)
    assert (len(deadlines), len(set(deadlines))) == (3, 1)


def test_an_invalid_timeout_releases_nothing(node: Embedded) -> None:
    with lessor.connect(node.endpoints, "invalid timeout") as client:
        for lock in (client.lock("a"), client.semaphore("b", 1), client.reentrant_lock("c")):
            lock.acquire()
            with pytest.raises(lessor.BadRequest, match="timeout must be"):
                lock.release(timeout=0)
        assert len(client.leases()) == 3
