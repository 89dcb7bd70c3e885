"""A message gives its next step or a `--help` that has it, because an installed lessor lacks the pages in docs/."""

import ast
import re
from functools import cache

import pytest

from lessor.cli.overview import format_overview

from ..cli.parsers import PARSERS
from ..support.project import PACKAGES, name_of, python_files

PAGE = re.compile(r"\bdocs/|\w\.md\b")
HELP = re.compile(r'(?:"([^"]+)" in )?`lessor ([a-z][a-z ]*) --help`')

REFERENCES = ("cli/commands/manual.py", "cli/help_lines.py", "web/api/openapi.py")
"""The first two say where docs/ is. The last is documentation itself, like the NOTES of a command."""


def list_messages(source: str) -> list[str]:
    """Return the strings in a module, except for docstrings and the notes in a command's help."""
    messages, nodes = [], [ast.parse(source)]
    while nodes:
        match node := nodes.pop():
            case ast.Expr(value=ast.Constant()) | ast.Assign(targets=[ast.Name(id="NOTES")]):
                pass
            case ast.Constant(value=str(text)):
                messages.append(text)
            case _:
                nodes.extend(ast.iter_child_nodes(node))
    return messages


@cache
def find_citing_messages() -> list[tuple[str, str]]:
    sources = {name_of(path): path.read_text(encoding="utf-8") for path in python_files(*PACKAGES, "src")}
    return [
        (name, text)
        for name, source in sources.items()
        if name not in REFERENCES and any(part in source for part in ("docs/", ".md", "--help"))  # parsing is slow
        for text in list_messages(source)
    ]


def test_no_message_cites_a_page() -> None:
    assert [(name, text) for name, text in find_citing_messages() if PAGE.search(text)] == []


def test_every_cited_help_exists_and_has_the_cited_paragraph() -> None:
    citations = {citation for _, text in find_citing_messages() for citation in HELP.findall(text)}
    assert ("A lost majority", "restore") in citations
    for title, command in citations:
        assert command in PARSERS
        assert not title or f"\n{title}: " in PARSERS[command].notes


def test_the_overview_says_where_the_pages_are() -> None:
    assert re.search("docs/.*source repository", format_overview())


@pytest.mark.parametrize(
    ("source", "is_citation"),
    [
        ('raise Error(f"{name} is lost; see docs/README.md")', True),
        ('log.warning("see docs/" "README.md")', True),
        ('REMEDY = "README.md"', True),
        ('"""See docs/README.md."""  # docs/README.md', False),
        ('NOTES = "See docs/README.md."', False),
    ],
)
def test_only_a_message_counts(source: str, *, is_citation: bool) -> None:
    assert any(map(PAGE.search, list_messages(source))) == is_citation
