"""Runs and imports the programs in bench/."""

import importlib
from collections.abc import Callable
from types import ModuleType

import pytest

from ..support.project import ROOT

Program = Callable[[str], ModuleType]


@pytest.fixture(autouse=True)
def _in_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)  # where `python -m bench.NAME` finds them


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Program:
    """A function that imports a program by its name."""
    monkeypatch.syspath_prepend(ROOT)
    return lambda name: importlib.import_module(f"bench.{name}")
