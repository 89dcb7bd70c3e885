"""The documented examples of earlier releases work with today's code."""

from itertools import groupby, pairwise

import pytest

from lessor.core.release import __version__

from ..cli.test_docs import parse_command_line
from ..docs import manual
from ..docs.output import matches
from ..docs.running import provide_names, wait_for_releases
from ..support.tiers import mostly_slow
from .examples import read_records

RECORDS = read_records()


def list_pages():
    """Return the examples of each page of each release. A page that several releases share is listed once."""
    pages = {}
    for version, record in RECORDS.items():
        for page, group in groupby(record.examples, lambda block: block.heading):
            if blocks := [block for block in group if block.language != "sh"]:
                pages[tuple(block.text for block in blocks)] = pytest.param(blocks, id=f"{version}-{page}")
    return list(pages.values())


def test_the_latest_release_is_recorded():
    assert list(RECORDS)[-1] == __version__, "run `python -m tests.released`; see docs/internals/releasing.md"


@pytest.mark.parametrize("blocks", mostly_slow(list_pages()))
def test_the_python_examples_run_and_release_their_locks(blocks, tmp_path, monkeypatch):
    # The examples of 0.11.0 and 0.12.0 import a helper that their readers copied from the manual.
    (tmp_path / "shielding.py").write_text(manual.example("# shielding.py\n").text, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    programs = [block for block in blocks if block.language == "python"]
    with provide_names(tmp_path, monkeypatch) as names:
        printed = manual.run(programs, names, names["endpoints"], patient=True)
        wait_for_releases(names["endpoints"])
    for block, following in pairwise(blocks):
        assert following.language != "text" or following.text in printed[block]
        assert following.language != "output" or matches(following.text, printed[block]), printed[block]


@pytest.mark.parametrize("version", RECORDS)
def test_the_command_lines_are_still_valid(version, monkeypatch):
    (commands,) = [block for block in RECORDS[version].examples if block.language == "sh"]
    for line in commands.text.splitlines():
        print(line)  # the last line of the output is the one that was rejected
        parse_command_line(line, monkeypatch)
