"""docs/proof.md lists every mutant, checker, interesting state and scenario of the simulator."""

from pathlib import Path

from .actors.mutants import MUTANTS as SHELLS_MUTANTS
from .checkers.catalogue import ALL
from .exhaustive import SHOWN
from .full_model import version_mutants  # noqa: F401 - they register their mutants
from .full_model.sometimes import WIDE_SOMETIMES
from .mutants import careless, clock, event, hostile, member, older_copy, outdated, replacement, serving, snapshot  # noqa: F401 - they register their mutants
from .mutants.registry import MUTANTS
from .sometimes import SOMETIMES

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "proof.md").read_text()
ROWS = [line for line in PAGE.splitlines() if line.startswith("| `")]


def test_the_table_of_mutants_is_current() -> None:
    rows = [row for row in ROWS if row.count("|") == 6]
    assert len(rows) == len(MUTANTS)
    missing = [mutant.row for mutant in MUTANTS.values() if not any(row.startswith(mutant.row) for row in rows)]
    assert not missing, "these rows must start like this:\n" + "\n".join(missing)


def test_every_checker_and_every_bug_of_shells_and_small_worlds_is_named() -> None:
    for checker in ALL:
        assert f"`{checker.__name__}`" in PAGE
    for name in SHELLS_MUTANTS:
        assert f"`{name}`" in PAGE
    for shown in SHOWN:
        assert shown.mutant in PAGE


def test_every_interesting_state_is_named() -> None:
    page = " ".join(PAGE.split())
    assert not [mark for mark in (*SOMETIMES, *WIDE_SOMETIMES) if mark not in page]


def test_every_scenario_is_in_the_table() -> None:
    shown = {row.split("`")[1] for row in ROWS if row.count("|") == 4}
    scenarios = {path.stem for path in (ROOT / "tests" / "scenarios").glob("*.txt")}
    assert scenarios
    assert not scenarios - shown
