"""The app's setting and plain locks work with a Django that is too old for locked transactions."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ..support.nodes import running_node
from ..support.patience import python_path


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 12), reason="these versions of Django need modules that Python has removed")
@pytest.mark.parametrize("version", ["3.2", "4.0"])
def test_plain_locks_work_and_locked_transactions_say_why_they_do_not(version: str) -> None:
    folder = Path(sys.prefix, "old-django", version)
    if not folder.is_dir():
        pytest.skip(f"Django {version} is not installed; run `make old-django`")
    program = Path(__file__).with_name("programs") / "django_plain_locks.py"
    with running_node() as node:
        done = subprocess.run(
            [sys.executable, program, node.endpoints],
            env=os.environ | {"PYTHONPATH": python_path(folder)},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
    assert done.returncode == 0, done.stderr
    outcome = json.loads(done.stdout)
    assert outcome["version"].startswith(version)
    assert (outcome["namespace"], outcome["checks without the router"]) == ("shop", ["lessor.E001"])
    assert "Django 5.2" in outcome["locked transaction"]
