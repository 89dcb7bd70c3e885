"""Fixtures for testing the framework recipes against a running service."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import lessor

from ..support.nodes import running_node
from .recipe import Recipe


@pytest.fixture
def recipe(tmp_path: Path) -> Iterator[Callable[[str], Recipe]]:
    """Return a factory that sets up the recipe that has a file of the given name, with its own service."""
    recipes: list[Recipe] = []
    with running_node() as node, lessor.connect(node.endpoints) as client:

        def make(file_name: str) -> Recipe:
            recipes.append(Recipe(file_name, tmp_path, node.endpoints, client))
            return recipes[-1]

        yield make
        for instance in recipes:
            instance.end()
