"""The Python examples in README.md, docs/client.md and docs/leases.md run; docs/leases.md lists every state."""

import re

import pytest

import lessor

from ..support.project import ROOT

LEASES = (ROOT / "docs/leases.md").read_text(encoding="utf-8")


def blocks(page: str) -> list[str]:
    text = (ROOT / page).read_text(encoding="utf-8")
    return re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)


@pytest.mark.parametrize("page", ["README.md", "docs/client.md", "docs/leases.md"])
def test_the_examples_run(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    found = blocks(page)
    assert found
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
        monkeypatch.setattr("lessor.client.shared.settings._configured", None)
        names = {"client": client, "lessor": lessor, "endpoints": node.endpoints}
        for block in found:
            exec(block.replace("tcp://127.0.0.1:7411", node.endpoints), names)
        assert client.leases() == []
        names["client"].close()


def test_the_register_example_prints_the_documented_output(capsys: pytest.CaptureFixture[str]) -> None:
    (block,) = (block for block in blocks("docs/client.md") if "read_register" in block)
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
        exec(block, {"client": client})
    assert capsys.readouterr().out == "b'day 6'\n"


def test_every_state_and_loss_is_documented() -> None:
    for word in [*lessor.LeaseState, *lessor.Loss]:
        assert f"| `{word.name}` |" in LEASES


def test_every_method_and_error_in_the_guides_exists() -> None:
    text = "".join((ROOT / f"docs/{page}.md").read_text(encoding="utf-8") for page in ("client", "leases", "recipes"))
    named = set(re.findall(r"`(?:with )?(client|lease|lock|lessor)\.(\w+)", text))
    assert len(named) > 40
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client, client.lock("x") as lease:
        owners = {"client": client, "lease": lease, "lock": client.lock("y"), "lessor": lessor}
        assert [(owner, name) for owner, name in named if not hasattr(owners[owner], name)] == []
    errors = re.findall(r"`([A-Z][a-z]\w+)`", (ROOT / "docs/client.md").read_text().partition("## Errors")[2])
    assert errors
    assert [name for name in errors if name not in lessor.__all__] == []
