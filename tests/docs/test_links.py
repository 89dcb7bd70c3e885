"""The pages, headings and files that the documentation and the sources refer to exist."""

import re
from pathlib import Path

import pytest

from ..support.project import PACKAGES, ROOT, name_of, project_files
from .manual import PAGES

LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)")
FILE = re.compile(rf"`((?:{'|'.join([*PACKAGES, 'tests', 'bench', 'examples'])})/[\w/*.-]*)`")
HEADINGS = r'"[A-Z`][^"]+"(?: and "[^"]+")?'
CITATION = re.compile(rf"(?:({HEADINGS}) (?:in|of) )?\b(docs/[\w/-]+\.md)(?:#([\w-]+))?(?:[,.]? ({HEADINGS}))?")
VAGUE_CITATION = re.compile(rf"{HEADINGS} (?:in|of) the (?:manual|guide|docs)")
STRING_BREAK = re.compile(r"""["']\n\s*f?["']""")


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


def list_broken_citations(text: str) -> list[str]:
    text = re.sub(r"\s*\n\s*(?:# )?", " ", STRING_BREAK.sub("", text)).replace('\\"', '"')
    broken = VAGUE_CITATION.findall(text)
    for citation in CITATION.finditer(text):
        before, page, anchor, after = citation.groups("")
        headings = {*re.findall(r'"(.+?)"', before + after)}
        if page not in PAGES or anchor not in {"", *anchors(page)} or not headings <= {*PAGES[page].headings}:
            broken.append(citation[0])
    return broken


@pytest.mark.parametrize(
    "text",
    [
        "see docs/operations/nowhere.md",
        "see docs/operations/local.md#nowhere",
        '(docs/operations/local.md, "Errors" and "Nowhere")',
        """f"to restore "\n    'one, see "Nowhere" in docs/operations/local.md'""",
        '"see docs/operations/"\n    "nowhere.md"',
        '# see "Errors" in the manual',
    ],
)
def test_each_kind_of_broken_citation_is_found(text: str) -> None:
    assert len(list_broken_citations(text)) == 1


@pytest.mark.slow
def test_pages_and_headings_cited_in_the_sources_exist() -> None:
    broken = [
        (name_of(path), citation)
        for path in project_files()
        if path.suffix not in {".md", ".png", ".bin"} and path != Path(__file__).resolve()
        if not path.is_relative_to(ROOT / "tests/released/examples")
        for citation in list_broken_citations(path.read_text(encoding="utf-8", errors="replace"))
    ]
    assert broken == []
