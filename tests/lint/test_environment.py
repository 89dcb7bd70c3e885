"""A developer's variables reach the tests only if they are meant for them."""

import os
import re

from ..support.environment import TEST_VARIABLES, remove_product_variables
from ..support.project import ROOT


def test_only_the_variables_that_the_tests_read_are_kept(monkeypatch):
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    assert set(re.findall(r'environ\.get\("(LESSOR_\w+)"', sources)) == TEST_VARIABLES
    monkeypatch.setattr(os, "environ", dict.fromkeys(("LESSOR_KEY", "LOCKTOPUS_PORT", "LESSOR_SEED", "HOME"), "1"))
    remove_product_variables()
    assert list(os.environ) == ["LESSOR_SEED", "HOME"]
