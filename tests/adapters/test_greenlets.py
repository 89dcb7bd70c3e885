"""Unless threads are patched, greenlets share a thread's connection, so a second one would look like a nested block."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("framework", ["django", "sqlalchemy"])
def test_a_greenlet_cannot_join_the_transaction_of_another(default_node, framework):  # P3
    pytest.importorskip("gevent")
    command = [
        sys.executable,
        Path(__file__).parent / "programs/shared_by_greenlets.py",
        framework,
        default_node.endpoints,
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert done.stdout.split() == ["refused"] * 3 + ["entered"] * 2, done.stderr
