"""The blocking and the asyncio recipes have the same names and parameters, and their examples run."""

import asyncio
import doctest
import importlib
import inspect
import threading
from collections.abc import Callable
from typing import Any

import pytest

import lessor
import lessor.recipes
from lessor.client.aio import watch as aio_watching
from lessor.client.sync import watch as watching
from lessor.recipes import aio as names

from ...support.project import ROOT

SHARED = {"SKIPPED", "Skipped", "GroupNotEmpty", "Leader", "LeadershipChanged", "Member", "MemberExists", "NoSuchGroup"}
"""The same objects in both."""

NOT_COROUTINES = {
    "__init__",
    "__call__",
    "__iter__",
    "check",
    "observe",
    "stable",
    "held",
    "token",
    "lost",
    "singleton",
}
"""These do not wait for anything."""

EXAMPLES = [
    f"lessor.client.{api}.recipes.{path.stem}"
    for api in ("sync", "aio")
    for path in sorted((ROOT / "client" / api / "recipes").glob("*.py"))
    if ">>>" in path.read_text(encoding="utf-8")
]


def blocking_name(name: str) -> str:
    return name.replace("__a", "__", 1) if name in {"__aenter__", "__aexit__", "__aiter__", "__anext__"} else name


def members(found: type) -> dict[str, Any]:
    """Return the public members of a class under their blocking names."""
    return {
        blocking_name(name): member
        for name, member in vars(found).items()
        if (inspect.isfunction(member) or isinstance(member, property))
        and (
            not name.startswith("_")
            or blocking_name(name) in {"__init__", "__call__", "__enter__", "__exit__", "__iter__", "__next__"}
        )
    }


def summary(found: Any) -> str:
    text = (inspect.getdoc(found) or "").split("\n", maxsplit=1)[0]
    return text.replace("async with", "with").replace("this task", "this thread").replace("task that", "thread that")


def parameters(function: Any) -> list[Any]:
    return [(p.name, p.kind, p.default) for p in inspect.signature(function).parameters.values()]


def test_both_clients_offer_the_same_recipes() -> None:
    ours, theirs = lessor.recipes.__all__, names.__all__
    assert [name for name in ours if name != "aio"] == theirs
    for name in theirs:
        assert (getattr(lessor.recipes, name) is getattr(names, name)) == (name in SHARED), name


@pytest.mark.parametrize("name", [*sorted(set(names.__all__) - SHARED - {"singleton", "job_lease"}), "Client"])
def test_both_recipes_have_the_same_calls_and_parameters(name: str) -> None:
    if name == "Client":
        one, two = members(lessor.Client), members(lessor.aio.Client)
    else:
        one, two = members(getattr(lessor.recipes, name)), members(getattr(names, name))
    assert list(one) == list(two)
    assert len(one) > 1
    for member, ours in one.items():
        assert summary(ours) == summary(two[member]), member
        if inspect.isfunction(ours):
            assert parameters(ours) == parameters(two[member]), member
            waits = name != "Client" and member not in NOT_COROUTINES
            assert inspect.iscoroutinefunction(two[member]) == waits, member
    for function in ("singleton", "job_lease"):
        assert parameters(getattr(lessor.recipes, function)) == parameters(getattr(names, function))


@pytest.mark.parametrize("name", ["Watch", "WatchSet"])
def test_both_watches_have_the_same_calls_and_parameters(name: str) -> None:
    one, two = members(getattr(watching, name)), members(getattr(aio_watching, name))
    assert list(one) == list(two)
    assert one
    for member, ours in one.items():
        assert summary(ours) == summary(two[member]), member
        if inspect.isfunction(ours):
            assert parameters(ours) == parameters(two[member]), member
            waits = member not in {"__init__", "__iter__", "add", "close_all"}
            assert inspect.iscoroutinefunction(two[member]) == waits, member


def test_clients_offer_each_recipe() -> None:
    offered = set(members(lessor.Client))
    assert offered == {
        "semaphore",
        "reentrant_lock",
        "cached_lock",
        "election",
        "stable_leadership",
        "barrier",
        "double_barrier",
        "gate",
        "party",
        "group",
        "workers",
        "singleton",
    }
    assert all(callable(getattr(api, name)) for name in offered for api in (lessor.Client, lessor.aio.Client))


def test_every_recipe_has_an_example() -> None:
    recipes = [getattr(lessor.recipes, name) for name in lessor.recipes.__all__ if name not in SHARED | {"aio"}]
    documented = [found.__name__ for found in recipes if ">>>" in (inspect.getdoc(found) or "")]
    made_by_others = {"Leadership", "Observation"}
    assert {found.__name__ for found in recipes} - set(documented) == made_by_others


async def scenario(endpoints: str, example: Callable[[Any], Any]) -> None:
    async with lessor.aio.connect(endpoints) as client:
        await example(client)


@pytest.mark.parametrize("module", EXAMPLES)
def test_the_docstring_examples_run(module: str) -> None:
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:

        def run(example: Callable[[Any], Any]) -> None:
            asyncio.run(scenario(node.endpoints, example))

        found = {"client": client, "run": run, "threading": threading, "asyncio": asyncio}
        result = doctest.testmod(importlib.import_module(module), extraglobs=found)
    assert result.attempted
    assert not result.failed
