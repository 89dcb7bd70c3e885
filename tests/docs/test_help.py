"""`help(lessor)` leads with the calls that the manual recommends."""

import pydoc
import re

import lessor

from ..support.project import ROOT


def test_the_first_screen_has_the_calls_of_the_manual():
    page = (ROOT / "docs/start/choosing.md").read_text(encoding="utf-8")
    rows = [line for line in page.splitlines() if line.startswith("| [")]
    calls = re.findall(r"`(.+?)`", "\n".join(rows))
    screen = "\n".join(pydoc.render_doc(lessor, renderer=pydoc.plaintext).splitlines()[:24])
    assert len(rows) == 10
    assert [call for call in calls if call not in screen] == []
