"""A function decorated with `lock` or `singleton` runs while the lease is held, or is rejected (P3)."""

import asyncio
import contextlib
import functools
import inspect
import pickle
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.recipes import SKIPPED

from ...support.nodes import running_node
from ...support.tiers import mostly_slow
from ...support.waiting import until
from ..loops import Client, run_with_client


def wrapped(function: Callable[..., Any]) -> Callable[..., Any]:
    """Hide the kind of a function, as a decorator for logging does."""

    @functools.wraps(function)
    def wrapper() -> Any:
        return function()

    return wrapper


async def coroutine() -> None:
    pytest.fail("the body ran")


def generator() -> Iterator[None]:
    yield pytest.fail("the body ran")


async def async_generator() -> AsyncIterator[None]:
    yield pytest.fail("the body ran")


DEFERRING = [
    coroutine,
    generator,
    async_generator,
    contextlib.contextmanager(generator),
    contextlib.asynccontextmanager(async_generator),
]


@pytest.mark.slow
@pytest.mark.parametrize("decorator", mostly_slow(["lock", "singleton"]))
@pytest.mark.parametrize("function", mostly_slow(DEFERRING))
def test_a_result_that_would_run_after_the_release_is_refused(
    node: Embedded, client: lessor.Client, decorator: str, function: Callable[[], Any]
) -> None:
    with pytest.raises(lessor.BadRequest, match="would run after the lease is released"):
        getattr(client, decorator)("job")(wrapped(function))()
    assert client.leases() == []

    async def body(client: Client) -> None:
        @getattr(client, decorator)("job")
        async def job() -> Any:
            return function()

        with pytest.raises(lessor.BadRequest, match="would run after the lease is released"):
            await job()

    run_with_client(node, client.namespace, body)


def test_a_lock_decorates_a_plain_function(client: lessor.Client) -> None:
    @client.lock("x")
    def divide(number: int, *, by: int) -> tuple[float, int]:
        """Divide."""
        return number / by, sum(not view.waiting for view in client.describe("x"))

    assert (divide.__name__, divide.__doc__, client.describe("x")) == ("divide", "Divide.", [])
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(functools.partial(divide, by=2), range(8))) == [(n / 2, 1) for n in range(8)]
    with pytest.raises(ZeroDivisionError):
        divide(1, by=0)
    assert client.describe("x") == []


@pytest.mark.slow
def test_a_lock_decorates_a_coroutine_method(node: Embedded, client: lessor.Client) -> None:
    async def body(client: Client) -> None:
        class Counter:
            count = 0

            @client.lock("x")
            async def add(self, amount: int) -> None:
                before = self.count
                await client.ping()
                self.count = before + amount

        counter = Counter()
        assert inspect.iscoroutinefunction(counter.add)
        await asyncio.gather(*[counter.add(2) for _ in range(5)])
        assert counter.count == 10

    run_with_client(node, client.namespace, body)


def test_a_decorated_function_that_calls_itself_is_refused_instead_of_waiting_forever(client: lessor.Client) -> None:
    @client.lock("x")
    def recurse() -> None:
        recurse()

    with pytest.raises(lessor.LockMisused):
        recurse()


def test_a_lock_refuses_a_function_for_the_other_client(client: lessor.Client) -> None:
    with pytest.raises(lessor.BadRequest, match=r"coroutine is not a plain function; .*lessor\.aio"):
        client.lock("x")(coroutine)
    with pytest.raises(lessor.BadRequest, match="print is not a coroutine function"):
        lessor.aio.connect(client._config.endpoints).lock("x")(print)
    with pytest.raises(lessor.BadRequest, match="only a function can be decorated"):
        client.lock("x")(5)


def test_a_coroutine_wrapper_of_a_plain_function_is_accepted(node: Embedded, client: lessor.Client) -> None:
    @functools.wraps(abs)
    async def in_thread(number: int) -> int:
        return await asyncio.to_thread(abs, number)

    async def body(client: Client) -> None:
        assert await client.singleton("job")(in_thread)(-1) == await client.lock("x")(in_thread)(-1) == 1

    run_with_client(node, client.namespace, body)


@pytest.mark.slow
def test_a_job_that_loses_the_cluster_while_it_waits_fails_instead_of_being_skipped() -> None:  # P9
    with running_node() as node, lessor.connect(node.endpoints) as client, pytest.MonkeyPatch.context() as patched:
        patched.setattr("lessor.client.sync.connection.CLOSE_TIMEOUT_MS", 100)
        client.acquire("job", ttl=600)
        for timeout in (1, 10, 60):  # a stalled machine may time out before the job is seen in the queue
            with ThreadPoolExecutor(1) as pool:
                outcome = pool.submit(client.singleton("job", timeout=timeout)(print))
                if until(lambda done=outcome.done: client.waiting() or done(), "it waits") is not True:
                    node.stop()
                    break
        with pytest.raises((lessor.AcquireTimeout, lessor.Unavailable)):
            outcome.result()
        client.close()


def test_skipped_keeps_its_identity_in_another_process() -> None:
    assert pickle.loads(pickle.dumps(SKIPPED)) is SKIPPED
    assert (f"{SKIPPED}", repr(SKIPPED), bool(SKIPPED)) == ("SKIPPED", "SKIPPED", False)


def test_a_class_and_a_callback_without_a_parameter_are_refused() -> None:
    with lessor.connect("tcp://127.0.0.1:1") as client:
        with pytest.raises(lessor.BadRequest, match="only a function can be decorated"):
            client.lock("x")(dict)
        with pytest.raises(lessor.BadRequest, match="must take 1 argument"):
            client.acquire("x", on_lost=lambda: None)


DECORATORS = {
    "lock": lessor.lock,
    "once": functools.partial(lessor.once, keep=60),
    "rate_limit": functools.partial(lessor.rate_limit, limit=1, per=60),
    "singleton": functools.partial(lessor.recipes.singleton, every=60),
}


@pytest.mark.parametrize("kind", DECORATORS)
def test_warnings_point_at_the_line_that_decorates(kind: str) -> None:
    with pytest.warns(RuntimeWarning) as caught:
        DECORATORS[kind](lambda: "x")(staticmethod(lambda user: user))
    assert {warning.filename for warning in caught} == {__file__}


@pytest.mark.parametrize("kind", ["lock", "once", "singleton"])
def test_arguments_are_validated_before_the_name_is_known(kind: str) -> None:
    with pytest.raises(lessor.BadRequest, match="data"):
        DECORATORS[kind](lambda: "x", data="text")


@pytest.mark.parametrize("kind", DECORATORS)
def test_the_blocking_api_refuses_a_coroutine_marker_unless_it_was_copied(kind: str) -> None:
    marked = inspect.markcoroutinefunction(lambda: asyncio.ensure_future(asyncio.sleep(0)))
    with pytest.raises(lessor.BadRequest, match=r"use lessor\.aio"):
        DECORATORS[kind]("x")(marked)
    assert DECORATORS[kind]("x")(functools.wraps(marked)(lambda: None)).__wrapped__.__wrapped__ is marked
