"""Imports the programs in bench/ in the same way as they import each other."""

import importlib
from collections.abc import Callable
from types import ModuleType

import pytest

from ..support.project import ROOT

Program = Callable[[str], ModuleType]


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Program:
    """A function that imports a program by its name."""
    monkeypatch.syspath_prepend(ROOT / "bench")
    return importlib.import_module
