"""The pages, headings and files that the documentation and the sources refer to exist."""

import re
from pathlib import Path

import pytest

from ..support.project import PACKAGES, ROOT, name_of, project_files
from .manual import PAGES

LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)")
FILE = re.compile(rf"`((?:{'|'.join([*PACKAGES, 'tests', 'bench', 'examples'])})/[\w/*.-]*)`")
CITATION = re.compile(r"""\b(docs/[\w/-]+\.md)(?:#([\w-]+))?(?:[,.]? "([^"]+)"(?: and "([^"]+)")?)?""")


def anchors(page: str) -> set[str]:
    """Return the anchors that GitHub gives to the headings of a page."""
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in PAGES[page].headings}


def links(page: str) -> list[tuple[Path, str]]:
    """Return the target and the anchor of each link within the repository."""
    path = ROOT / page
    return [((path.parent / name).resolve() if name else path, to) for name, to in LINK.findall(PAGES[page].prose)]


@pytest.mark.parametrize("page", PAGES)
def test_linked_pages_and_headings_exist(page: str) -> None:
    for target, anchor in links(page):
        assert target.exists()
        assert not anchor or anchor in anchors(name_of(target)), f"{name_of(target)}#{anchor}"


@pytest.mark.parametrize("page", PAGES)
def test_a_link_into_the_api_reference_names_its_target(page: str) -> None:
    """The site can only resolve a label that is a public name. Any other link ends at the overview."""
    labels = re.findall(r"\[([^\]]+)\]\((?:[\w./]*/)?api\.md\)", PAGES[page].prose)
    assert [label for label in labels if not re.fullmatch(r"`lessor[\w.]*`|API\sreference|Python API", label)] == []


def test_an_index_links_to_every_page() -> None:
    manual = {page for page in PAGES if page.startswith("docs/")}
    linked = {name_of(target) for page in manual if page.endswith("/README.md") for target, _ in links(page)}
    assert manual - linked <= {"docs/README.md"}


@pytest.mark.parametrize("page", PAGES)
def test_named_files_exist(page: str) -> None:
    assert [name for name in FILE.findall(PAGES[page].text) if not list(ROOT.glob(name))] == []


@pytest.mark.slow
def test_pages_and_headings_cited_in_the_sources_exist() -> None:
    citations = [
        (name_of(path), *citation)
        for path in project_files()
        if path.suffix not in {".md", ".png", ".bin"} and not path.is_relative_to(ROOT / "tests/released/examples")
        for citation in CITATION.findall(path.read_text(encoding="utf-8", errors="replace"))
    ]
    assert citations
    broken = [
        (source, page, anchor, *headings)
        for source, page, anchor, *headings in citations
        if page not in PAGES or not {anchor} <= {"", *anchors(page)} or not {*headings} <= {"", *PAGES[page].headings}
    ]
    assert broken == []
