"""Finds and runs the examples in the documentation.

Tests look up an example or a page by a snippet of its text, so that it can move to another heading or page.
"""

import re
from collections.abc import Iterable
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import cache
from io import StringIO
from typing import Any

from ..support.project import ROOT, name_of

_BLOCK_OR_HEADING = re.compile(r"^```(\w*)\n(.*?)^```$|^#+ ([^\n]+)$", re.DOTALL | re.MULTILINE)
_ENDPOINTS = re.compile(r"tcp://[\w.]+:74\d1(,tcp://[\w.]+:74\d1)*|lessor://[\w.:,]+(/\w+)?")


@dataclass(frozen=True)
class Example:
    """A fenced code block."""

    page: str
    heading: str
    line: int
    language: str
    text: str

    @property
    def file_name(self) -> str | None:
        """The file that the example is to be saved as, if its first line is a comment such as `# app.py`."""
        match = re.match(r"# ([\w./-]+\.\w+)\n", self.text)
        return match[1] if match else None

    @property
    def output(self) -> str:
        """What the page says that this example prints: the next block, if that is an `output` block."""
        following = next((other for other in self.siblings() if other.line > self.line), None)
        return following.text if following and following.language == "output" else ""

    def section(self) -> list["Example"]:
        """Return all the examples under this example's heading."""
        return [other for other in self.siblings() if other.heading == self.heading]

    def siblings(self) -> list["Example"]:
        """Return all the examples on this example's page."""
        return list(PAGES[self.page].examples)


@dataclass(frozen=True)
class Page:
    name: str
    text: str
    headings: tuple[str, ...]
    examples: tuple[Example, ...]

    @property
    def prose(self) -> str:
        """The text without its code blocks."""
        return _BLOCK_OR_HEADING.sub(lambda match: match[0] if match[3] else "", self.text)

    @property
    def console_steps(self) -> list[tuple[str, str]]:
        """Each command in the page's `console` blocks, with the output that is shown for it."""
        session = "".join(block.text for block in self.examples if block.language == "console")
        before, *parts = re.split(r"(?m)^\$ (.*)\n", session)
        assert not before, f"a console block of {self.name} must start with a command"
        assert parts, f"{self.name} has no console block"
        return list(zip(parts[::2], parts[1::2], strict=True))


def read_page(name: str) -> Page:
    text = (ROOT / name).read_text(encoding="utf-8")
    headings: list[str] = []
    examples: list[Example] = []
    for match in _BLOCK_OR_HEADING.finditer(text):
        if match[3]:
            headings.append(match[3])
        else:
            line = text.count("\n", 0, match.start(2)) + 1
            examples.append(Example(name, headings[-1] if headings else "", line, match[1], match[2]))
    return Page(name, text, tuple(headings), tuple(examples))


PAGES = {
    name: read_page(name) for name in map(name_of, [*sorted(ROOT.glob("*.md")), *sorted(ROOT.glob("docs/**/*.md"))])
}
"""Every page, by its path in the repository."""

MANUAL = [page for name, page in PAGES.items() if name != "CHANGELOG.md"]
"""The pages that describe the current version."""


@cache
def manual_text() -> str:
    """Return the text of the whole manual."""
    return "\n".join(page.text for page in MANUAL)


def examples(language: str | None = None) -> list[Example]:
    """Return all the examples in the manual, or those in one language."""
    return [block for page in MANUAL for block in page.examples if language in (None, block.language)]


def example(*snippets: str, language: str | None = None) -> Example:
    """Return the first example that contains all the snippets."""
    for block in examples(language):
        if all(snippet in block.text for snippet in snippets):
            return block
    raise LookupError(f"no example contains {snippets}; if it was rewritten, update the test that looks for it")


def page_with(snippet: str) -> Page:
    """Return the first page that contains the snippet."""
    for page in MANUAL:
        if snippet in page.text:
            return page
    raise LookupError(f"no page contains {snippet!r}; if it was rewritten, update the test that looks for it")


def run(
    blocks: Iterable[Example], names: dict[str, Any], endpoints: str, *, patient: bool = False
) -> dict[Example, str]:
    """Run Python examples in order with the globals `names`, and return what each one printed.

    The endpoints in the examples are replaced with `endpoints`. A traceback shows the line on the page.
    With `patient`, the two seconds of a web request become a minute, so that a stall cannot end them.
    """
    printed = {}
    for block in blocks:
        source = "\n" * (block.line - 1) + _ENDPOINTS.sub(endpoints, block.text)
        if patient:
            source = re.sub(r"timeout=2\b", "timeout=60", source)
        with redirect_stdout(StringIO()) as output:
            exec(compile(source, str(ROOT / block.page), "exec"), names)
        printed[block] = output.getvalue()
    return printed
