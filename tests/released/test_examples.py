"""The documented examples of the last release work with today's code."""

from itertools import groupby, pairwise

import pytest

from ..cli.test_docs import parse_command_line
from ..docs import manual
from ..docs.output import matches
from ..docs.running import provide_names, wait_for_releases
from ..support.tiers import mostly_slow
from . import breaks, examples


def list_pages():
    blocks = [block for block in examples.read_record() if block.language != "sh"]
    return [pytest.param(list(group), id=page) for page, group in groupby(blocks, lambda block: block.heading)]


@pytest.mark.parametrize("blocks", mostly_slow(list_pages()))
def test_the_python_examples_run_and_release_their_locks(blocks, tmp_path, monkeypatch):
    outputs = {block: following.text for block, following in pairwise(blocks) if following.language == "output"}
    with provide_names(tmp_path, monkeypatch) as names:
        for block in [block for block in blocks if block.language == "python"]:
            with breaks.unless_listed(f"example {block.line}"):
                printed = manual.run([block], names, names["endpoints"], patient=True)[block]
                assert block not in outputs or matches(outputs[block], printed), printed
        wait_for_releases(names["endpoints"])


def test_the_command_lines_are_still_valid(monkeypatch):
    for line in examples.read_command_lines():
        with breaks.unless_listed(f"command line {line}"):
            parse_command_line(line, monkeypatch)
