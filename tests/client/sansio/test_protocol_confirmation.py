"""A long lease that is granted to a waiter that has gone ends with the waiter's session (P3, P4)."""

from typing import Any

import pytest

from lessor.client.errors import AcquireTimeout, BadRequest
from lessor.core import limits
from lessor.core.wire.commands import Adopt, Break, CreateNamespace, NamespaceConfig, Pin, Renew
from lessor.core.wire.requests import Rejected, Request

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import Hop, World, delivered
from ..fake_clients import finished

TTL_MS = 600_000
SESSION_MS = 2_000


class Queue:
    """A holder, and a waiter behind it."""

    def __init__(self, ttl_ms: int = TTL_MS, *, world: World | None = None, **options: Any) -> None:
        self.world = world = world or World()
        self.holder, self.waiter = world.client(), world.client(session_timeout_ms=SESSION_MS)
        self._held = self.holder.acquire("x", 30_000)
        world.finish(self._held)
        self.wait = self.waiter.acquire("x", ttl_ms, **options)
        world.until(lambda: len(world.claims()) == 2)
        world.run(10)

    def release(self) -> int:
        """Let the waiter's claim be granted, and return its token."""
        self.holder.release(self._held.lease)
        self.world.until(lambda: len(self.world.claims()) == 1)
        return self.world.claims()[0].token

    def cut_off_waiter(self, *, up: bool = True) -> None:
        number = self.waiter.number
        self.world.delivery = lambda hop: () if hop.client == number and (up or not hop.up) else delivered(hop)

    def outlives_session(self) -> bool:
        self.world.run(SESSION_MS + 100)
        return bool(self.world.claims())


def is_renewal(hop: Hop) -> bool:
    return any(isinstance(message, Request) and isinstance(message.operation, Renew) for message in hop.messages)


@pytest.mark.parametrize("detached", [False, True])
def test_a_grant_to_a_killed_waiter_ends_with_its_session(*, detached: bool) -> None:
    queue = Queue(detached=detached)
    queue.waiter.die()
    queue.release()
    assert not queue.outlives_session()


def test_a_long_default_ttl_of_the_namespace_counts_too() -> None:
    world = World()
    world.finish(world.client().call(CreateNamespace("default", NamespaceConfig(default_ttl_ms=TTL_MS))))
    queue = Queue(0, world=world)
    queue.waiter.die()
    queue.release()
    assert not queue.outlives_session()


@pytest.mark.slow
@pytest.mark.parametrize("exits", [False, True])
def test_a_grant_to_a_waiter_that_gave_up_in_an_outage_ends_with_its_session(*, exits: bool) -> None:
    queue = Queue(timeout_ms=3_000)
    world = queue.world
    world.depose()
    world.finish(queue.wait)
    assert isinstance(queue.wait.value, AcquireTimeout)
    assert "did not confirm the withdrawal" in str(queue.wait.value)
    if exits:
        world.finish(queue.waiter.close())
    queue.cut_off_waiter()
    world.elect(1)
    queue.release()
    assert not queue.outlives_session()


def test_a_waiter_that_gives_up_after_confirming_releases_the_grant_in_its_next_session() -> None:
    queue = Queue()
    world = queue.world
    queue.release()
    world.until(lambda: "renewed" in world.service.kinds)
    queue.cut_off_waiter()
    queue.waiter.abandon(queue.wait)
    assert queue.outlives_session()
    world.heal()
    world.until(lambda: not world.claims(), 10_000)


def test_a_waiter_whose_grant_is_broken_before_it_confirms_queues_again() -> None:  # P3
    queue = Queue()
    world = queue.world
    queue.waiter.lose_notices()
    world.delivery = lambda hop: () if is_renewal(hop) else delivered(hop)
    token = queue.release()
    world.until(lambda: any(map(is_renewal, world.hops)))
    world.finish(queue.holder.call(Break(token, "stuck")))
    world.delivery = lambda hop: () if "Ping(" in str(hop) else delivered(hop)  # only the confirmation can tell
    world.finish(queue.wait)
    assert queue.wait.lease.token > token


def test_a_refused_confirmation_fails_the_acquire_and_gives_the_grant_back() -> None:  # P9
    queue = Queue()
    world = queue.world
    world.service.reply = lambda _, call: Rejected(call.number, "refused") if type(call.operation) is Renew else None
    queue.release()
    world.finish(queue.wait)
    assert isinstance(queue.wait.value, BadRequest)
    assert queue.wait.value.indefinite
    world.until(lambda: not world.claims(), 100)


def time_out_after_confirming() -> Queue:
    """Return a queue whose waiter was cut off just after it confirmed its grant, and has lost its session since."""
    queue = Queue(timeout_ms=500)
    queue.release()
    queue.cut_off_waiter(up=False)
    queue.world.until(lambda: "renewed" in queue.world.service.kinds)
    queue.cut_off_waiter()
    queue.world.finish(queue.wait)
    assert queue.wait.value.indefinite
    assert queue.outlives_session()
    return queue


def test_a_waiter_that_timed_out_after_confirming_releases_the_grant_in_its_next_session() -> None:
    world = time_out_after_confirming().world
    world.heal()
    world.until(lambda: not world.claims(), 10_000)


def test_a_waiter_that_timed_out_after_confirming_releases_nothing_in_a_replaced_cluster() -> None:  # P3
    queue = time_out_after_confirming()
    world, token = queue.world, queue.world.claims()[0].token
    world.replace(0, IDENTITY + 1)
    other = world.client()
    theirs = [finished(world, other.acquire(name)).lease for name in "yz"]
    assert theirs[-1].token == token, "the same number is another lease's"
    world.heal()
    world.run(5_000)
    assert queue.waiter.protocol._requests.tracker.cluster == IDENTITY + 1
    assert other.held_leases() == theirs


def test_a_release_that_gets_no_session_is_retried_with_pauses(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    world = time_out_after_confirming().world
    with monkeypatch.context() as patch:
        patch.setattr(limits, "SESSIONS_MAX", 0)
        world.heal()
        world.until(lambda: "Failed(" in str(world.hops[-1]))
        entries = len(world.service.log)
        world.run(500)
        assert 2 < len(world.service.log) - entries < 50
    assert world.claims()
    world.until(lambda: not world.claims(), 10_000)


def test_a_grant_is_not_returned_until_it_is_confirmed() -> None:
    queue = Queue()
    queue.world.delivery = lambda hop: () if is_renewal(hop) else delivered(hop)
    token = queue.release()
    queue.world.run(3 * SESSION_MS)
    assert not queue.wait.done
    queue.world.heal()
    queue.world.finish(queue.wait)
    assert queue.wait.lease.token == token
    queue.cut_off_waiter()
    assert queue.outlives_session()
    assert queue.waiter.held_leases() == [queue.wait.lease]


@pytest.mark.parametrize("arrives", [False, True])
def test_a_waiter_whose_session_ends_while_it_confirms_queues_again(*, arrives: bool) -> None:
    queue = Queue()
    world = queue.world
    token = queue.release()
    queue.cut_off_waiter(up=not arrives)
    world.run(5)
    queue.cut_off_waiter()
    assert queue.outlives_session() == arrives
    world.heal()
    world.finish(queue.wait)
    assert queue.wait.lease.token > token


@pytest.mark.parametrize("promise", ["renew", "adopt", "attach", "pin"])
def test_an_unconfirmed_grant_survives_once_another_client_relies_on_it(promise: str) -> None:
    queue = Queue()
    world, session = queue.world, queue.waiter.protocol.session
    queue.waiter.die()
    token, other = queue.release(), world.client(session_timeout_ms=SESSION_MS)
    if promise == "attach":
        assert session is not None
        other.protocol._session._ticket = session.ticket
        world.finish(other.begin(lambda done: other.protocol.recover(on_done=done)))
    else:
        operations = {"renew": Renew(token, 0), "adopt": Adopt(token), "pin": Pin("default", ("x",), "operator")}
        world.finish(other.call(operations[promise]))
    other.die()
    assert queue.outlives_session()


def test_a_default_ttl_needs_no_confirmation() -> None:
    queue = Queue(limits.UNCONFIRMED_TTL_MS_MAX)
    queue.release()
    queue.world.finish(queue.wait)
    assert not any(map(is_renewal, queue.world.hops))
    queue.waiter.die()
    assert queue.outlives_session()


def test_an_immediate_grant_needs_no_confirmation() -> None:
    world = World()
    client = world.client(session_timeout_ms=SESSION_MS)
    world.finish(client.acquire("x", TTL_MS))
    client.die()
    world.run(2 * SESSION_MS)
    assert not any(map(is_renewal, world.hops))
    assert world.claims()
