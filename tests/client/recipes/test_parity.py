"""The blocking and the asyncio recipes have the same names, and their examples run."""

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
from lessor.recipes import aio as names

from ...support.project import ROOT
from ...support.tiers import mostly_deep, mostly_slow

SHARED = {"SKIPPED", "Skipped", "GroupNotEmpty", "Leader", "LeadershipChanged", "Member", "MemberExists", "NoSuchGroup"}
"""The same objects in both."""

EXAMPLES = [
    f"lessor.client.{api}.recipes.{path.stem}"
    for api in ("sync", "aio")
    for path in sorted((ROOT / "client" / api / "recipes").glob("*.py"))
    if ">>>" in path.read_text(encoding="utf-8")
]


def test_both_clients_offer_the_same_recipes() -> None:
    ours, theirs = lessor.recipes.__all__, names.__all__
    assert [name for name in ours if name != "aio"] == theirs
    for name in theirs:
        assert (getattr(lessor.recipes, name) is getattr(names, name)) == (name in SHARED), name


def test_clients_offer_each_recipe() -> None:
    offered = {name for name in vars(lessor.Client) if not name.startswith("_")}
    assert offered == {
        "semaphore",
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
        "once",
        "rate_limit",
        "spread",
    }
    assert all(callable(getattr(api, name)) for name in offered for api in (lessor.Client, lessor.aio.Client))


def test_every_recipe_has_an_example() -> None:
    recipes = [getattr(lessor.recipes, name) for name in lessor.recipes.__all__ if name not in SHARED | {"aio"}]
    documented = [found.__name__ for found in recipes if ">>>" in (inspect.getdoc(found) or "")]
    made_by_others = {"Announcement", "Leadership", "Observation"}
    assert {found.__name__ for found in recipes} - set(documented) == made_by_others


async def scenario(endpoints: str, namespace: str, example: Callable[[Any], Any]) -> None:
    async with lessor.aio.connect(endpoints, namespace) as client:
        await example(client)


@pytest.mark.parametrize("module", mostly_deep(mostly_slow(EXAMPLES), keep=8))
def test_the_docstring_examples_run(module: str, node, monkeypatch) -> None:
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
    lessor.configure(node.endpoints, module)
    with lessor.connect(node.endpoints, module) as client:

        def run(example: Callable[[Any], Any]) -> None:
            asyncio.run(scenario(node.endpoints, module, example))

        found = {"client": client, "run": run, "threading": threading, "asyncio": asyncio, "lessor": lessor}
        result = doctest.testmod(importlib.import_module(module), extraglobs=found)
    assert result.attempted
    assert not result.failed
