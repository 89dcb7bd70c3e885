"""The public surface of both clients. `make check` ensures that the generated one matches its source."""

import dataclasses
import inspect
import typing
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.client import operations
from lessor.client.aio import lease as aio_holding
from lessor.client.aio import watch as aio_watching
from lessor.client.durations import Duration
from lessor.client.shared.recipes import Leader, Member
from lessor.client.shared.settings.client_config import Options
from lessor.client.sync import lease as holding
from lessor.client.sync import watch as watching
from lessor.client.views import Description

APIS = [lessor, lessor.aio]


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


@pytest.mark.parametrize("api", APIS)
def test_connect_takes_the_same_options_as_client(api: Any) -> None:
    """The options are repeated in `Options` for type checkers."""
    given = inspect.signature(api.Client).parameters.values()
    hints = typing.get_type_hints(api.Client.__init__)
    assert Options.__annotations__ == {each.name: hints[each.name] for each in given if each.kind is each.KEYWORD_ONLY}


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
        client.lock_all(["x"], ttl=7, **how, **also),
    ):
        options = lock._options
        assert (options.ttl_ms, options.wait_ms, options.terms.max_hold_ms) == (7_000, 5_000, 60_000)
        assert (options.data, options.on_lost) == (b"d", "terminate")
        assert api is lessor or options.cancel_on_loss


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
        client.lock(("users", "42")): "<Lock ('users', '42')>",
        client.lock_all(["a", "b"]): "<Lock 'a', 'b'>",
        client.election("e"): "<Election 'e'>",
        client.semaphore("p", 2): "<Semaphore 'p' limit=2>",
        client.semaphore("p"): "<Semaphore 'p'>",
        client.watch("x", since=7): "<Watch 'x' revision=7>",
        client.watch("x", below=True): "<Watch 'x' and below revision=0>",
        client.watch(): "<Watch everything revision=0>",
    }
    assert [repr(each) for each in expected_reprs] == list(expected_reprs.values())
