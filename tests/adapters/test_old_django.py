"""Plain locks and their checks work without the app, and with a Django that is too old for locked transactions."""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import pytest

from ..support.nodes import running_node
from ..support.patience import python_path

needs_old_python = pytest.mark.skipif(
    sys.version_info >= (3, 12), reason="these versions of Django need modules that Python has removed"
)
OLD_VERSIONS = [pytest.param(version, marks=needs_old_python) for version in ("3.2", "4.0")]


def run_program(name: str, version: str, *arguments: str) -> Any:
    """Return what a program prints as JSON. An empty version selects the installed Django."""
    folder = Path(sys.prefix, "old-django", version)
    if version and not folder.is_dir():
        pytest.skip(f"Django {version} is not installed; run `make old-django`")
    done = subprocess.run(
        [sys.executable, Path(__file__).with_name("programs") / name, *arguments],
        env=os.environ | ({"PYTHONPATH": python_path(folder)} if version else {}),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    outcome = json.loads(done.stdout)
    assert outcome.pop("version").startswith(version)
    return outcome


@pytest.mark.slow
@pytest.mark.parametrize("version", [pytest.param("", id="installed"), *OLD_VERSIONS])
def test_the_checks_need_no_app(node: Any, version: str) -> None:
    uses = ("block", "release", "once")
    assert run_program("django_without_app.py", version, node.endpoints, uuid.uuid4().hex) == {
        "imported early": [],
        "in atomic": dict.fromkeys(uses, "LockMisused"),
        "rows": 0,
        "outside": dict.fromkeys(uses, "works"),
        "in a test": dict.fromkeys(uses, "works"),
        "setting": ["ImproperlyConfigured"] * 2,
    }


@pytest.mark.slow
@pytest.mark.parametrize("version", OLD_VERSIONS)
def test_plain_locks_work_and_locked_transactions_say_why_they_do_not(version: str) -> None:
    with running_node() as node:
        outcome = run_program("django_plain_locks.py", version, node.endpoints)
    assert (outcome["namespace"], outcome["checks without the router"]) == ("shop", ["lessor.E001"])
    assert "Django 5.2" in outcome["locked transaction"]
