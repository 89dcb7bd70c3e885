"""The part of the tests that `.ci/run` selects."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from ..conftest import pytest_collection_modifyitems
from ..sim.mutants.registry import MUTANTS
from ..sim.test_mutants import select_mutants
from ..support.project import ROOT

needs_git = pytest.mark.skipif(shutil.which("git") is None, reason="Git is not installed")


def run(*command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], **variables}  # Git's hooks set variables that name the real repository
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def choose(checkout: Path, parts: str = "4", **variables: str) -> subprocess.CompletedProcess[str]:
    return run("bash", checkout / ".ci" / "test-part", parts, **variables)


def set_head(repository: Path, prefix: str) -> None:
    assert run("git", "init", repository).returncode == 0
    (repository / ".git" / "HEAD").write_text(prefix.ljust(40, "f") + "\n")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    shutil.copytree(ROOT / ".ci", tmp_path / "checkout" / ".ci")
    return tmp_path / "checkout"


@needs_git
@pytest.mark.parametrize(("commit", "part"), [("00000008", 1), ("abcdef01", 2), ("0912345a", 3), ("ffffffff", 4)])
def test_the_commit_selects_the_part(checkout: Path, commit: str, part: int) -> None:
    set_head(checkout, commit)
    chosen = choose(checkout)
    assert (chosen.stdout, f"part {part} of 4" in chosen.stderr, commit in chosen.stderr) == (f"{part}\n", True, True)


@needs_git
def test_the_checkout_may_belong_to_another_user(checkout: Path) -> None:
    set_head(checkout, "abcdef01")
    assert "abcdef01" in choose(checkout, GIT_TEST_ASSUME_DIFFERENT_OWNER="1").stderr


@needs_git
def test_a_checkout_without_git_gets_a_random_part_even_inside_another_repository(checkout: Path) -> None:
    set_head(checkout.parent, "abcdef01")
    chosen = choose(checkout)
    assert (int(chosen.stdout) in range(1, 5), "at random" in chosen.stderr) == (True, True)


@needs_git
def test_an_explicit_part_overrides_the_commit(checkout: Path) -> None:
    set_head(checkout, "abcdef01")
    assert choose(checkout, LESSOR_TEST_PART="4").stdout == "4\n"


@pytest.mark.parametrize(
    ("parts", "part", "culprit"),
    [("4", "0", "PART"), ("4", "5", "PART"), ("4", "x", "PART"), ("0", "1", "PARTS"), ("x", "1", "PARTS")],
)
def test_an_impossible_choice_is_refused(checkout: Path, parts: str, part: str, culprit: str) -> None:
    chosen = choose(checkout, parts, LESSOR_TEST_PART=part)
    assert (chosen.returncode, chosen.stdout, f"LESSOR_TEST_{culprit} " in chosen.stderr) == (2, "", True)


def test_every_test_is_in_exactly_one_part(monkeypatch: pytest.MonkeyPatch) -> None:
    tests = [Mock(nodeid=f"test_{number}", get_closest_marker=lambda _: None) for number in range(100)]
    tests += [Mock(nodeid=f"root_{file}::{number}", path=Path(file)) for file in "abcd" for number in range(3)]

    def select(part: int) -> list[str]:
        monkeypatch.setenv("LESSOR_TEST_PART", str(part))
        monkeypatch.setenv("LESSOR_TEST_PARTS", "4")
        items: list[pytest.Item] = [*tests]
        pytest_collection_modifyitems(items)
        return [item.nodeid for item in items]

    selected = [name for part in range(1, 5) for name in select(part)]
    assert sorted(selected) == sorted(item.nodeid for item in tests)
    assert [name for name in select(2) if name.startswith("root")] == ["root_b::0", "root_b::1", "root_b::2"]
    for part in (0, 5):
        with pytest.raises(pytest.UsageError):
            select(part)


def test_every_mutant_is_in_exactly_one_part(monkeypatch: pytest.MonkeyPatch) -> None:
    def select(every: int, part: int) -> list[str]:
        monkeypatch.setenv("LESSOR_MUTANTS_EVERY", str(every))
        monkeypatch.setenv("LESSOR_TEST_PART", str(part))
        return select_mutants()

    assert sorted(name for part in range(1, 17) for name in select(16, part)) == sorted(MUTANTS)
    assert select(1, 3) == list(MUTANTS)  # that part is meant for the other stages


@pytest.mark.slow
def test_the_lost_updates_on_postgresql_are_neither_sampled_nor_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "export LESSOR_TEST_NEEDS_POSTGRESQL=1" in (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    monkeypatch.setenv("LESSOR_TEST_NEEDS_POSTGRESQL", "1")
    program = "import pytest, tests.support.postgres as postgres; postgres.programs = lambda: None; pytest.main()"
    arguments = ["-p", "no:cacheprovider", "-x", "--tb=line", "-m", "not deep", "tests/adapters/test_lost_updates.py"]
    output = subprocess.check_output([sys.executable, "-c", program, *arguments], cwd=ROOT, text=True)
    assert "no PostgreSQL server is installed" in output
    assert "1 failed" in output
