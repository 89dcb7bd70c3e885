"""Lint rules for tests/lint/test_rules.py. Each returns the violations that it finds."""

import ast
import re
from dataclasses import dataclass
from pathlib import Path

from ..support.project import PACKAGES

# The contents of src/lessor besides the links: modules that users import, `python -m lessor`, and the type marker.
ROOT_FILES = ("__init__.py", "__main__.py", "aio.py", "recipes", "store.py", "py.typed")

# The side-effect-free modules that core may import.
PURE = frozenset(
    "__future__ abc base64 binascii bisect collections contextlib copy dataclasses datetime enum fractions functools "
    "cbor2 hashlib heapq hmac itertools math numbers operator re string struct textwrap types typing "
    "unicodedata zlib".split()
)

# Builtins with side effects, or with results that differ between processes.
ALLOWED_BUILTINS = {
    # it generates a function for each message class from its fields, like `dataclass`
    ("core/wire/codec.py", "exec"),
}
IMPURE_NAMES = frozenset({"__import__", "breakpoint", "eval", "exec", "hash", "id", "input", "open", "print"})
CLOCK_READS = frozenset({"now", "today", "utcnow"})

UNFINISHED = re.compile(r"\b(" + "|".join(("TO" + "DO", "FIX" + "ME", "X" * 3)) + r")\b")


@dataclass(frozen=True, slots=True)
class Problem:
    """A rule violation and its location."""

    path: str
    line: int
    what: str

    def __str__(self) -> str:
        """Format as file:line, which editors can open."""
        return f"{self.path}:{self.line}: {self.what}"


def purity_problems(path: str, source: str) -> list[Problem]:
    """Find impure calls, which core must avoid: clocks, file and terminal I/O, and process-dependent functions."""
    problems = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) and node.id in IMPURE_NAMES:
            if (path, node.id) not in ALLOWED_BUILTINS:
                problems.append(Problem(path, node.lineno, f"{node.id} is banned from core"))
        elif isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and not node.level):
            modules = [alias.name for alias in node.names] if isinstance(node, ast.Import) else [node.module]
            impure = [module for module in modules if module.partition(".")[0] not in PURE]
            problems += [Problem(path, node.lineno, f"core may not import {module}") for module in impure]
        elif isinstance(node, ast.Attribute) and node.attr in CLOCK_READS:
            problems.append(Problem(path, node.lineno, f".{node.attr} reads a clock; time is a field of the message"))
        elif isinstance(node, ast.AsyncFunctionDef | ast.Await):
            problems.append(Problem(path, node.lineno, "core waits for nothing"))
    return problems


def change_tracking_problems(path: str, source: str) -> list[Problem]:
    """Find the lines that add a record to the `changed` of another object."""
    return [
        Problem(path, node.lineno, "add a method to the table, which changes the record and marks it")
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Subscript)
        and isinstance(node.ctx, ast.Store)
        and re.fullmatch(r"(?!self\.changed$).*\.changed", ast.unparse(node.value))
    ]


def unfinished_problems(path: str, source: str) -> list[Problem]:
    matches = ((number, UNFINISHED.search(line)) for number, line in enumerate(source.splitlines(), start=1))
    return [Problem(path, number, f"{match[0]}: finish it, or write an issue") for number, match in matches if match]


def sleep_problems(path: str, source: str) -> list[Problem]:
    """Return sleeps in tests, which fail on slower machines; `asyncio.sleep(0)` is allowed."""
    problems: list[Problem] = []
    if "sleep" not in source:
        return problems
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module in ("time", "asyncio"):
            asleep = any(alias.name == "sleep" for alias in node.names)
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "asyncio.sleep":
            asleep = [ast.unparse(argument) for argument in node.args] != ["0"]
        else:
            asleep = isinstance(node, ast.Attribute) and ast.unparse(node) == "time.sleep"
        if asleep:
            problems.append(
                Problem(path, getattr(node, "lineno", 1), "sleeps; wait for the event (tests/support/waiting.py)")
            )
    return problems


def link_problems(package_root: Path) -> list[str]:
    """Return the problems in src/lessor: it must have one relative link per package and a few files, nothing else."""
    problems = []
    entries = {path.name: path for path in package_root.iterdir() if path.name != "__pycache__"}
    for name in PACKAGES:
        link = entries.pop(name, None)
        if link is None or not link.is_symlink():
            problems.append(f"{name} is no link")
        elif link.readlink() != Path("../..", name):
            problems.append(f"{name} links to {link.readlink()}")
    present = {name for name in ROOT_FILES if name in entries and entries.pop(name).exists()}
    problems += [f"{name} is missing" for name in ROOT_FILES if name not in present]
    return problems + [f"{name} does not belong here" for name in sorted(entries)]
