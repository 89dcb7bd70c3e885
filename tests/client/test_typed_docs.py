"""The Python examples in the docs pass mypy."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.project import ROOT

BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)

GIVEN = """\
import lessor
endpoints: str
client: lessor.Client
"""
"""What the pages take for granted."""

GIVEN_BY_PAGE = {"fencing.md": "import typing\ndsn: str\naddress: str\napp: typing.Any\n"}
GIVEN_BY_PAGE["transactions.md"] = "INSTALLED_APPS: list[str]\n"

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


def build_program(page: Path) -> str:
    """Return the examples of a page as one program."""
    return GIVEN + GIVEN_BY_PAGE.get(page.name, "") + "\n".join(BLOCK.findall(page.read_text(encoding="utf-8")))


@pytest.mark.deep
def test_the_examples_pass_mypy(tmp_path: Path) -> None:
    pages = [page for page in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")] if "```python" in page.read_text()]
    assert len(pages) > 10
    for page in pages:
        (tmp_path / f"page_{page.stem.replace('-', '_')}.py").write_text(build_program(page), encoding="utf-8")
    (tmp_path / "narrowing.py").write_text(GIVEN + NARROWING, encoding="utf-8")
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
