"""Runs the manual's tests that skip time, as a user would. freezegun must not patch the modules of this process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from .manual import example


@pytest.mark.slow
def test_the_examples_pass(tmp_path: Path) -> None:
    pytest.importorskip("freezegun")
    pytest.importorskip("time_machine")
    run_tests(tmp_path, "\n".join(block.text for block in example("def send_digest").section()))


@pytest.mark.slow
def test_the_service_with_plans_passes_its_tests(tmp_path: Path) -> None:
    (tmp_path / "service.py").write_text(example("CALLS_A_DAY =").text, encoding="utf-8")
    run_tests(tmp_path, example("# test_service.py\n").text)


def run_tests(tmp_path: Path, source: str) -> None:
    (tmp_path / "test_it.py").write_text(source, encoding="utf-8")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-W", "error", "-p", "lessor.testing.pytest_plugin"],
        cwd=tmp_path,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
        | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},  # the other plugins are slow to import
        capture_output=True,
        text=True,
        check=False,
    )
    assert f" {source.count('def test_')} passed in " in done.stdout, done.stdout + done.stderr
    assert done.returncode == 0
