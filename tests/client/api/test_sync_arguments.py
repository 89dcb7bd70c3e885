"""The blocking client rejects invalid arguments before sending anything; the docstring examples run."""

import asyncio
import datetime as dt
import doctest
import importlib
import inspect
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor import BadRequest, Client, Lease
from lessor.client.durations import to_milliseconds
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import LeaseRecord
from lessor.client.sync.connection import BlockingConnection
from lessor.core import limits
from lessor.core.wire.commands import Transact

from ...support.nodes import running_node
from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until

ENDPOINT = "tcp://127.0.0.1:7411"
LONG = "x" * 2_000


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client that fails the test if it sends anything."""

    def refuse(*_: object, **__: object) -> Any:
        raise AssertionError("this is sent")

    for method in ("request", "request_leases", "acquire"):
        monkeypatch.setattr(BlockingConnection, method, refuse)
    before = set(threading.enumerate())
    with lessor.connect(ENDPOINT) as client:
        yield client
        started = {thread.name for thread in set(threading.enumerate()) - before}  # an earlier test may still clear up
        assert "lessor-client" not in started, "it has started no thread"


INVALID_ACQUIRES = [
    pytest.param({"name": ""}, "must not be empty", id="no name"),
    pytest.param({"name": LONG}, "1024 bytes", id="long name"),
    pytest.param({"name": "é" * 513}, "1024 bytes in UTF-8, got 1026", id="long name in UTF-8"),
    pytest.param({"name": "a\nb"}, "control characters", id="name with a control character"),
    pytest.param({"name": "\ud800"}, "valid Unicode", id="name that is no text"),
    pytest.param({"name": 5}, "a string, got int", id="name that is a number"),
    pytest.param({"name": None}, "a string, got NoneType", id="name that is None"),
    pytest.param({"name": b"x"}, "a string, got bytes", id="name that is bytes"),
    pytest.param({"holder": ""}, "must not be empty", id="no holder"),
    pytest.param({"holder": "x" * 256}, "255 bytes", id="long holder"),
    pytest.param({"holder": 5}, "text, got int", id="holder that is a number"),
    pytest.param({"data": bytes(limits.DATA_BYTES_MAX + 1)}, "65536", id="much data"),
    pytest.param({"data": "text"}, "bytes, got str", id="data that is text"),
    pytest.param({"data": bytearray(b"x")}, "bytes, got bytearray", id="data that may change"),
    pytest.param({"ttl": 0}, "ttl must be between 0.1 s and 604800 s, got 0", id="no ttl at all"),
    pytest.param({"ttl": 0.0999}, "ttl must be between 0.1 s and 604800 s, got 0.0999", id="short ttl"),
    pytest.param({"ttl": 604_801}, "between 0.1 s and 604800 s, got 604801", id="long ttl"),
    pytest.param({"ttl": dt.timedelta(days=8)}, "604800 s", id="long timedelta"),
    pytest.param({"ttl": -1}, "between 0.1 s and 604800 s, got -1", id="negative ttl"),
    pytest.param({"ttl": float("nan")}, "got nan", id="ttl that is no number"),
    pytest.param({"ttl": float("inf")}, "got inf", id="ttl without end"),
    pytest.param({"ttl": 10**400}, "604800 s", id="huge ttl"),
    pytest.param({"ttl": "30"}, "like '1m30s' or a timedelta, got str '30'", id="ttl without a unit"),
    pytest.param({"ttl": True}, "or a timedelta, got bool", id="ttl that is a truth value"),
    pytest.param({"ttl": None, "detached": True}, "needs a TTL", id="detached without ttl"),
]


@pytest.mark.parametrize(("arguments", "text"), mostly_slow(INVALID_ACQUIRES))
def test_every_way_to_acquire_refuses_invalid_arguments(client: Client, arguments: dict[str, Any], text: str) -> None:
    arguments = {"name": "x", **arguments}

    def enter(**rest: Any) -> Lease:
        return client.lock(**rest).__enter__()

    methods: list[Callable[..., Any]] = [client.acquire, client.try_acquire]
    if "detached" not in arguments:
        methods.append(enter)
    for method in methods:
        with pytest.raises(BadRequest) as caught:
            method(**arguments)
        assert text in str(caught.value)


@pytest.mark.parametrize(
    ("timeout", "text"),
    [
        (86_401, "timeout must be between 0 s and 86400 s, got 86401"),
        (604_801, "86400 s, got 604801"),
        (-0.001, "got -0.001"),
        (float("nan"), "got nan"),
        ("5", "or a timedelta, got str"),
        (dt.timedelta(seconds=-1), "between 0 s and"),
    ],
)
def test_an_invalid_timeout_is_refused(client: Client, timeout: Any, text: str) -> None:
    with pytest.raises(BadRequest) as caught:
        client.acquire("x", timeout=timeout)
    assert text in str(caught.value)
    with pytest.raises(BadRequest), client.lock("x", timeout=timeout):
        pass


@pytest.mark.parametrize(
    ("name", "text"), [("", "empty"), (LONG, "1024"), ("\0", "control characters"), (5, "string, got int")]
)
def test_describe_refuses_an_invalid_name(client: Client, name: Any, text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        client.describe(name)


@pytest.mark.parametrize(
    ("ttl", "text"),
    [(0, "between 0.1 s"), (0.05, "got 0.05"), (604_801, "604800"), (-1, "-1"), ("1", "or a timedelta, got str")],
)
def test_renew_refuses_an_invalid_ttl(client: Client, ttl: Any, text: str) -> None:
    record = LeaseRecord("default", ("x",), "me", b"", 1, 1, 30_000, 30_000, auto_renew=True, detached=False, session=1)
    connection = BlockingConnection(
        make_protocol=lambda: Protocol(
            [ENDPOINT], generate_key=lambda: bytes(16), session_timeout_ms=10_000, description="", random=lambda: 0.5
        ),
        request_timeout_ms=1_000,
    )
    lease = Lease(connection, record)
    with pytest.raises(BadRequest, match=text):
        lease.renew(ttl)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"endpoints": ""}, "at least one endpoint"),
        ({"endpoints": []}, "at least one endpoint"),
        ({"endpoints": 7}, "or a list of strings such as 'tcp://127.0.0.1:7411', got 7"),
        ({"endpoints": 7411}, "got 7411"),
        ({"endpoints": b"tcp://127.0.0.1:7411"}, "got b'tcp"),
        ({"endpoints": [ENDPOINT, 7411]}, "a list of strings"),
        ({"endpoints": "7411"}, "tcp://HOST:PORT"),
        ({"endpoints": "http://127.0.0.1:7411"}, "tcp://HOST:PORT"),
        ({"endpoints": f"{ENDPOINT},tcp://127.0.0.1:99999"}, "65531"),
        ({"endpoints": [ENDPOINT, "7421"]}, "tcp://HOST:PORT"),
        ({"namespace": ""}, "must not be empty"),
        ({"namespace": "x" * 256}, "255 bytes"),
        ({"namespace": 5}, "text, got int"),
        ({"holder": ""}, "must not be empty"),
        ({"holder": "x" * 256}, "255 bytes"),
        ({"session_timeout": 0.4}, "session timeout must be between 0.5 s and 1800 s, got 0.4"),
        ({"session_timeout": 1_801}, "between 0.5 s and 1800 s"),
        ({"session_timeout": "10"}, "or a timedelta, got str"),
        ({"request_timeout": -1}, "got -1"),
        ({"request_timeout": None}, "or a timedelta, got NoneType"),
        ({"request_timeout": 0}, "request timeout must be between 0.001 s and 604800 s, got 0"),
        ({"request_timeout": 0.0001}, "between 0.001 s"),
        ({"description": LONG}, "1024"),
        ({"description": 5}, "text, got int"),
    ],
)
def test_connect_refuses_invalid_options(options: dict[str, Any], text: str) -> None:
    with pytest.raises(BadRequest) as caught:
        lessor.connect(**{"endpoints": ENDPOINT, **options})
    assert text in str(caught.value)


def test_bad_request_is_a_value_error_and_a_lessor_error() -> None:
    assert issubclass(BadRequest, lessor.LessorError)
    assert issubclass(BadRequest, ValueError)


def test_endpoints_can_be_text_or_a_list() -> None:
    for endpoints in (f"{ENDPOINT}, tcp://h2:7421,", [ENDPOINT, "tcp://h2:7421"], (ENDPOINT, "tcp://h2:7421")):
        client = lessor.connect(endpoints)
        assert client._connection.protocol.endpoints == [ENDPOINT, "tcp://h2:7421"]
        client.close()


WITHOUT_EXAMPLE = {"expire_time_unsafe"}
"""Its use is discouraged."""

RECIPES = {"reentrant_lock", *(name for name in vars(Client) if not name.startswith("_"))}
"""Their examples are in lessor.recipes and have their own test."""

MODULES = [
    "sync.client",
    "sync.locks",
    "sync.lease_client",
    "sync.lease",
    "sync.admin",
    "shared.lease",
    "resources",
    "aio.client",
    "aio.lease_client",
    "aio.lease",
    "aio.admin",
]
EXAMPLES = ["lessor", "lessor.testing", *(f"lessor.client.{name}" for name in MODULES)]


async def scenario(endpoints: str, example: Callable[[Any], Any]) -> None:
    async with lessor.aio.connect(endpoints) as client:
        await example(client)


@pytest.mark.slow
@pytest.mark.parametrize("module", mostly_deep(mostly_slow(EXAMPLES), keep=2))
def test_the_docstring_examples_run(module: str) -> None:
    with running_node() as node, lessor.connect(node.endpoints) as client:

        def run(example: Callable[[Any], Any]) -> None:
            asyncio.run(scenario(node.endpoints, example))

        found = {
            "node": node,
            "client": client,
            "run": run,
            "lessor": lessor,
            "asyncio": asyncio,
            "threading": threading,
        }
        result = doctest.testmod(importlib.import_module(module), extraglobs=found)
    assert result.attempted
    assert not result.failed


@pytest.mark.parametrize("module", EXAMPLES)
def test_no_example_uses_a_timeout_too_short_for_a_slow_machine(module: str) -> None:
    """A timeout also bounds the wait for the service: with 0.05 s, examples raised Unavailable on slow machines."""
    text = Path(importlib.import_module(module).__file__ or "").read_text()
    examples = [line for line in text.splitlines() if line.lstrip().startswith((">>>", "..."))]
    assert examples
    assert [line for line in examples if re.search(r"timeout=(0\.\d|[1-4]\b)", line)] == []


@pytest.mark.parametrize("cls", [Client, Lease])
def test_every_public_method_has_an_example(cls: type) -> None:
    documented = [found for module in EXAMPLES for found in members(importlib.import_module(module))]
    lines = [line for found in documented for line in (inspect.getdoc(found) or "").splitlines()]
    examples = "\n".join(line for line in lines if line.startswith((">>>", "...")))
    calls = [name for name, found in inspect.getmembers(cls, inspect.isfunction) if not name.startswith("_")]
    assert len(calls) > 10
    assert [name for name in calls if f".{name}(" not in examples and name not in WITHOUT_EXAMPLE | RECIPES] == []


def members(module: Any) -> Iterator[Any]:
    yield module
    for found in vars(module).values():
        if getattr(found, "__module__", "") == module.__name__:
            yield found
            if inspect.isclass(found):
                yield from vars(found).values()


@pytest.mark.slow
def test_acquire_with_timeout_zero_raises_acquire_timeout(namespace_url: str) -> None:
    """P9: like `--timeout 0` of the command."""
    with lessor.connect(namespace_url) as client:
        held = client.acquire("x", timeout=0)
        with pytest.raises(lessor.AcquireTimeout) as refused:
            client.acquire("x", timeout=0)
        assert not refused.value.indefinite
        assert held.held


def test_another_client_can_release_by_token(namespace_url: str) -> None:
    with lessor.connect(namespace_url) as one, lessor.connect(namespace_url) as other:
        lease = one.acquire("x", detached=True)
        assert other.release(lease.token)
        assert not other.release(lease.token)
        assert other.try_acquire("x") is not None


def work_until_lost(lease: Lease, error: type[Exception] | None) -> None:
    """Wait until the lease is lost, then raise the error if one is given."""
    until(lambda: not lease.held, "the lease is lost")
    if error is not None:
        raise error


@pytest.mark.slow
@pytest.mark.parametrize(("error", "expected"), [(None, lessor.LeaseLost), (ZeroDivisionError, ZeroDivisionError)])
def test_a_lock_lost_during_its_block_raises_lease_lost(
    namespace_url: str, error: type[Exception] | None, expected: type[Exception]
) -> None:
    """P8: `with` raises LeaseLost when the lease was lost meanwhile, but keeps an error of the body."""
    with lessor.connect(namespace_url) as client, pytest.raises(expected):  # noqa: SIM117
        with client.lock("x", ttl=0.2, auto_renew=False) as lease:
            work_until_lost(lease, error)


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
@pytest.mark.parametrize(
    ("limit", "text"),
    [(0, "at least 1, got 0; use None for"), (-1, "got -1"), ("3", "whole number, got str"), (True, "whole number")],
)
def test_a_semaphore_refuses_an_invalid_limit(api: str, limit: Any, text: str) -> None:
    client: Any = lessor.connect(ENDPOINT) if api == "blocking" else lessor.aio.connect(ENDPOINT)
    for make in (lambda: client.semaphore("s", limit), lambda: lessor.units("s", 1, limit)):
        with pytest.raises(BadRequest) as caught:
            make()
        assert text in str(caught.value)
    assert client.semaphore("s") is not None, "one that was created, with the limit that it has"


@pytest.mark.parametrize(
    ("part", "text"),
    [
        (lambda parts: parts.write("", b"", 1), "a name must not be empty"),
        (lambda parts: parts.write("x", "", 1), "data must be bytes, got str"),
        (lambda parts: parts.write("x", b"", "1"), "whole number, got str"),
        (lambda parts: parts.erase("x", 1, version=-1), "got -1"),
        (lambda parts: parts.if_held(None), "whole number, got NoneType"),
        (lambda parts: parts.if_version("x", "1"), "whole number, got str"),
        (lambda parts: parts.if_holder("x", ""), "must not be empty"),
        (lambda parts: parts.renew(1, 0.05), "ttl must be between 0.1 s and 604800 s, got 0.05"),
        (lambda parts: parts.renew(1, 0), "got 0"),
        (lambda parts: parts.pin("x", 7), "text, got int"),
    ],
)
def test_a_transaction_refuses_an_invalid_part_when_it_is_added(
    client: Client, part: Callable[[Any], Any], text: str
) -> None:
    parts = client.transaction()
    with pytest.raises(BadRequest) as caught:
        part(parts)
    assert text in str(caught.value)
    assert parts.ask().operation == Transact((), ()), "and nothing was added"


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda client: client.write_register("x", "", 1), "data must be bytes, got str"),
        (lambda client: client.write_register("", b"", 1), "must not be empty"),
        (lambda client: client.acquire("x", detached="yes"), "True or False, got 'yes'"),
        (lambda client: client.create_namespace("n", ttl_max="1"), "ttl_max must be a number of seconds"),
        (lambda client: client.create_namespace("n", default_ttl=0.05), "between 0.1 s and 604800 s, got 0.05 s"),
        (lambda client: client.create_namespace("n", claims_max=True), "whole number, got bool"),
        (lambda client: client.events("x", since="1"), "whole number, got str"),
        (lambda client: client.watch("", since=0), "must not be empty"),
        (lambda client: client.release("7"), "whole number, got str"),
        (lambda client: client.break_lease(7, None), "a reason must be text, got NoneType"),
        (lambda client: client.acquire("x", max_hold=0.05), "max_hold must be between 0.1 s and 31622400 s, got 0.05"),
    ],
)
def test_other_calls_refuse_invalid_arguments_before_sending(
    client: Client, call: Callable[[Client], Any], text: str
) -> None:
    with pytest.raises(BadRequest) as caught:
        call(client)
    assert text in str(caught.value)


def test_an_unknown_option_is_named() -> None:
    for connect in (lessor.connect, lessor.aio.connect):
        with pytest.raises(TypeError, match="holdr"):
            connect(ENDPOINT, holdr="me")  # type: ignore[call-arg] # a type checker finds it, too


def test_seconds_are_converted_to_exact_milliseconds() -> None:
    """P4: 2.3 * 1000 is a little less than 2300."""
    assert [to_milliseconds(seconds) for seconds in (2.3, 1.001, 0.57, 8.2)] == [2300, 1001, 570, 8200]


def test_a_lock_of_names_from_an_iterator_can_be_entered_twice(namespace_url: str) -> None:
    with lessor.connect(namespace_url) as client:
        lock = client.lock(lessor.write(name) for name in ("a", "b"))
        for _ in range(2):
            with lock as lease:
                assert [one.path for one in lease.resources] == [("a",), ("b",)]
        with pytest.raises(BadRequest, match="no name given"):
            client.lock([])


def test_with_on_a_closed_client_fails_at_once() -> None:
    client = lessor.connect(ENDPOINT)
    lock = client.lock("x")
    client.close()
    for entered in (client, lock, client.semaphore("x"), client.reentrant_lock("x"), client.watch("x")):
        with pytest.raises(lessor.ClientClosed):
            entered.__enter__()

    async def scenario() -> None:
        awaited = lessor.aio.connect(ENDPOINT)
        lock = awaited.lock("x")
        await awaited.close()
        for entered in (awaited, lock, awaited.semaphore("x"), awaited.reentrant_lock("x"), awaited.watch("x")):
            with pytest.raises(lessor.ClientClosed):
                await entered.__aenter__()

    asyncio.run(scenario())


def test_with_on_an_ended_lease_raises_lease_lost(namespace_url: str) -> None:
    """P8: otherwise the body would run without the lease."""
    with lessor.connect(namespace_url) as client:
        released, broken = client.acquire("x"), client.acquire("y")
        released.release()
        client.break_lease(broken.token, "for a test")
        assert broken.lost.wait(60)
        for lease, why in ((released, "released"), (broken, "for a test")):
            with pytest.raises(lessor.LeaseLost, match=why), lease:
                raise AssertionError("this is entered")

        async def scenario() -> None:
            async with lessor.aio.connect(namespace_url) as awaited:
                lease = await awaited.acquire("z")
                await lease.release()
                with pytest.raises(lessor.LeaseLost, match="released"):
                    async with lease:
                        raise AssertionError("this is entered")

        asyncio.run(scenario())


@pytest.mark.slow
def test_client_release_accepts_a_lease_or_a_token(namespace_url: str) -> None:
    with lessor.connect(namespace_url) as client:
        lease = client.acquire("x")
        assert client.release(lease)
        assert (lease.state, client.describe("x")) == (lessor.LeaseState.RELEASED, [])
        assert not client.release(lease)
        taken = client.resume(client.acquire("y", detached=True).ticket())
        former = client.acquire("z", detached=True)
        with lessor.connect(namespace_url) as other:
            resumed = other.resume(former.ticket())
            until(lambda: not former.held, "the former owner is notified")
            assert not client.release(former), "it is the other's by now, under the same token"
            assert resumed.held
        assert taken.release()

        async def scenario() -> None:
            async with lessor.aio.connect(namespace_url) as awaited:
                lease = await awaited.acquire("x")
                assert await awaited.release(lease)
                assert not lease.held

        asyncio.run(scenario())
