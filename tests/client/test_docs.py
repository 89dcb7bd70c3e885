"""The Python examples in README.md, docs/client.md and docs/leases.md run; docs/leases.md lists every state."""

import re

import pytest

import lessor

from ..support.project import ROOT

LEASES = (ROOT / "docs/leases.md").read_text(encoding="utf-8")


def blocks(page: str) -> list[str]:
    text = (ROOT / page).read_text(encoding="utf-8")
    return re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)


@pytest.mark.parametrize(("page", "count"), [("README.md", 1), ("docs/client.md", 7), ("docs/leases.md", 2)])
def test_the_examples_run(page: str, count: int) -> None:
    found = blocks(page)
    assert len(found) == count
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
        names = {"client": client, "lessor": lessor, "endpoints": node.endpoints}
        for block in found:
            exec(block, names)
        assert client.leases() == []
        names["client"].close()


def test_the_register_example_prints_the_documented_output(capsys: pytest.CaptureFixture[str]) -> None:
    (block,) = (block for block in blocks("docs/client.md") if "read_register" in block)
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
        exec(block, {"client": client})
    assert capsys.readouterr().out == "b'day 6'\n"


def test_the_table_of_runtimes_names_existing_test_files() -> None:
    page = (ROOT / "docs/runtimes.md").read_text(encoding="utf-8")
    rows = page.split("## Supported runtimes")[1].split("\n\n")[1].splitlines()[2:]
    named = [re.findall(r"`(tests/(?:client|frameworks)/\S+\.py)`", row) for row in rows]
    assert rows
    assert all(named), "each row has a test of the client"
    assert [path for paths in named for path in paths if not (ROOT / path).is_file()] == []


def test_every_state_and_loss_is_documented() -> None:
    for word in [*lessor.LeaseState, *lessor.Loss]:
        assert f"| `{word.name}` |" in LEASES


def test_the_pages_name_every_public_method_and_error() -> None:
    pages = ("client", "embedding", "leases", "recipes", "security")
    text = "".join((ROOT / f"docs/{page}.md").read_text(encoding="utf-8") for page in pages)
    offered = [name for owner in (lessor.Client, lessor.Lease, lessor.Transaction) for name in vars_of(owner)]
    offered += [name for name in lessor.__all__ if is_error(getattr(lessor, name))]
    assert len(offered) > 100
    documented_otherwise = {"why_lost", "ask"}  # the reason as a sentence; internal to `transact`
    assert [name for name in offered if not re.search(rf"\b{name}\b", text) and name not in documented_otherwise] == []


def vars_of(owner: type) -> list[str]:
    return [name for name in dir(owner) if not name.startswith("_")]


def is_error(offered: object) -> bool:
    return isinstance(offered, type) and issubclass(offered, Exception)
