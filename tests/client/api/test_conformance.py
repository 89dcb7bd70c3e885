"""Every lock-like class follows the same rules in both APIs, and other libraries' idioms work on it or raise.

The tests named `test_released_*` list the exceptions, which programs may rely on. Each test is written once, as a
coroutine. With the blocking API it never suspends, so it runs without an event loop.
"""

import asyncio
import functools
import gc
import inspect
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, LeaseLost, LeaseState, LockMisused
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings
from lessor.client.shared.task_leases import EnclosingLeases

from ...support.missed_notices import miss_notices
from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until


async def call(function, *arguments, **options):
    result = function(*arguments, **options)
    return await result if inspect.isawaitable(result) else result


async def outcome(function, *arguments, **options):
    """Return the truth value of the result, None if there is none, or the class of the error."""
    try:
        result = await call(function, *arguments, **options)
    except (lessor.LessorError, TypeError, AttributeError) as error:
        return type(error)
    return None if result is None else bool(result)


class Api:
    def __init__(self, observer):
        self.observer = observer

    def is_taken(self):
        return self.observer.lock("x").locked()

    def break_lease(self, lease):
        self.observer.break_lease(lease.token, "the test")


class Blocking(Api):
    name, module, enter, exit = "blocking", lessor, "__enter__", "__exit__"

    def run(self, coroutine):
        with pytest.raises(StopIteration) as stop:
            coroutine.send(None)
        return stop.value.value

    async def inside(self, lock, body=lambda lease: lease):
        with lock as lease:
            return self.run(call(body, lease))

    async def decorated(self, lock, body):
        return lock(lambda: self.run(call(body, None)))()

    async def elsewhere(self, function, *arguments):
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self.run, call(function, *arguments)).result(60)

    async def until(self, condition):
        until(condition, "the condition")


class Asyncio(Api):
    name, module, enter, exit = "asyncio", lessor.aio, "__aenter__", "__aexit__"

    def run(self, coroutine):
        return asyncio.run(asyncio.wait_for(coroutine, 120))

    async def inside(self, lock, body=lambda lease: lease):
        async with lock as lease:
            return await call(body, lease)

    async def decorated(self, lock, body):
        return await lock(functools.partial(call, body))(None)

    async def elsewhere(self, function, *arguments):
        return await asyncio.create_task(call(function, *arguments))

    async def until(self, condition):
        await asyncio.to_thread(until, condition, "the condition")


@pytest.fixture(params=[Blocking, Asyncio])
def api(request, node, client, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", client.namespace)
    monkeypatch.setattr(settings, "_configured", None)
    yield request.param(client)
    client_ref._pool.clear()


def scenario(test):
    @functools.wraps(test)
    def run(api, node, **arguments):
        async def main():
            api.client = api.module.connect(node.endpoints, api.observer.namespace)
            try:
                await test(api, **arguments)
            finally:
                await call(api.client.close)

        api.run(main())

    signature = inspect.signature(test)
    node = inspect.Parameter("node", inspect.Parameter.KEYWORD_ONLY)
    run.__signature__ = signature.replace(parameters=[*signature.parameters.values(), node])
    return run


LOCKS = {
    "lock": lambda api: api.client.lock("x"),
    "default lock": lambda api: api.module.lock("x"),
    "write_lock": lambda api: api.client.write_lock("x"),
    "lock_all": lambda api: api.client.lock_all(["x", "y"]),
    "lock_any": lambda api: api.client.lock_any(["x"]),
}
ACQUIRABLE = LOCKS | {
    "reentrant": lambda api: api.client.reentrant_lock("x"),
    "semaphore": lambda api: api.client.semaphore("x", 1),
    "default semaphore": lambda api: api.module.semaphore("x", 1),
}
KINDS = ACQUIRABLE | {"cached": lambda api: api.client.cached_lock("x", idle=0, tenure=0)}
ONE_OF_EACH = ("lock", "reentrant", "semaphore")


def each(kinds):
    return pytest.mark.parametrize("kind", list(kinds))


def list_forever_waits(api):
    """Return every way for a lock object to wait for "x" without a timeout, each through a new one."""
    ways = {}
    for kind, make in KINDS.items():
        ways[f"with {kind}"] = lambda make=make: api.inside(make(api))
        ways[f"@{kind}"] = lambda make=make: api.decorated(make(api), lambda _: True)
        ways[f"{kind}.__enter__"] = lambda make=make: getattr(make(api), api.enter)()
        if kind in ACQUIRABLE:
            ways[f"{kind}.acquire"] = lambda make=make: make(api).acquire()
    return ways


# --- the rules that all classes share ---------------------------------------------------------------------------------


@each(mostly_slow(KINDS))
@scenario
async def test_a_block_holds_the_name_until_it_ends_or_fails(api, kind):
    def fail(_):
        assert api.is_taken()
        raise KeyError

    lock = KINDS[kind](api)
    for run in (api.inside, api.decorated):
        assert await run(lock, lambda _: api.is_taken())
        await api.until(lambda: not api.is_taken())
        with pytest.raises(KeyError):
            await run(lock, fail)
        await api.until(lambda: not api.is_taken())


@pytest.mark.slow
@each(mostly_slow([*KINDS, "try_lock"]))
@scenario
async def test_a_block_reports_that_its_lease_was_lost(api, kind):
    async def lose(lease):
        api.break_lease(lease)
        await api.until(lambda: not lease.held)

    with pytest.raises(LeaseLost):
        await api.inside(api.module.try_lock("x") if kind == "try_lock" else KINDS[kind](api), lose)


@each(mostly_slow(ACQUIRABLE))
@scenario
async def test_a_release_that_reveals_a_loss_reports_it_like_a_known_one(api, kind, monkeypatch):
    miss_notices(monkeypatch)
    lock, states = ACQUIRABLE[kind](api), []
    acquired = await call(lock.acquire)
    lease = lock.lease if kind in LOCKS else acquired
    lease.on_change(lambda _, state: states.append(state))
    lost = lease.lost
    api.break_lease(lease)
    assert await outcome(lock.release) is (LeaseLost if kind in LOCKS else False)
    assert (lease.state, lease.loss, lost.is_set()) == (LeaseState.LOST, lessor.Loss.ENDED, True)
    notifier = lease._record.on_change
    await api.until(lambda: states and not notifier._dispatching)
    assert states == [LeaseState.RELEASED]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["cached", "wait_for_release"])
@scenario
async def test_a_block_that_does_not_wait_for_its_release_only_logs_such_a_loss(api, kind, monkeypatch, caplog):
    miss_notices(monkeypatch)
    lock = KINDS[kind](api) if kind in KINDS else api.client.lock("x", wait_for_release=False)
    lease = await api.inside(lock, lambda lease: api.break_lease(lease) or lease)
    await api.until(lease.lost.is_set)
    await api.until(lambda: f"(token {lease.token}) was lost" in caplog.text)


@each(mostly_slow([*KINDS, "try_lock"]))
@scenario
async def test_every_wait_for_an_enclosing_block_raises(api, kind):
    async def body(lease):
        for name, wait in list_forever_waits(api).items():
            assert await outcome(wait) is LockMisused, name
        assert lease.held

    await api.inside(api.module.try_lock("x") if kind == "try_lock" else KINDS[kind](api), body)


@pytest.mark.slow
@each(mostly_slow([*KINDS, "try_lock"]))
@scenario
async def test_every_blocking_wait_for_a_task_of_the_same_loop_raises(api, kind):
    waiter = Blocking(api.observer)
    waiter.client = api.client if api.name == "blocking" else lessor.default_client()

    async def wait_in_every_way():
        for name, wait in list_forever_waits(waiter).items():
            with pytest.raises(LockMisused, match=r"lessor\.aio\.lock"):
                print(name, await call(wait))
        assert not lessor.lock("x").acquire(blocking=False)

    async def hold():
        lock = api.module.try_lock("x") if kind == "try_lock" else KINDS[kind](api)
        if api.name == "asyncio":
            return await api.inside(lock, lambda _: asyncio.create_task(wait_in_every_way()))
        with lock:
            return await asyncio.create_task(wait_in_every_way())

    await (hold() if api.name == "asyncio" else call(asyncio.run, hold()))


@pytest.mark.slow
@pytest.mark.parametrize("holder", ["direct entry", "generator", "max_hold", "another loop"])
def test_a_blocking_wait_in_a_task_goes_on_if_the_lease_can_end_without_the_loop(client, holder):
    lock = client.lock("x", max_hold=600 if holder == "max_hold" else None)

    def generate():
        with lock:
            yield

    def release_once_awaited():
        until(lambda: len(client.describe("x")) == 2, "it waits")
        client.release(client.describe("x")[0].token)

    async def wait():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(release_once_awaited)
            with client.lock("x"):
                return True

    async def hold():
        with suppress(LeaseLost), lock:
            await asyncio.sleep(0)

    async def main():
        if holder == "direct entry":
            lock.__enter__()
        else:
            suspended.send(None)
        return await asyncio.create_task(wait())

    async def enter():
        suspended.send(None)

    suspended = generate() if holder == "generator" else hold()
    with suppress(LeaseLost), closing(suspended), closing(asyncio.new_event_loop()) as other:
        if holder == "another loop":
            other.run_until_complete(enter())
        assert asyncio.run(wait() if holder == "another loop" else main())


@pytest.mark.slow
def test_a_blocking_read_in_a_task_waits_behind_a_writer_that_may_give_up(node, client, monkeypatch):
    def dismiss_the_writer():
        until(lambda: checked.called or done.is_set(), "the reader has checked its queue")
        writer.close()

    async def read():
        with client.lock(lessor.read("x")):
            return "granted"

    async def main():
        with client.lock(lessor.read("x")):
            pool.submit(writer.acquire, "x", timeout=600)
            until(lambda: len(client.describe("x")) == 2, "the writer waits")
            pool.submit(dismiss_the_writer)
            try:
                return await asyncio.create_task(read())
            finally:
                done.set()

    done, checked, find_deadlock = threading.Event(), Mock(), EnclosingLeases.find_deadlock
    monkeypatch.setattr(EnclosingLeases, "find_deadlock", lambda *arguments: (find_deadlock(*arguments), checked())[0])
    with ThreadPoolExecutor(2) as pool, lessor.connect(node.endpoints, client.namespace) as writer:
        assert asyncio.run(main()) == "granted"


@each(mostly_slow(ACQUIRABLE))
@scenario
async def test_an_attempt_that_does_not_block_accepts_a_timeout_of_none(api, kind):
    lock = ACQUIRABLE[kind](api)
    assert await call(lock.acquire, False, None)
    assert await call(ACQUIRABLE[kind](api).acquire, blocking=False, timeout=None) is False
    await call(lock.release)


@pytest.mark.slow
@each(mostly_slow(KINDS))
@scenario
async def test_every_attempt_that_does_not_wait_fails_inside_a_block(api, kind):
    async def body(_):
        for make in ACQUIRABLE.values():
            assert await call(make(api).acquire, False) is False
        assert await call(api.client.semaphore("x", 1).try_acquire) is None
        assert await call(api.client.semaphore("x", 1).try_acquire_free) is None
        assert await call(api.client.try_acquire, "x") is None
        assert await api.inside(api.module.try_lock("x")) is None

    await api.inside(KINDS[kind](api), body)


@each(mostly_slow(KINDS))
@scenario
async def test_a_stray_exit_releases_nothing(api, kind):
    lock = KINDS[kind](api)

    def stray_exit():
        return outcome(getattr(lock, api.exit), None, None, None)

    async def body(lease):
        assert await api.elsewhere(stray_exit) is LockMisused
        assert await stray_exit() is LockMisused
        assert (lease.held, api.is_taken()) == (True, True)

    assert await stray_exit() is LockMisused
    await api.inside(lock, body)
    if kind in ACQUIRABLE:
        acquired = await call(lock.acquire)
        await body(lock.lease if kind in LOCKS else acquired)


@pytest.mark.slow
@each(mostly_slow(KINDS))
@scenario
async def test_a_direct_entry_can_be_exited_elsewhere_once(api, kind):
    lock = KINDS[kind](api)
    for _ in range(2):
        await call(getattr(lock, api.enter))
        assert api.is_taken()
        await api.elsewhere(getattr(lock, api.exit), None, None, None)
        await api.until(lambda: not api.is_taken())
        assert await outcome(getattr(lock, api.exit), None, None, None) is LockMisused


@scenario
async def test_nested_direct_entries_of_a_reentrant_lock_can_be_exited_elsewhere(api):
    lock = api.client.reentrant_lock("x")
    for _ in range(2):
        lease = await call(getattr(lock, api.enter))
    for held in (True, False):
        await api.elsewhere(getattr(lock, api.exit), None, None, None)
        assert lease.held is held


@pytest.mark.slow
@scenario
async def test_a_reentrant_acquire_outlives_the_block_around_it(api):
    lock = api.client.reentrant_lock("x")
    lease = await api.inside(lock, lambda _: lock.acquire())
    await api.inside(lock)
    gc.collect()
    await call(api.client.ping)  # any release has been sent by now
    assert (lease.held, api.is_taken()) == (True, True)
    assert await call(lock.release)


@pytest.mark.slow
@each(mostly_slow(ONE_OF_EACH))
@scenario
async def test_ended_acquisitions_are_forgotten(api, kind):
    lock = KINDS[kind](api)
    for _ in range(5):
        acquired = await call(lock.acquire)
        await call((lock.lease if kind in LOCKS else acquired).release)
        await api.inside(lock)
    assert len(lock._holds._holds) <= 2
    assert await outcome(lock.release) is LockMisused


@pytest.mark.slow
@each(mostly_slow(["lock", "reentrant", "cached", "default semaphore"]))
@scenario
async def test_a_copy_holds_nothing(api, kind):
    lock = KINDS[kind](api)
    lease = await call(getattr(lock, api.enter))
    copy = pickle.loads(pickle.dumps(lock))
    assert await outcome(getattr(copy, api.exit), None, None, None) is LockMisused
    assert lease.held
    await call(getattr(lock, api.exit), None, None, None)


# --- idioms from other libraries --------------------------------------------------------------------------------------

IDIOMS = {
    "threading": [((False,), {}), ((), {"blocking": False}), ((True, 0), {}), ((False, -1), {}), ((), {"timeout": 0})],
    "kazoo": [((), {"blocking": False, "timeout": None}), ((), {"timeout": 0, "ephemeral": True})],
    "redis-py": [((), {"blocking_timeout": 0}), ((), {"blocking": False, "token": "t"}), ((None, False), {})],
    "fasteners": [((), {"blocking": False, "delay": 0.01}), ((True, 0.01, 0.1, 0), {})],
    "filelock": [((0,), {}), ((0.5,), {}), ((), {"timeout": 0, "poll_interval": 0.05})],
}
"""The arguments with which each library's `acquire` gives up on a lock that is taken."""


@pytest.mark.slow
@each(mostly_slow(ACQUIRABLE))
@scenario
async def test_foreign_arguments_acquire_only_a_free_lock_or_raise(api, kind):
    lock = KINDS[kind](api)
    for library, calls in IDIOMS.items():
        for arguments, options in calls:
            with api.observer.lock("x"):
                taken = await outcome(lock.acquire, *arguments, **options)
            free = await outcome(lock.acquire, *arguments, **options)
            refused = library != "threading" and taken is free and free in (TypeError, BadRequest)
            assert refused or (free is True and taken in (False, AcquireTimeout)), (library, arguments, options)
            assert api.is_taken() is not refused
            if not refused:
                await call(lock.release)


@each(KINDS)
@scenario
async def test_foreign_members_are_missing_instead_of_different(api, kind):
    members = {
        "redis-py": ["extend", "reacquire"],
        "kazoo": ["is_acquired", "contenders"],
        "fasteners": ["acquired", "exists", "read_lock", "write_lock"],
        "filelock": ["is_locked", "lock_counter"],
    }
    lock = KINDS[kind](api)
    assert [name for names in members.values() for name in names if hasattr(lock, name)] == []
    assert [hasattr(lock, name) for name in ("owned", "locked", "cancel")] == [kind in LOCKS] * 3


async def release_if_owned(lock):
    if lock.owned():
        await call(lock.release)


@pytest.mark.slow
@pytest.mark.parametrize("attempt", mostly_slow(["failed", "invalid", "released"]))
@pytest.mark.parametrize("holder", mostly_slow(["acquire", "with"]))
@scenario
async def test_redis_release_if_owned_leaves_another_callers_lease_alone(api, attempt, holder):
    """The lease may also be granted between the attempt and the `finally`."""
    lock = api.module.lock("x")
    if attempt == "released":
        await api.inside(lock)
    else:
        with api.observer.lock("x"), suppress(BadRequest):
            assert not await call(lock.acquire, False, 5 if attempt == "invalid" else -1)
    await api.elsewhere(lock.acquire if holder == "acquire" else getattr(lock, api.enter))
    await release_if_owned(lock)
    assert api.is_taken()
    await call(lock.lease.release)


@pytest.mark.slow
@each(mostly_slow(LOCKS))
@scenario
async def test_redis_release_if_owned_releases_only_in_the_caller_that_acquired(api, kind, caplog):
    async def job(work):
        try:
            if await call(lock.acquire, blocking=False):
                await work()
        finally:
            await release_if_owned(lock)

    async def work():
        await api.elsewhere(job, pytest.fail)
        assert api.is_taken()

    lock = KINDS[kind](api)
    await job(work)
    assert not api.is_taken()
    assert "owned()" not in caplog.text


# --- released differences ---------------------------------------------------------------------------------------------


async def expire_a_timeout(api, lock):
    with api.observer.lock("x"):
        return await outcome(lock.acquire, timeout=0)


async def release_a_lost_lease(api, lock):
    acquired = await call(lock.acquire)
    lease = lock.lease if acquired is True else acquired
    api.break_lease(lease)
    await api.until(lambda: not lease.held)
    return await outcome(lock.release)


async def release_elsewhere(api, lock):
    await call(lock.acquire)
    return await api.elsewhere(outcome, lock.release), api.is_taken()


async def release_after_a_failed_attempt(api, lock):
    """As in `threading`. In filelock and kazoo, the release would do nothing."""
    await api.elsewhere(lock.acquire)
    assert not await call(lock.acquire, False)
    return await outcome(lock.release), api.is_taken()


async def release_inside_a_block(api, lock):
    return await api.inside(lock, lambda _: outcome(lock.release))


async def acquire_inside_its_own_block(api, lock):
    return await api.inside(lock, lambda _: outcome(lock.acquire))


async def enter_the_result_of_acquire(api, lock):
    """This is filelock's `with lock.acquire():`."""
    return await outcome(api.inside, await call(lock.acquire), lambda _: None) is None, api.is_taken()


async def pickle_with_an_explicit_client(_api, lock):
    return await outcome(pickle.dumps, lock)


DIFFERENCES = {  # Lock, ReentrantLock, Semaphore
    expire_a_timeout: (False, AcquireTimeout, AcquireTimeout),
    release_a_lost_lease: (LeaseLost, False, False),
    release_elsewhere: ((None, False), (LockMisused, True), (True, False)),
    release_after_a_failed_attempt: ((None, False), (LockMisused, True), (True, False)),
    release_inside_a_block: (None, LockMisused, LockMisused),
    acquire_inside_its_own_block: (LockMisused, True, LockMisused),
    enter_the_result_of_acquire: ((False, True), (True, False), (True, False)),
    pickle_with_an_explicit_client: (True, True, TypeError),
}


@pytest.mark.slow
@each(ONE_OF_EACH)
@pytest.mark.parametrize("situation", mostly_deep(DIFFERENCES, keep=3))
@scenario
async def test_released_differences(api, kind, situation):
    assert await situation(api, KINDS[kind](api)) == DIFFERENCES[situation][ONE_OF_EACH.index(kind)]


@pytest.mark.slow
@scenario
async def test_released_owned_describes_the_object_to_a_caller_that_never_tried_to_acquire(api, caplog):
    """Monitors and handovers rely on this. It could also be redis-py's idiom, so a release that follows it warns."""
    lock = api.client.lock("x")
    await call(lock.acquire)
    await api.elsewhere(lock.release)
    assert "owned()" not in caplog.text
    await call(lock.acquire)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lock.owned).result(60)
    await api.elsewhere(release_if_owned, lock)
    assert not api.is_taken()
    assert "owned()" in caplog.text


@scenario
async def test_released_a_block_on_a_reentrant_locks_lease_ends_every_level(api):
    """In filelock, a nested `with lock.acquire():` ends only its own level."""
    lock = api.client.reentrant_lock("x")
    outer = await call(lock.acquire)
    await api.inside(await call(lock.acquire))
    assert not outer.held


def test_released_a_client_may_wait_for_the_lease_of_its_own_block(lessor_node):
    async def main():
        async with lessor.aio.connect(lessor_node.endpoints) as client, client.lock("x"):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await client.acquire("x")

    asyncio.run(main())


@scenario
async def test_released_a_cached_lock_refuses_nesting_even_with_a_timeout(api):
    for make, error in ((api.client.lock, AcquireTimeout), (api.client.cached_lock, LockMisused)):
        lock = make("x", timeout=0)
        assert await api.inside(lock, lambda _, lock=lock: outcome(api.inside, lock)) is error
