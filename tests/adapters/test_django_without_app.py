"""Plain locks and their checks work without the app."""

import json
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import pytest

from ..support.tiers import mostly_deep


def run_program(name: str, *arguments: str, options: tuple[str, ...] = ()) -> Any:
    """Return what a program prints as JSON."""
    done = subprocess.run(
        [sys.executable, *options, Path(__file__).with_name("programs") / name, *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
def test_the_checks_need_no_app(node: Any) -> None:
    uses = ("block", "release", "once")
    assert run_program("django_without_app.py", node.endpoints, uuid.uuid4().hex) == {
        "imported early": [],
        "in atomic": dict.fromkeys(uses, "LockMisused"),
        "rows": 0,
        "outside": dict.fromkeys(uses, "works"),
        "in a test": dict.fromkeys(uses, "works"),
        "setting": ["ImproperlyConfigured"] * 2,
    }


@pytest.mark.slow
@pytest.mark.parametrize("mode", mostly_deep(["normal", "all"]))
def test_the_first_lock_of_a_process_sees_its_writes(namespace_url: str, mode: str) -> None:
    """An import installs the check, so it must not wait until the release asks for the writes."""
    options = ("-X", f"lazy_imports={mode}")
    assert run_program("django_first_lock.py", namespace_url, options=options) == "LockMisused"


@pytest.mark.slow
def test_once_in_a_task_does_not_wait_for_the_shared_thread_but_sees_its_own_transactions(namespace_url: str) -> None:
    assert run_program("django_busy_thread.py", namespace_url) == {
        "under async_to_sync in atomic": "refused",
        "in a request's transaction": "refused",
        "beside another task's call": "ran",
        "beside its request's call": "ran",
    }
