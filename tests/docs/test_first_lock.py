"""The examples that use a local directory run as pasted, with no server and no other settings."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from lessor.transport.local.directory import LocalDirectory

from . import manual
from .output import to_pattern

LOCAL = [block for block in manual.examples("python") if 'print("fencing token:"' in block.text]
LOCAL = [block for block in LOCAL if block.page != "README.md"]


@contextmanager
def local_environment(folder):
    """Yield the environment for an example whose home is `folder`, and stop the node of `~/locks` afterwards."""
    directory = LocalDirectory(folder.resolve() / "locks")
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    try:
        # The idle timeout matters if the test run is killed. A terminal would show each line at once.
        yield os.environ | {"LESSOR_IDLE_TIMEOUT": "60", "PYTHONUNBUFFERED": "1", "PATH": path, "HOME": str(folder)}
    finally:
        if directory.is_running():
            directory.stop(retire=True)


@pytest.mark.default_timeouts
@pytest.mark.progress_messages
def test_the_quick_start_takes_turns_without_a_server_or_the_patience_of_the_tests(tmp_path):
    script, commands, *_ = manual.PAGES["README.md"].examples
    (tmp_path / "report.py").write_text(script.text, encoding="utf-8")
    with local_environment(tmp_path) as environment:
        done = subprocess.run(
            ["sh", "-c", commands.text],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=True,
        )
    assert done.stdout == commands.output, done.stderr
    assert (tmp_path / "locks").is_dir()
    assert "Traceback" not in done.stderr


def test_no_example_configures_a_directory():
    """The directory would win over the LESSOR_ENDPOINTS that the program gets in production."""
    assert [page.name for page in manual.MANUAL if any('configure("local:' in it.text for it in page.examples)] == []


@pytest.mark.deep
@pytest.mark.parametrize("block", LOCAL, ids=lambda block: block.page)
def test_the_example_runs_as_pasted(block, tmp_path):
    [export] = [other.text for other in block.section() if other.language == "sh" and other.line < block.line]
    assert "=local:~/locks " in export, "the test stops only the node of this directory"
    with local_environment(tmp_path) as environment:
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
    assert "fencing token: " in done.stdout, done.stderr
    assert re.fullmatch(to_pattern(block.output), done.stdout)
    assert "Traceback" not in done.stderr
