"""Nothing that ends a job's lease overtakes the mark of its success, or a waiter would repeat the work."""

import pytest

from lessor.client.errors import ServiceBusy
from lessor.client.shared.marks.success_mark import SuccessMark

from ...support.fake_service import World, delivered
from ...support.marks import mark
from ..fake_clients import finished
from .test_protocol_marks import count_marks
from .test_unset_marks import TTL_MS, cut


@pytest.fixture
def world():
    return World()


@pytest.fixture
def client(world):
    return world.client(session_timeout_ms=10_000)


@pytest.fixture
def lease(world, client):
    return finished(world, client.acquire("job", TTL_MS)).lease


def succeed(client, lease):
    success = SuccessMark(lease, mark("job", "period"))
    return client.begin(lambda done: success.start(client.protocol, on_done=lambda: done(success)))


def end(client, lease, how):
    return client.close() if how == "close" else client.begin(lambda done: client.protocol.release(lease, on_done=done))


@pytest.mark.parametrize("how", ["release", "close"])
@pytest.mark.parametrize("new_session", [False, True])
def test_the_lock_is_kept_while_the_service_is_too_busy_for_the_mark(
    world, client, lease, monkeypatch, how, new_session
):
    if new_session:  # a close then releases the lease by a request of its own
        cut(world)
        world.run(12_000)
        world.delivery = delivered
        world.finish(client.acquire("other", TTL_MS))
    waiter = world.client().acquire("job", TTL_MS, 60_000)
    with monkeypatch.context() as patch:
        patch.setattr(client.protocol, "call", lambda _, on_done: on_done(ServiceBusy("no room")))
        succeed(client, lease)
        end(client, lease, how)
        world.run(5_000)
        assert (lease.has_ended, waiter.value) == (True, None)
    world.finish(waiter, within_ms=3_000)
    assert count_marks(world) == 1


@pytest.mark.parametrize("how", ["release", "close"])
@pytest.mark.parametrize("outage_ms", [3_000, 20_000], ids=["same session", "new session"])
def test_the_mark_and_then_the_release_follow_an_outage(world, client, lease, how, outage_ms):
    cut(world)
    marking = succeed(client, lease)
    end(client, lease, how)
    world.run(outage_ms)
    world.delivery = delivered
    world.finish(marking)
    world.run(1_000)
    assert [kind for kind in world.service.kinds if kind in ("marked", "unmarked", "released")] == [
        "marked",
        "released",
    ]


def test_a_close_waits_no_longer_than_the_lease(world, client, lease):
    cut(world)
    succeed(client, lease)
    world.finish(client.close(), within_ms=TTL_MS + 3_000)
    assert client.now_ms >= client.protocol.safe_until_ms(lease)
