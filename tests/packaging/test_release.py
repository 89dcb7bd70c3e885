"""The changelog, and the notes that the release workflow takes from it."""

import os
import re
import subprocess
import sys

import lessor

from ..docs.manual import PAGES
from ..support.project import ROOT

HEADINGS = ["Highlights", "Upgrading", "Added", "Changed", "Fixed"]


def make_notes(tag):
    command = ["make", "--silent", "release-notes", f"PYTHON={sys.executable}"]
    return subprocess.run(command, cwd=ROOT, env=os.environ | {"TAG": tag}, capture_output=True, text=True, check=False)


def test_the_notes_are_those_of_one_release():
    notes = make_notes(f"v{lessor.__version__}").stdout
    assert notes.count("### Highlights") == 1
    assert "](docs/" not in notes
    assert not re.search(r"\S (\d+\. \*\*|\|---)", notes), "a numbered step or a table was joined to the line before"


def test_a_tag_for_another_version_is_refused():
    done = make_notes("v0.0.1")
    assert done.returncode != 0
    assert f"tag v{lessor.__version__}" in done.stderr


def test_every_release_has_a_date_and_begins_with_its_highlights():
    for section in PAGES["CHANGELOG.md"].text.split("\n## ")[1:]:
        assert re.match(r"Unreleased\n|[\d.]+ \(\d{4}-\d\d-\d\d\)\n\n### Highlights\n", section)
        headings = re.findall(r"^### (.+)", section, re.MULTILINE)
        assert headings == [heading for heading in HEADINGS if heading in headings]
        if not section.startswith("Unreleased"):
            assert headings == list(HEADINGS)
