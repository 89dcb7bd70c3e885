"""Runs `lessor` commands in the test process or in a subprocess."""

import atexit
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from lessor.cli.app import main
from lessor.transport.ports import ReservedPorts

from ..support.children import default_signal_handling
from ..support.platforms import require_linux
from ..support.processes import has_process_exited
from ..support.waiting import until

_dead_ports = ReservedPorts(1)
atexit.register(_dead_ports.close)
DEAD_ENDPOINT = f"tcp://127.0.0.1:{_dead_ports.bases[0]}"
"""An endpoint that refuses every connection. Its port is not bound, or connections would time out on macOS."""

UNKNOWN_HOST = "nosuch" * 11
"""Too long to be a DNS label, so resolving it fails without querying a name server."""


@dataclass(frozen=True, slots=True)
class CliResult:
    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        assert self.out, f"the command printed nothing, and ended with {self.code}: {self.err}"
        return json.loads(self.out)


Run = Callable[..., CliResult]


def run_main(capfd: pytest.CaptureFixture[str], *arguments: str) -> CliResult:
    """Run a command in this process, converting argparse's SystemExit to an exit code."""
    capfd.readouterr()
    try:
        code = main(arguments)
    except SystemExit as error:
        code = int(error.code or 0)
    captured = capfd.readouterr()
    return CliResult(code, captured.out, captured.err)


def lessor_process(
    *arguments: str, options: tuple[str, ...] = (), before: tuple[str, ...] = (), **settings: Any
) -> "subprocess.Popen[str]":
    """Start `python -m lessor`. `options` go to the interpreter; `before` is a wrapper command such as `unshare`."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | settings
    with default_signal_handling():
        return subprocess.Popen([*before, sys.executable, *options, "-m", "lessor", *arguments], text=True, **streams)


def run_process(*arguments: str, timeout: float = 120, **settings: Any) -> CliResult:
    """Run `python -m lessor` to completion. Takes the same arguments as `lessor_process`."""
    return finish(lessor_process(*arguments, **settings), timeout)


def finish(process: "subprocess.Popen[str]", timeout: float = 120) -> CliResult:
    with process:
        try:
            out, err = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
    return CliResult(process.returncode, out or "", err or "")


def read_until(process: "subprocess.Popen[str]", expected: str) -> str:
    """Read a process's stderr up to and including the first line that contains `expected`."""
    assert process.stderr is not None
    output = ""
    for line in process.stderr:
        output += line
        if expected in line:
            return output
    raise AssertionError(f"the process ended without printing {expected!r}:\n{output}")


def wait_for_file(path: Path) -> str:
    """Wait until a file has a complete line, and return its text."""

    def read_complete() -> str | None:
        text = path.read_text() if path.exists() else ""
        return text if text.endswith("\n") else None

    return until(read_complete, f"{path} is written")


def find_processes(pattern: str) -> list[int]:
    """Return the PIDs of other running processes whose command line contains `pattern`."""
    require_linux("/proc")
    pids = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            cmdline = entry.read_bytes()
        except OSError:
            continue
        pid = int(entry.parent.name)
        if pattern.encode() in cmdline and pid != os.getpid() and not has_process_exited(pid):
            pids.append(pid)
    return pids


@contextmanager
def serving(*arguments: str, **settings: Any) -> "Iterator[subprocess.Popen[str]]":
    """Run a node during the block, and kill it at the end if it still runs."""
    process = lessor_process(*arguments, **settings)
    try:
        read_until(process, " listens at ")
        yield process
    finally:
        process.kill()
        finish(process)
