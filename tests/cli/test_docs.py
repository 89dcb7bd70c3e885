"""Checks the commands, links, file names and quoted messages in the documentation."""

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.cli.app import build_parser
from lessor.cli.parser import split_command

from ..support.project import PACKAGES, ROOT, project_files, python_files
from .commands import Run
from .test_options import commands

DOCS = sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md"))
PAGES = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", *DOCS]
TROUBLESHOOTING = "docs/operations/troubleshooting.md"
QUOTED = re.compile(r"`([^`]+)`")
BLOCK = re.compile(r"^```[a-z]*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
CLUSTER = "1=tcp://127.0.0.1:7411,2=tcp://127.0.0.1:7421,3=tcp://127.0.0.1:7431"


def blocks(page: str, after: str = "") -> Iterator[str]:
    text = (ROOT / page).read_text(encoding="utf-8")
    return (match[1] for match in BLOCK.finditer(text, text.index(after)))


def split_arguments(line: str) -> list[str]:
    """Return the arguments that a shell would pass to `lessor`, without comments, pipes and jobs."""
    line = re.split(r" \|\|? | [<>]| {2,}(?=[^-])| #|&$", line)[0]
    return shlex.split(line.replace("$CLUSTER", CLUSTER))[1:]


def documented_commands() -> Iterator[tuple[str, str]]:
    for page in PAGES:
        for block in blocks(page):
            yield from ((page, line) for line in block.splitlines() if line.startswith("lessor "))


def help_examples() -> Iterator[tuple[str, str]]:
    for name, parser in commands().items():
        examples = (parser.epilog or "").partition("\n\n")[0]
        yield from ((name, line.strip()) for line in examples.splitlines() if line.startswith("  lessor "))


@pytest.mark.parametrize(("source", "line"), [*documented_commands(), *help_examples()])
def test_every_documented_command_line_is_valid(source: str, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NODE_ID", "CLUSTER", "DATA"):
        monkeypatch.setenv(f"LESSOR_{name}", {"NODE_ID": "1", "CLUSTER": CLUSTER, "DATA": "x"}[name])
    arguments, rest = split_command(split_arguments(line))
    options, unknown = build_parser(arguments[0]).parse_known_args(arguments)
    options.parser.assign_extra_args(options, unknown)
    options.parser.assign_trailing_args(options, rest)
    options.parser.resolve_options(options)


def test_the_documented_namespace_and_semaphore_commands_work(service: str, run: Run) -> None:
    block = iter(blocks("docs/operations/namespaces.md"))
    for lines in (next(block), next(block)):
        assert lines.count("lessor ") >= 3
        for line in lines.splitlines():
            args, rest = split_command(split_arguments(line))
            result = run(*args, "--endpoints", service, *(["--", *rest] if rest else []))
            assert result.code == 0, (line, result)


def test_the_documented_commands_break_a_lease(service: str, run: Run, client: lessor.Client) -> None:
    show, by_name, by_token = next(blocks(TROUBLESHOOTING, after="### Breaking")).splitlines()
    lease = client.acquire("nightly-report", ttl=60)
    assert run(*split_arguments(show), "--endpoints", service).code == 0
    assert run(*split_arguments(by_name), "--yes", "--endpoints", service).code == 0
    assert client.validate(lease.token) is None
    second = client.acquire("nightly-report", ttl=60)
    args = [str(second.token) if word == "41" else word for word in split_arguments(by_token)]
    assert run(*args, "--endpoints", service).code == 0
    assert client.validate(second.token) is None


LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)")


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to the headings of a page."""
    titles = re.findall(r"^#+ (.+)$", BLOCK.sub("", page.read_text(encoding="utf-8")), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES)
def test_every_link_to_a_page_or_heading_works(page: str) -> None:
    text = BLOCK.sub("", (ROOT / page).read_text(encoding="utf-8"))
    for name, anchor in LINK.findall(text):
        target = (ROOT / page).parent / name if name else ROOT / page
        assert target.exists(), name
        assert not anchor or anchor in anchors(target), f"{name}#{anchor}"


def test_the_index_links_to_every_page() -> None:
    indexes = [ROOT / "docs/README.md", ROOT / "docs/decisions/README.md"]
    linked = {index.parent / name for index in indexes for name, _ in LINK.findall(index.read_text(encoding="utf-8"))}
    assert {ROOT / page for page in DOCS} - linked == {indexes[0]}


FILE = re.compile(rf"`((?:{'|'.join([*PACKAGES, 'tests', 'bench', 'examples'])})/[\w/*.-]*)`")


@pytest.mark.parametrize("page", PAGES)
def test_every_file_that_a_page_names_exists(page: str) -> None:
    names = FILE.findall((ROOT / page).read_text(encoding="utf-8"))
    assert [name for name in names if not list(ROOT.glob(name))] == []


CITED = re.compile(r"""\b(docs/[\w/-]+\.md)(?:#([\w-]+))?(?:[,.]? "([^"]+)"(?: and "([^"]+)")?)?""")


def test_every_page_and_heading_cited_in_the_sources_exists() -> None:
    count = 0
    for path in project_files():
        if path.suffix in {".md", ".png", ".bin"}:
            continue
        for page, anchor, *headings in CITED.findall(path.read_text(encoding="utf-8", errors="replace")):
            count += 1
            titles = re.findall(r"^#+ (.+)$", (ROOT / page).read_text(encoding="utf-8"), re.MULTILINE)
            assert {heading for heading in headings if heading} <= set(titles), (path, page, headings)
            assert not anchor or anchor in anchors(ROOT / page), (path, page, anchor)
    assert count > 10


def source_strings() -> str:
    """Return every string in the sources, each on one line even if the source splits it."""
    nodes = (node for path in python_files(*PACKAGES) for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    return "\n".join(node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))


def test_messages_quoted_in_troubleshooting_exist_in_the_sources() -> None:
    text = (ROOT / TROUBLESHOOTING).read_text(encoding="utf-8")
    tables = text[text.index("## Client errors") : text.index("## Counters")]
    messages = [message for row in re.findall(r"^\| (.*?) \|", tables, re.MULTILINE) for message in QUOTED.findall(row)]
    assert len(messages) > 15
    known = source_strings()
    parts = [part for message in messages for part in re.split(r"…|\d+", message) if part.strip()]
    assert [part for part in parts if part not in known] == []
