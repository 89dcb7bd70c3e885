"""The docstrings that guide a reader through a package name each of its modules, and no file that is gone."""

import ast
import re
from pathlib import Path

import pytest

from ..support.project import ROOT, name_of, python_files

STATE_PACKAGES = [name_of(path.parent) for path in python_files("core/state") if path.name == "__init__.py"]

pytestmark = pytest.mark.parametrize("package", ["actors", "client", "core/gateway", "core/paxos", *STATE_PACKAGES])

DESCRIBED_BY_FOLDER = {"client", *STATE_PACKAGES}
"""Packages in whose guide a named subfolder covers its contents, because a full list would bury the guide."""


def list_named_files(package: str) -> list[Path]:
    """Return the modules and folders that a docstring names in backticks, relative to the package or one above it."""
    folder = ROOT / package
    docstring = ast.get_docstring(ast.parse((folder / "__init__.py").read_text(encoding="utf-8"))) or ""
    names = re.findall(r"`([\w/]+(?:\.py|/))`", docstring)
    bases = [folder, *(ROOT / parent for parent in Path(package).parents)]
    return [next((base / name for base in bases if (base / name).exists()), ROOT / name) for name in names]


def test_the_docstring_names_every_module(package: str) -> None:
    modules, named = [path for path in python_files(package) if path.name != "__init__.py"], list_named_files(package)
    assert modules
    if package in DESCRIBED_BY_FOLDER:
        folders = set(named) - {ROOT / package, *(ROOT / package).parents}
        modules = [path for path in modules if folders.isdisjoint(path.parents)]
    assert [name_of(path) for path in modules if path not in named] == [], f"describe them in {package}/__init__.py"


def test_every_named_module_exists(package: str) -> None:
    assert [name_of(path) for path in list_named_files(package) if not path.exists()] == []
