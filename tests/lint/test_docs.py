"""Checks that every method named in docs/compatibility.md exists."""

import re

import lessor
from lessor.client import holders

from ..support.project import ROOT

METHOD = re.compile(r"\b(client|lease|holders)\.(\w+)(?!/)")


def test_every_method_in_the_compatibility_tables_exists() -> None:
    owners = {"client": lessor.Client, "lease": lessor.Lease, "holders": holders}
    lines = (ROOT / "docs/compatibility.md").read_text(encoding="utf-8").splitlines()
    named = [method for line in lines if line.startswith("| ") for method in METHOD.findall(line.split("|")[2])]
    assert named
    assert [(owner, name) for owner, name in named if not hasattr(owners[owner], name)] == []
