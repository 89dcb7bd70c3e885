"""Tests of the installed package on Windows CPython. `.ci/wine` runs them on Linux.

Pass `--confcutdir tests/windows`, because the fixtures of the other tests need POSIX.
"""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from lessor.transport.local.directory import LocalDirectory

collect_ignore_glob = [] if sys.platform == "win32" else ["*"]


@pytest.fixture(autouse=True)
def isolated(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # under Wine, this also leaves the drive that has Linux's /proc and /dev
    for name in [name for name in os.environ if name.startswith("LESSOR_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path / "AppData"))
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed


@pytest.fixture
def directory(tmp_path):
    """The local directory `locks` in the working directory. Its node is stopped after the test."""
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    yield directory
    if directory.is_running():
        directory.stop(retire=True)


@pytest.fixture
def start():
    """Start a command with pipes, and kill it after the test."""
    with ExitStack() as stack:

        def start(*command):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            process = stack.enter_context(subprocess.Popen(command, text=True, **pipes))
            stack.callback(process.kill)
            return process

        yield start
