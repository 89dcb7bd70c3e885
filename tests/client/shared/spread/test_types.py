"""mypy and, if it is installed, Pyright infer a shard's name from the list, and accept a bare `Shard`."""

import os
import shutil
import subprocess
import sys
import typing

import pytest

import lessor

from ....support.project import ROOT

PRELUDE = """\
# pyright: reportUnnecessaryTypeIgnoreComment=error, reportMissingTypeArgument=error
import enum
from collections.abc import Iterator
from typing import Any, assert_type
import lessor, lessor.aio
client, client_aio = lessor.connect(), lessor.aio.connect()
class Region(enum.StrEnum):
    EU = "eu"
names: list[str] = []
mixed: list[str | int] = []
def numbers() -> list[int]: return []
def pairs() -> Iterator[tuple[str, int]]: yield "eu", 1
def maybe() -> list[int] | None: return None
def untyped() -> Any: return []
async def fetch() -> set[int]: return set()
async def fetch_maybe() -> list[int] | None: return None
async def use(name: object) -> None: pass
"""

HANDLERS = """
{define} bare{n}(shard: {module}.Shard) -> None:
    assert_type(shard.name, Any)
{define} of_text{n}(shard: {module}.Shard[str]) -> None:
    assert_type(shard.name, str)
{define} of_either{n}(shard: {module}.Shard[str | int]) -> None: pass
{define} main{n}() -> None:
    {spread}("x", names, of_text{n})
    {spread}("x", ["a", "b"], of_text{n})
    {spread}("x", names, of_either{n})
    {spread}("x", mixed, of_either{n})
    {spread}("x", untyped, of_text{n})
    {spread}("x", range(3), of_text{n})  # type: ignore
    {spread}("x", numbers, of_text{n})  # type: ignore
"""

INFERRED = {
    "names": "str",
    "mixed": "str | int",
    "range(3)": "int",
    "Region": "Region",
    "numbers": "int",
    "lambda: names": "str",
    "pairs": "tuple[str, int]",
}
ACCEPTED = ["[]", '["a", 1, ("eu", 2)]', "lambda: []", "maybe", "untyped"]


def build_program():
    program = PRELUDE
    for n, spread in enumerate(["lessor", "client", "await lessor.aio", "await client_aio"]):
        is_async = "await" in spread
        module, define = ("lessor.aio", "async def") if is_async else ("lessor", "def")
        inferred = INFERRED | ({"fetch": "int"} if is_async else {})
        program += HANDLERS.format(n=n, module=module, define=define, spread=f"{spread}.spread")
        for shards, name in inferred.items():
            program += f'    {spread}.spread("x", {shards}, lambda shard: use(assert_type(shard.name, {name})))\n'
        for shards in [*inferred, *ACCEPTED, *["fetch_maybe"] * is_async]:
            program += f'    {spread}.spread("x", {shards}, bare{n})\n'
    return program


@pytest.mark.deep
@pytest.mark.parametrize(
    "command",
    [
        [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent"],
        ["pyright", "--pythonpath", sys.executable],
    ],
    ids=["mypy", "pyright"],
)
def test_the_name_is_inferred_from_the_list(tmp_path, command):
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    (tmp_path / "program.py").write_text(build_program(), encoding="utf-8")
    env = os.environ | dict.fromkeys(("MYPYPATH",) if "mypy" in command else ("PYTHONPATH",), str(ROOT / "src"))
    done = subprocess.run([*command, "program.py"], cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("api", [lessor, lessor.aio], ids=["blocking", "asyncio"])
def test_the_annotations_work_at_run_time(api):
    assert (typing.get_origin(api.Shard[str]), typing.get_args(api.Shard[str])) == (api.Shard, (str,))
    assert {"shards", "handler"} <= set(typing.get_type_hints(api.spread))
