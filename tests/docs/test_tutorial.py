"""Runs the tutorial as written, in one shell. Only the ports differ."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from ..cli.commands import run_process
from ..support.children import default_signal_handling
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .manual import example

pytestmark = pytest.mark.deep

END_OF_BLOCK = "--- end of block ---"

# `lessor doctor` is expected to fail: the tutorial runs it while a node is down. `wait` reports the killed processes.
REPORT_FAILURES = (
    """trap 'case $BASH_COMMAND in "lessor doctor" | wait) ;; *) echo "FAILED: $BASH_COMMAND" ;; esac' ERR\n"""
)


class Terminal:
    """A shell, and everything that it and its background jobs have printed."""

    def __init__(self, directory: Path) -> None:
        self._transcript = directory / "transcript"
        self._start = 0
        environment = dict(os.environ)
        environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment["TMPDIR"] = str(directory)
        environment["XDG_STATE_HOME"] = str(directory / "state")
        with self._transcript.open("w") as output, default_signal_handling():
            self._shell = subprocess.Popen(
                ["bash"],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
                cwd=directory,
                env=environment,
                bufsize=0,
                start_new_session=True,
            )
        self.run(REPORT_FAILURES)

    def output(self) -> str:
        """Return what has been printed since the latest block of commands was entered."""
        return self._transcript.read_bytes()[self._start :].decode(errors="replace")

    def run(self, commands: str) -> None:
        self._start = self._transcript.stat().st_size
        self._shell.stdin.write(f"{commands}echo {END_OF_BLOCK}\n".encode())
        until(lambda: END_OF_BLOCK in self.output(), f"these commands finish:\n{commands}", timeout=120)
        assert "FAILED" not in self.output()

    def expect(self, line: str) -> None:
        """Wait for a line of output. Numbers and spacing may differ, and an ellipsis stands for any text."""
        pattern = re.sub(r"(\\ )+", r"\\s*", re.sub(r"\d+", r"\\d+", re.escape(line))).replace("…", ".*")
        until(lambda: re.search(pattern, self.output()), f"the output {line!r}")

    def close(self) -> None:
        with self._shell, suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)
        print(self._transcript.read_text(errors="replace"))


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    terminal.close()


def with_ports(text: str, endpoints: dict[int, str]) -> str:
    text = text.replace("serve --dev", f"serve --dev --port {endpoints[1].rpartition(':')[2]}")
    return re.sub(r"127\.0\.0\.1:74(\d)1", lambda match: endpoints[int(match[1])].removeprefix("tcp://"), text)


def test_the_tutorial_works_as_written(terminal: Terminal, tmp_path: Path) -> None:
    endpoints = free_endpoints(3)
    for block in example("python worker.py alice").siblings():
        text = with_ports(block.text, endpoints)
        if block.language == "python":
            (tmp_path / block.file_name).write_text(text, encoding="utf-8")
        elif block.language == "sh":
            terminal.run(text)
            if "worker.py bob" in text:  # he prints that he is waiting just before he joins the queue
                until(
                    lambda: (
                        "bob" in run_process("show", "report", "--namespace", "shop", "--endpoints", endpoints[1]).out
                    ),
                    "bob is queued",
                )
        else:
            for line in text.splitlines():
                terminal.expect(line)
