"""tests/README.md has a row for each folder of tests, and none for a folder that is gone."""

import re

from ..support.project import ROOT, python_files

TESTS = ROOT / "tests"


def test_the_map_lists_exactly_the_folders_that_exist() -> None:
    rows = re.findall(r"^\| `([\w/]+)/` \|", (TESTS / "README.md").read_text(encoding="utf-8"), re.MULTILINE)
    listed = {TESTS / row for row in rows}
    folders = {folder for path in python_files("tests") for folder in path.parents}
    assert {folder for folder in folders if folder.parent == TESTS} - listed == set(), "add them to tests/README.md"
    assert listed - folders == set()
