"""Golden-file tests of key protocol exchanges. Each file must match the output of its commands exactly.

`pytest tests/scenarios --rewrite` updates the files; then review the diff. script.py describes the language.
"""

import difflib
import re
from pathlib import Path

import pytest

from .script import run

FILES = sorted(Path(__file__).parent.glob("*.txt"))
READ = {path.stem: path.read_text(encoding="utf-8") for path in FILES}


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_each_scenario_has_the_output_of_its_commands(path: Path, rewrite: bool) -> None:  # noqa: FBT001 - a fixture
    text = READ[path.stem]
    now = run(text)
    if rewrite:
        path.write_text(now, encoding="utf-8")
    elif now != text:
        diff = difflib.unified_diff(text.splitlines(), now.splitlines(), path.name, "now", lineterm="", n=5)
        pytest.fail("\n".join(diff), pytrace=False)


@pytest.mark.parametrize("name", READ)
def test_each_scenario_starts_with_its_purpose_and_names_a_guarantee(name: str) -> None:
    opening, _, _ = READ[name].partition("\n> ")
    first = opening.split("\n", maxsplit=1)[0]
    assert re.search(r"[.:)]$", first), first
    assert re.search(r"\bP([1-9]|1[01])\b", opening), f"{name} cites no promise"
    assert max(map(len, READ[name].splitlines())) <= 120


def test_the_list_of_scenarios_is_complete() -> None:
    assert len(FILES) >= 20


def test_rewriting_replaces_the_output_and_keeps_the_prose() -> None:
    text = "What it shows.\n\n> nodes 1\n    n7 leads under 9.9\n\nMore of it.\n\n> flight\n    n1->n2 nothing\n"
    now = run(text)
    assert now.startswith("What it shows.\n\n> nodes 1\n    n1 prepares 1.1\n    n1 leads under 1.1\n")
    assert now.endswith("\n\nMore of it.\n\n> flight\n")
    assert run(now) == now


@pytest.mark.parametrize(
    "command",
    ["nonsense", "deliver n1->n2 Accept", "drop Fetch", "alice nonsense", "alice acquire x tll=3s", "free n1->n2"],
)
def test_an_unknown_command_cannot_be_rewritten(command: str) -> None:
    with pytest.raises(ValueError, match=r".") as caught:
        run(f"> cluster 3 alice\n> {command}\n")
    assert caught.value.__notes__ == [f"in line 2: > {command}"]


def test_a_limit_changed_by_a_scenario_is_restored_afterwards() -> None:
    busy = READ["client_busy"]
    assert run(busy) == run(busy)
    calm = run(busy.replace("> limit GATEWAY_IN_FLIGHT_MAX 1\n", "").replace("> deliver n1->bob\n", ""))
    assert "Busy #" not in calm
