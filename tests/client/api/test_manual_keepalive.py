"""A session can be kept alive manually, and its client is notified when it ends."""

import asyncio
import threading
from contextlib import suppress
from typing import Any

import pytest

import lessor
from lessor.client.errors import Unavailable
from lessor.client.states import LeaseState
from lessor.core.wire.commands import Ping
from lessor.core.wire.results import Pong

from ...support.fake_service import FakeClient, World
from ...support.timeouts import escalating_timeouts
from ...support.waiting import until
from ..loops import until as until_awaited

SESSION_MS = 1_000


def ping(client: FakeClient) -> Any:
    outcome = client.begin(lambda done: client.protocol.ping(on_done=done, deadline_ms=client.now_ms + 10_000))
    client.world.finish(outcome)
    return outcome.value


def pings(world: World) -> list[Ping]:
    operations = [message.operation for hop in world.hops if hop.up for message in hop.messages]
    return [operation for operation in operations if isinstance(operation, Ping)]


# --- in virtual time -------------------------------------------------------------------------------------------------


def test_a_manually_pinged_session_lasts_as_long_as_its_pings() -> None:
    world, notifications = World(), list[str]()
    client = world.client(SESSION_MS, auto_ping=False)
    client.protocol.on_session_end.append(notifications.append)
    taken = client.acquire(ttl_ms=0)
    world.finish(taken)
    for _ in range(10):
        world.run(600)
        ping(client)
        assert client.holds(taken.lease)
    assert pings(world) == [Ping((taken.lease.claim,))] * 10, "they also check whether it is held"
    world.run(2 * SESSION_MS)
    assert taken.lease.state is LeaseState.LOST
    assert (world.claims(), notifications) == ([], [])
    ended = ping(client)
    assert isinstance(ended, Unavailable)
    assert (str(ended), notifications) == ("the session ended", [notifications[0]])
    assert not isinstance(ping(client), Unavailable), "it continues with a new session"
    assert len(notifications) == 1
    assert notifications[0].startswith("the service ended the session: it timed out")


@pytest.mark.parametrize("auto_ping", [True, False])
def test_a_manual_ping_waits_to_be_merged_only_if_it_replaces_the_automatic_ones(*, auto_ping: bool) -> None:
    world = World()
    assert isinstance(ping(world.client(SESSION_MS, auto_ping=auto_ping)), Pong)
    assert [bool(sent.claims) for sent in pings(world)] == [auto_ping], "a gateway merges only empty pings"


def test_a_client_that_waits_for_a_lease_needs_no_manual_pings() -> None:
    world = World()
    taken = world.client().acquire()
    world.finish(taken)
    client = world.client(SESSION_MS, auto_ping=False)
    waiting = client.acquire()
    world.run(5 * SESSION_MS)
    assert not waiting.done
    assert world.service.kinds.count("session_opened") == 2
    world.clients[0].release(taken.lease)
    world.finish(waiting)
    assert client.holds(waiting.lease)


# --- with a node -----------------------------------------------------------------------------------------------------


def test_a_client_is_notified_that_its_session_was_taken_over(namespace_url: str) -> None:
    notifications: list[tuple[str, str]] = []
    with lessor.connect(namespace_url) as client:
        client.on_session_end(lambda why: notifications.append((why, threading.current_thread().name)))
        with lessor.connect(namespace_url, session=client.session_ticket()) as other:
            other.ping()
            [(why, thread)] = until(lambda: list(notifications), "it is notified")
            assert "session" in why
            assert thread == "lessor-tell"
        with pytest.raises(lessor.BadRequest, match=r"callback.*got 'log'"):
            client.on_session_end("log")  # type: ignore[arg-type]
        with pytest.raises(lessor.BadRequest, match="auto_ping"):
            lessor.connect(namespace_url, auto_ping=0)  # type: ignore[arg-type]


@pytest.mark.slow
def test_a_task_is_notified_in_its_event_loop_but_not_after_close(namespace_url: str) -> None:
    async def use(endpoints: str, session_timeout: float) -> None:
        notifications = asyncio.Event()
        other = lessor.aio.connect(endpoints)
        async with other, lessor.aio.connect(endpoints, session_timeout=session_timeout, auto_ping=False) as client:
            client.on_session_end(lambda _: notifications.set())
            await client.ping()

            async def ended() -> bool:
                return not await other.sessions()

            await until_awaited(ended, "the session ends without pings")
            with pytest.raises(Unavailable, match="the session ended"):
                await client.ping()
            await asyncio.wait_for(notifications.wait(), 60)
            notifications.clear()
            await client.ping()
        await asyncio.sleep(0)
        assert not notifications.is_set()

    *shorter, longest = escalating_timeouts(0.5)
    for timeout in shorter:
        with suppress(Unavailable):  # the machine stalled, and the session ended before its first ping
            return asyncio.run(use(namespace_url, timeout))
    return asyncio.run(use(namespace_url, longest))
