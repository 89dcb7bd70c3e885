"""bench/local.py compares a local directory with a file lock."""

import re
import subprocess
import sys

import pytest

from ..support.project import ROOT

pytestmark = pytest.mark.deep


def test_each_kind_is_reported_as_a_multiple_of_filelock() -> None:
    command = [sys.executable, "-m", "bench.local", "--rounds", "1", "--pairs", "2"]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    rows = re.findall(r"^  (.+?) +[\d.]+ ms +([\d.]+)×$", done.stdout, re.MULTILINE)
    assert [kind for kind, _ in rows] == ["filelock", "local:DIR", "serve --dev"] * 3
    assert [ratio for kind, ratio in rows if kind == "filelock"] == ["1.0"] * 3
