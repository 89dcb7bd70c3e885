"""The Python examples in the docs pass mypy."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.project import ROOT
from .manual import MANUAL, Page

PRELUDE = """\
import typing
import lessor
endpoints: str
client: lessor.Client
"""
"""What the pages take for granted."""

GIVEN_IF_USED = {
    "Request(address": "address: str",
    "FencingMiddleware(app": "app: typing.Any",
    "INSTALLED_APPS +=": "INSTALLED_APPS: list[str]",
    "    export()": "export: typing.Callable[[], None]",
}

CONFIG = """
[mypy]
check_untyped_defs = True
ignore_missing_imports = True
follow_imports = skip
[mypy-lessor.*,zmq.*,psycopg.*,sqlalchemy.*,starlette.*]
follow_imports = silent
"""
"""Examples import their reader's own modules. Other libraries are skipped, since checking them is slow."""

NARROWING = """
@client.singleton("job")
def job() -> int:
    return 0

@client.lock("x")
def locked(number: int) -> int:
    return number

if (result := job()) is not lessor.recipes.SKIPPED:
    print(locked(result) + 1)
if not isinstance(result := job(), lessor.Skipped):
    print(result + 1)
node: lessor.Embedded = lessor.embedded()
"""


def build_program(page: Page) -> str:
    """Return the Python examples of a page as one program, or an empty string if there are none."""
    code = "\n".join(block.text for block in page.examples if block.language == "python")
    given = "".join(f"{line}\n" for snippet, line in GIVEN_IF_USED.items() if snippet in code)
    return code and PRELUDE + given + code


@pytest.mark.deep
def test_the_examples_pass_mypy(tmp_path: Path) -> None:
    for page in MANUAL:
        if program := build_program(page):
            (tmp_path / (re.sub(r"\W", "_", page.name) + ".py")).write_text(program, encoding="utf-8")
    (tmp_path / "narrowing.py").write_text(PRELUDE + NARROWING, encoding="utf-8")
    (tmp_path / "mypy.ini").write_text(CONFIG, encoding="utf-8")
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "--cache-dir", os.devnull, "."],
        cwd=tmp_path,
        env=os.environ | {"MYPYPATH": str(ROOT / "src")},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
