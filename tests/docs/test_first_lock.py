"""The examples that use a local directory run as pasted, with no server and no other settings."""

import os
import re
import subprocess
import sys

import pytest

from lessor.transport.local.directory import LocalDirectory

from . import manual
from .output import to_pattern

LOCAL = [block for block in manual.examples("python") if 'print("fencing token:"' in block.text]
AS_SHIPPED = (pytest.mark.default_timeouts, pytest.mark.progress_messages)
"""The README's example must work without the patience of the tests."""


def test_the_first_example_of_the_readme_needs_no_server():
    assert next(block for block in manual.PAGES["README.md"].examples if block.language == "python") in LOCAL


def test_no_example_configures_a_directory():
    """The directory would win over the LESSOR_ENDPOINTS that the program gets in production."""
    assert [page.name for page in manual.MANUAL if any('configure("local:' in it.text for it in page.examples)] == []


@pytest.mark.parametrize(
    "block",
    [
        pytest.param(block, id=block.page, marks=AS_SHIPPED if block.page == "README.md" else pytest.mark.slow)
        for block in LOCAL
    ],
)
def test_the_example_runs_as_pasted(block, tmp_path):
    [export] = [other.text for other in block.section() if other.language == "sh" and other.line < block.line]
    assert '"local:$PWD/locks"' in export, "the test stops only the node of this directory"
    environment = dict(os.environ)
    environment["LESSOR_IDLE_TIMEOUT"] = "60"  # in case the test run is killed
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    try:
        done = subprocess.run(
            ["sh", "-c", export + 'exec "$0" -i', sys.executable],
            input=block.text + "\n",
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=True,
        )
    finally:
        if directory.is_running():
            directory.stop(retire=True)
    assert "fencing token: " in done.stdout, done.stderr
    assert re.fullmatch(to_pattern(block.output), done.stdout)
    assert "Traceback" not in done.stderr
