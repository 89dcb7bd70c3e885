"""Recipes accept the arguments that plain locks do."""

import asyncio

import pytest

import lessor
from lessor.recipes import job_lease, singleton

each_recipe = pytest.mark.parametrize(
    "create",
    [lambda client: client.reentrant_lock("x"), lambda client: client.semaphore("x", 1)],
    ids=["lock", "units"],
)


@each_recipe
def test_acquire_without_blocking(one, other, create):
    first, second = create(one), create(other)
    assert first.acquire(False).held
    assert second.acquire(False) is second.acquire(blocking=False) is False
    with pytest.raises(lessor.BadRequest, match="requires blocking=True"):
        second.acquire(False, timeout=1)
    assert first.release()
    assert second.acquire(True).held
    assert second.release()


@pytest.mark.slow
@each_recipe
def test_acquire_without_blocking_in_asyncio(node, one, create):
    async def main():
        async with lessor.aio.connect(node.endpoints, one.namespace) as client:
            assert await create(client).acquire(False)
            assert await create(client).acquire(False) is False

    asyncio.run(main())


def test_a_lock_is_reentered_without_blocking(one):
    lock = one.reentrant_lock("x")
    assert lock.acquire(False) is lock.acquire(False)
    assert (lock.release(), lock.release()) == (False, True)


@pytest.mark.slow
def test_max_hold_ends_the_lease_of_a_job(one):
    with pytest.raises(lessor.LeaseLost):
        one.singleton("job", max_hold=0.5, timeout=None)(lambda: job_lease().lost.wait(60))()


@pytest.mark.slow
def test_a_job_can_have_a_keeper(one):
    assert one.singleton("job", keeper="process")(lambda: job_lease()._keeper is not None)()


@pytest.mark.parametrize("option", ["keeper", "max_hold"])
def test_a_bad_option_fails_when_the_job_is_defined(option):
    with pytest.raises(lessor.BadRequest, match=option):
        singleton("job", **{option: -1})


def test_a_timeout_inside_a_job_is_not_a_skip(one):
    with pytest.raises(lessor.AcquireTimeout):
        one.singleton("job")(lambda: one.acquire("job", timeout=0))()


def test_recipes_take_a_positional_timeout_and_minus_one(client):
    for lock in (client.reentrant_lock("a"), client.semaphore("b", 1)):
        for arguments in ((True, 60), (True, -1), (False, -1)):
            assert lock.acquire(*arguments).held
            assert lock.release()
        with pytest.raises(lessor.BadRequest, match="requires blocking"):
            lock.acquire(False, 1)
