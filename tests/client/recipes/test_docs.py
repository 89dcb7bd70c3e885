"""The Python examples in docs/recipes.md run and print the documented output."""

import re
import subprocess
import sys
from typing import Any

import pytest

import lessor
from lessor.core.limits import EVENTS_RETAINED

from ...support.project import ROOT

PAGE = (ROOT / "docs/recipes.md").read_text(encoding="utf-8")
BLOCKS = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)

SAID = """\
leading with token 1
the leader is at 10.0.0.1:81
now None
working on 4
reported and then SKIPPED
['10.0.0.1:80']
granted me
amended me
released me
"""


def test_the_examples_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert len(BLOCKS) == 5
    with lessor.embedded() as node, lessor.connect(node.endpoints, holder="me") as client:
        names: dict[str, Any] = {"client": client, "lessor": lessor}
        for block in BLOCKS:
            exec(block, names)
        assert [lease.name for lease in client.leases()] == ["nightly-report.started"]
    assert capsys.readouterr().out == SAID


def test_import_lessor_finds_the_recipes_and_loads_them_when_they_are_used() -> None:
    code = "import sys, lessor; print('lessor.recipes' in sys.modules, lessor.recipes.job_lease.__name__)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("False job_lease\n", "")


def test_the_page_names_every_recipe_and_the_event_limit() -> None:
    offered = [name for name in vars(lessor.Client) if not name.startswith("_")]
    assert len(offered) > 5
    assert [name for name in offered if name not in PAGE] == []
    assert f"{EVENTS_RETAINED:,} events" in PAGE
