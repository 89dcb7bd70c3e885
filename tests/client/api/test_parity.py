"""Both clients have the same members in the same order, with the same parameters and docstring summaries."""

import dataclasses
import inspect
import typing
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

import lessor
import lessor.client.aio.lease_client as awaited
import lessor.client.sync.lease_client as blocking
from lessor.client import operations
from lessor.client.aio import lease as aio_holding
from lessor.client.aio import lock as aio_locking
from lessor.client.aio import watch as aio_watching
from lessor.client.aio.admin import AdminClient as AsyncAdminClient
from lessor.client.durations import Duration
from lessor.client.shared.client import Options
from lessor.client.shared.recipes import Leader, Member
from lessor.client.sync import lease as holding
from lessor.client.sync import lock as locking
from lessor.client.sync import watch as watching
from lessor.client.sync.admin import AdminClient
from lessor.client.views import Description

ONLY_ASYNCIO = {
    ("Lock", "__init__"): {"cancel_on_loss"},
    **{("LeaseClient", name): {"cancel_on_loss"} for name in ("lock", "read_lock", "write_lock", "lock_all")},
}
"""A thread cannot be cancelled, so only the asyncio client has these."""

TRANSLATIONS = {
    "async with": "with",
    "tasks of an event loop": "threads of a process",
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
}
COROUTINES = {"acquire", "try_acquire", "resume", "release", "describe", "leases", "close", "renew"}
COROUTINES |= {
    "session_ticket",
    "recover",
    "about",
    "wait_free",
    "renew_all",
    "ping",
    "waiting",
    "validate",
    "shrink",
    "share",
    "update",
    "write",
    "erase",
    "locked",
}
SHAPE = ("Lease", "Lock", "LeaseClient")
FILES = [blocking, awaited]
APIS = [lessor, lessor.aio]


def as_blocking(text: str) -> str:
    """Translate asyncio terms into those of the blocking client."""
    for phrase, other in TRANSLATIONS.items():
        text = text.replace(phrase, other)
    return text


def members(api: Any, name: str) -> list[str]:
    return [as_blocking(member) for member in vars(getattr(api, name)) if callable_or_property(api, name, member)]


def callable_or_property(api: Any, name: str, member: str) -> bool:
    found = vars(getattr(api, name))[member]
    special = member.startswith("__") and member not in {"__init__", "__enter__", "__exit__", "__aenter__", "__aexit__"}
    private = member.startswith("_") and not member.startswith("__")
    return not special and not private and (inspect.isfunction(found) or isinstance(found, property))


def first_line(found: Any) -> str:
    return as_blocking((inspect.getdoc(found) or "").split("\n", maxsplit=1)[0])


def without_example(found: Any) -> str:
    return (inspect.getdoc(found) or "").partition(">>>")[0].strip()


def test_both_clients_have_the_same_classes_and_functions() -> None:
    def shape(api: Any, *others: Any) -> list[str]:
        ours = {each.__name__ for each in (api, *others)}
        return [name for name, found in vars(api).items() if getattr(found, "__module__", "") in ours]

    assert [*SHAPE] == shape(blocking, holding, locking) == shape(awaited, aio_holding, aio_locking)


def test_both_clients_offer_the_same_operations() -> None:
    ours, theirs = vars(AdminClient), vars(AsyncAdminClient)
    assert list(ours) == list(theirs)
    public = [name for name in ours if inspect.isfunction(ours[name]) and not name.startswith("_")]
    assert len(public) >= 5
    for name in public:
        one, two = ours[name], theirs[name]
        assert without_example(one) == without_example(two), name
        assert str(inspect.signature(one)) == str(inspect.signature(two)), name
        assert inspect.iscoroutinefunction(two) == (name != "transaction"), name


@pytest.mark.parametrize("name", SHAPE)
def test_both_clients_have_the_same_members_in_the_same_order(name: str) -> None:
    assert members(blocking, name) == members(awaited, name)
    assert len(members(blocking, name)) >= 3
    bases = getattr(blocking, name).__base__, getattr(awaited, name).__base__
    assert bases[0].__name__ == bases[1].__name__


LEASE_MEMBERS = """
    name path resources namespace token holder data held state lost_reason why_lost loss renewal_lateness remaining
    renewed_ago check contended on_contended progress ticket expire_time_unsafe expire_time_with_safety_gap
    lost ended on_change renew release shrink share update write erase
"""
WATCH_MEMBERS = "revision closed next close"


@pytest.mark.parametrize("api", [holding, aio_holding, watching, aio_watching])
def test_leases_and_watches_expose_only_their_documented_members(api: Any) -> None:
    """Internal methods with public names gave users confusing errors."""
    cls, names = (api.Lease, LEASE_MEMBERS) if hasattr(api, "Lease") else (api.Watch, WATCH_MEMBERS)
    assert {name for name in dir(cls) if not name.startswith("_")} == set(names.split())


@pytest.mark.parametrize("name", [*SHAPE, "connect"])
def test_both_clients_have_the_same_parameters_defaults_and_first_lines(name: str) -> None:
    one, two = [getattr(api, name, None) or getattr(public, name) for api, public in zip(FILES, APIS, strict=True)]
    pairs = [(name, one, two)]
    if inspect.isclass(one):
        ours = {as_blocking(member): found for member, found in vars(two).items()}
        pairs += [(member, vars(one)[member], ours[member]) for member in members(blocking, name)]
    for member, ours, theirs in pairs:
        assert as_blocking(first_line(theirs)) == first_line(ours), f"{name}.{member}"
        if inspect.isfunction(ours):
            extra = ONLY_ASYNCIO.get((name, member), set())
            assert parameters(ours) == [p for p in parameters(theirs) if p[0] not in extra], f"{name}.{member}"
            assert inspect.iscoroutinefunction(theirs) == (member in COROUTINES or member in {"__enter__", "__exit__"})


def parameters(function: Any) -> list[tuple[str, Any, Any]]:
    return [(p.name, p.kind, p.default) for p in inspect.signature(function).parameters.values()]


@pytest.mark.parametrize("api", APIS)
def test_connect_takes_the_same_options_as_client(api: Any) -> None:
    """The options are repeated in `Options` for type checkers."""
    given = inspect.signature(api.Client).parameters.values()
    assert Options.__annotations__ == {each.name: each.annotation for each in given if each.kind is each.KEYWORD_ONLY}


def test_every_type_that_a_public_call_returns_is_exported() -> None:
    """The types of properties and fields count, too."""
    modules = (lessor, lessor.aio, lessor.recipes, lessor.recipes.aio)
    exported = [getattr(module, name) for module in modules for name in module.__all__]
    lazily_imported = {"Any": Any, "Callable": Callable, "Embedded": lessor.Embedded, "Mapping": Mapping, "Path": Path}

    def returned_by(offered: Any) -> list[Any]:
        if inspect.isfunction(offered):
            return [typing.get_type_hints(offered, localns=lazily_imported).get("return")]
        if not inspect.isclass(offered):
            return []
        public = [member for name, member in inspect.getmembers(offered) if name[0] != "_" or "enter__" in name]
        functions = [member.fget if isinstance(member, property) else member for member in public]
        hints = [hint for each in functions if inspect.isfunction(each) for hint in returned_by(each)]
        return hints + (list(typing.get_type_hints(offered).values()) if dataclasses.is_dataclass(offered) else [])

    def classes_in(hint: Any) -> list[Any]:
        parts = hint if isinstance(hint, list) else typing.get_args(hint)
        return [typing.get_origin(hint) or hint, *[found for part in parts for found in classes_in(part)]]

    returned = [each for offered in exported for each in classes_in(returned_by(offered)) if inspect.isclass(each)]
    ours = {each for each in returned if each.__module__.startswith("lessor.")}
    assert {lessor.Skipped, lessor.Lapse, lessor.aio.Watch, lessor.Embedded} <= ours
    internal = {operations.PreparedRequest}  # `Transaction.ask` is for the client itself
    assert {each for each in ours if each not in exported} == {lessor.Embedded, *internal}, "it needs the server"


def test_types_that_users_annotate_are_exported() -> None:
    """These are the return values and arguments of client calls."""
    exported = {name for name in dir(lessor) if name in lessor.__all__}
    assert {type(lessor.read("x")).__name__, type(lessor.read("x").mode).__name__} <= exported
    classes = {
        operations.Events,
        operations.Namespace,
        operations.Register,
        operations.Session,
        operations.Transaction,
        Description,
        Leader,
        Member,
    }
    assert {getattr(lessor, each.__name__, None) for each in classes} == classes
    assert lessor.Duration == Duration


@pytest.mark.parametrize("api", APIS)
def test_every_kind_of_lock_takes_data_max_hold_and_on_lost(api: Any) -> None:
    client = api.connect("tcp://127.0.0.1:7411")
    how: dict[str, Any] = {"timeout": 5, "data": b"d", "max_hold": 60, "on_lost": "terminate"}
    also: dict[str, Any] = {"cancel_on_loss": True} if api is lessor.aio else {}
    for lock in (
        client.read_lock("x", ttl=7, **how, **also),
        client.write_lock("x", ttl=7, **how, **also),
        client.lock_all(["x"], 7, **how, **also),
    ):
        options = lock._options
        assert (options.ttl_ms, options.wait_ms, options.terms.max_hold_ms) == (7_000, 5_000, 60_000)
        assert (options.data, options.on_lost) == (b"d", "terminate")
        assert api is lessor or vars(lock)["_cancel_on_loss"]


@pytest.mark.parametrize("api", APIS)
def test_an_unknown_keyword_argument_is_reported_with_the_public_function(api: Any) -> None:
    client = api.connect("tcp://127.0.0.1:7411")
    for function in (api.connect, client.lock, client.read_lock, client.lock_all, client.acquire, client.try_acquire):
        with pytest.raises(TypeError, match=rf"\b{function.__name__}\(\) got an unexpected keyword argument 'wait'"):
            function("x", wait=False)


@pytest.mark.parametrize("api", APIS)
def test_reprs_are_readable(api: Any) -> None:
    client = api.connect("tcp://127.0.0.1:7411", "reports", holder="me")
    expected_reprs = {
        client: "<Client 'reports' holder='me' at tcp://127.0.0.1:7411>",
        client.lock(("users", "42")): "<Lock 'users/42'>",
        client.lock_all(["a", "b"]): "<Lock 'a', 'b'>",
        client.election("e"): "<Election 'e'>",
        client.semaphore("p", 2): "<Semaphore 'p' limit=2>",
        client.semaphore("p"): "<Semaphore 'p'>",
        client.watch("x", since=7): "<Watch 'x' revision=7>",
        client.watch("x", below=True): "<Watch 'x' and below revision=0>",
        client.watch(): "<Watch everything revision=0>",
    }
    assert [repr(each) for each in expected_reprs] == list(expected_reprs.values())
