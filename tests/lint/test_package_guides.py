"""The docstrings that guide a reader through a package name each of its modules, and no file that is gone."""

import ast
import re
from pathlib import Path

import pytest

from ..support.project import ROOT, name_of, python_files

GENERATED = ("client/sync", "client/sync/recipes")
"""The guides of `client/aio` cover these, apart from the handwritten modules."""

NESTED_PACKAGES = [
    package
    for root in ("client", "core/state")
    for path in python_files(root)
    if path.name == "__init__.py" and (package := name_of(path.parent)) not in GENERATED
]
"""Each subfolder of these has a guide of its own, so it is enough to name the folder."""

MAY_NAME_FOLDERS = ["cli", *NESTED_PACKAGES]
"""The modules in `cli/commands/` are named after their commands, so they need no guide."""

every_package = pytest.mark.parametrize(
    "package", ["actors", "core/gateway", "core/paxos", "storage", *MAY_NAME_FOLDERS]
)


def list_named_files(package: str) -> list[Path]:
    """Return the modules and folders that a docstring names in backticks, relative to the package or one above it."""
    folder = ROOT / package
    docstring = ast.get_docstring(ast.parse((folder / "__init__.py").read_text(encoding="utf-8"))) or ""
    names = re.findall(r"`([\w/]+(?:\.py|/))`", docstring)
    bases = [folder, *(ROOT / parent for parent in Path(package).parents)]
    return [next((base / name for base in bases if (base / name).exists()), ROOT / name) for name in names]


@every_package
def test_the_docstring_names_every_module(package: str) -> None:
    modules, named = [path for path in python_files(package) if path.name != "__init__.py"], list_named_files(package)
    assert modules
    if package in MAY_NAME_FOLDERS:
        folders = set(named) - {ROOT / package, *(ROOT / package).parents}
        modules = [path for path in modules if folders.isdisjoint(path.parents)]
    assert [name_of(path) for path in modules if path not in named] == [], f"describe them in {package}/__init__.py"


@every_package
def test_every_named_module_exists(package: str) -> None:
    assert [name_of(path) for path in list_named_files(package) if not path.exists()] == []


def test_the_clients_guide_names_the_handwritten_blocking_modules() -> None:
    handwritten = [
        path
        for path in python_files("client/sync")
        if path.name != "__init__.py" and "generated" not in path.read_text(encoding="utf-8").partition("\n")[0].lower()
    ]
    assert handwritten
    assert set(handwritten) - set(list_named_files("client")) == set()
