"""The names and messages in the manual exist in the code, and the manual mentions every public name."""

import ast
import re

import pytest

import lessor
import lessor.fencing
from lessor.core.limits import EVENTS_RETAINED, IDEMPOTENCY_KEYS_MAX
from tools import docs_reference, docs_signatures

from ..support.nodes import running_node
from ..support.project import PACKAGES, python_files
from . import options
from .manual import MANUAL, manual_text, page_with


def sections(*headings: str) -> str:
    """Return the text under these second-level headings, on whichever pages they are."""
    parts = [part for page in MANUAL for part in re.split(r"^## ", page.text, flags=re.MULTILINE)]
    matching = [part for part in parts if part.partition("\n")[0] in headings]
    assert {part.partition("\n")[0] for part in matching} == set(headings)
    return "\n".join(matching)


def test_every_state_and_loss_is_documented() -> None:
    assert [
        member for member in [*lessor.LeaseState, *lessor.Loss] if f"| `{member.name}` |" not in manual_text()
    ] == []


def test_every_recipe_is_documented() -> None:
    recipes = [name for name in vars(lessor.Client) if not name.startswith("_")]
    assert "election" in recipes
    assert [name for name in recipes if not re.search(rf"[.`]{name}\b", manual_text())] == []


def test_the_table_of_options_is_current() -> None:
    assert options.PAGE.read_text(encoding="utf-8") == options.render_page(), "run `python -m tests.docs.options`"


@pytest.mark.slow
@pytest.mark.default_timeouts
def test_the_signatures_are_current() -> None:
    page = docs_signatures.PAGE.read_text(encoding="utf-8")
    assert page == docs_signatures.render_page(), "run `python tools/docs_signatures.py`"


def test_every_object_that_links_to_the_reference_is_named_there() -> None:
    linked = set(re.findall(r"\[(`lessor[\w.]*`)\]\([\w./]*api\.md\)", manual_text()))
    page = docs_signatures.PAGE.read_text(encoding="utf-8")
    assert linked
    assert [name for name in linked if name not in page] == [], "add it to NAMES in tools/docs_signatures.py"


@pytest.mark.slow
def test_the_site_recommends_the_short_names_and_keeps_the_old_ones() -> None:
    pages = docs_reference.api_pages()
    for name in ("singleton", "aio.singleton", "semaphore", "aio.semaphore"):
        assert f"::: lessor.{name}\n" in pages["reference/api/recommended-calls.md"]
    assert "::: lessor.recipes.singleton\n" in pages["reference/api/recipes.md"]


def test_the_event_limit_is_documented() -> None:
    assert f"{EVENTS_RETAINED:,} events" in manual_text()


def test_the_limit_on_idempotency_keys_is_documented() -> None:
    assert f"| Idempotency keys per cluster | {IDEMPOTENCY_KEYS_MAX:,}" in manual_text()


def test_every_fencing_name_is_documented() -> None:
    for_implementers = {"Gate", "LeaseValidator", "Presented", "TOKEN_HEADER", "parse_token"}
    assert [name for name in set(lessor.fencing.__all__) - for_implementers if name not in manual_text()] == []


def test_every_method_in_the_client_guides_exists() -> None:
    guides = [page_with(snippet) for snippet in ("lease = client.acquire(", "lease.on_change(", "election.campaign(")]
    named = set(re.findall(r"`(?:with )?(client|lease|lock|lessor)\.(\w+)", "".join(page.text for page in guides)))
    assert named
    with running_node() as node, lessor.connect(node.endpoints) as client, client.lock("x") as lease:
        owners = {"client": client, "lease": lease, "lock": client.lock("y"), "lessor": lessor}
        assert [(owner, name) for owner, name in named if not hasattr(owners[owner], name)] == []


def test_every_error_in_the_tree_of_errors_exists_below_its_base() -> None:
    tree = page_with("```text\nLessorError\n").text.partition("```text\nLessorError\n")[2].partition("```")[0]
    bases: list[type] = [lessor.LessorError]
    for line in tree.splitlines():
        name, depth = line.split()[0], (len(line) - len(line.lstrip())) // 4
        assert name in lessor.__all__
        bases[depth:] = [getattr(lessor, name)]
        assert bases[depth - 1] in bases[depth].__bases__, name
    assert len(bases) > 1


def test_every_method_in_the_compatibility_tables_exists() -> None:
    owners = {"client": lessor.Client, "lease": lessor.Lease}
    rows = [line for line in page_with("`tryLock(").text.splitlines() if line.startswith("| ")]
    named = [name for row in rows for name in re.findall(r"\b(client|lease)\.(\w+)(?!/)", row.split("|")[2])]
    assert named
    assert [(owner, name) for owner, name in named if not hasattr(owners[owner], name)] == []


def source_strings() -> str:
    """Return every string in the sources, each on one line even if the source splits it."""
    nodes = (node for path in python_files(*PACKAGES) for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    return "\n".join(node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))


@pytest.mark.slow
def test_messages_quoted_in_troubleshooting_exist_in_the_sources() -> None:
    first_cells = re.findall(r"^\| (.*?) \|", sections("Client errors", "Node errors"), re.MULTILINE)
    messages = [message for cell in first_cells for message in re.findall(r"`([^`]+)`", cell)]
    assert messages
    known = source_strings()
    parts = [part for message in messages for part in re.split(r"…|\d+", message) if part.strip()]
    assert [part for part in parts if part not in known] == []
