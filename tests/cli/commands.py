"""Runs `lessor` commands for tests, in this process or in a new one."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from lessor.cli.app import main

from ..support.children import as_from_a_terminal
from ..support.processes import gone
from ..support.waiting import until

_silent = socket.socket()
_silent.bind(("127.0.0.1", 0))
NOBODY = f"tcp://127.0.0.1:{_silent.getsockname()[1]}"
"""An endpoint without a node: the port is bound but does not listen, so it refuses every connection."""

UNKNOWN_HOST = "nosuch" * 11
"""A name that is too long for DNS, so no name server is asked."""


@dataclass(frozen=True, slots=True)
class Done:
    """The result of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        assert self.out, f"the command printed nothing, and ended with {self.code}: {self.err}"
        return json.loads(self.out)


Run = Callable[..., Done]


def run_main(capfd: pytest.CaptureFixture[str], *arguments: str) -> Done:
    """Run a command in this process. The SystemExit of argparse counts as an exit code."""
    capfd.readouterr()
    try:
        code = main(arguments)
    except SystemExit as ended:
        code = int(ended.code or 0)
    captured = capfd.readouterr()
    return Done(code, captured.out, captured.err)


def lessor_process(
    *arguments: str, options: tuple[str, ...] = (), before: tuple[str, ...] = (), **settings: Any
) -> "subprocess.Popen[str]":
    """Start `python -m lessor`, with `options` for Python; `before` is a command that runs it, such as `unshare`."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | settings
    with as_from_a_terminal():
        return subprocess.Popen([*before, sys.executable, *options, "-m", "lessor", *arguments], text=True, **streams)


def run_process(*arguments: str, timeout: float = 120, **settings: Any) -> Done:
    """Run `python -m lessor` to its end, as `lessor_process` starts it."""
    return finish(lessor_process(*arguments, **settings), timeout)


def finish(process: "subprocess.Popen[str]", timeout: float = 120) -> Done:
    with process:
        try:
            out, err = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
    return Done(process.returncode, out or "", err or "")


def read_until(process: "subprocess.Popen[str]", words: str) -> str:
    """Read the stderr of a process up to the line with these words."""
    assert process.stderr is not None
    seen = ""
    for line in process.stderr:
        seen += line
        if words in line:
            return seen
    raise AssertionError(f"the process ended without printing {words!r}:\n{seen}")


def written(path: Path) -> str:
    """Wait until a file has a complete line, and return its text."""

    def whole() -> str | None:
        text = path.read_text() if path.exists() else ""
        return text if text.endswith("\n") else None

    return until(whole, f"{path} is written")


def of_this_machine(pattern: str) -> list[int]:
    """Return the running processes of this machine with `pattern` in their command line, except this one."""
    found = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = entry.read_bytes()
        except OSError:
            continue
        pid = int(entry.parent.name)
        if pattern.encode() in words and pid != os.getpid() and not gone(pid):
            found.append(pid)
    return found
