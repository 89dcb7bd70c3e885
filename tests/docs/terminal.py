"""Runs the commands of a `console` block, and compares what they print with what the manual shows."""

import os
import re
import shlex
import signal
import subprocess
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from io import StringIO
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from lessor.cli.app import main

from ..cli.commands import lessor_process, run_process
from ..support.progress import without_progress
from ..support.waiting import until

READ_ONLY = ("ls", "show", "status", "doctor")
UNTIL_INTERRUPTED = ("serve", "watch", "hold")
PLACEHOLDER = re.compile(r"\bh[1-5]\b|:7411\b|(?<!\S)/var/lib/")

DURATION = r"(?:[\d.]+(?:ms|[smhd]))+\b"
VARYING = {
    r"^…\n": r"(?:.*\n)+",
    r"…": r".*",
    r"\d{4}-\d\d-\d\d[ T][\d:]{8}(?:\.\d{3})?": r"[\d-]+[ T][\d:.]+",
    r"(?<=before-restore-)[\d-]+": r"[\d-]+",
    r"^[\d:]{8}\.\d{3}": r"[\d:.]+",  # the time in `lessor watch`
    r"(?<=ballot )[\d.]+|(?<=up to )\d+(?= s\b)": r"[\d.]+",
    r"\d:\d\.\d +1 +\d+ +\d+": r"[\d:.]+ +1 +\d+ +\d+",  # the ballot, the leader and the slots in `lessor status`
    rf"\b{DURATION}": DURATION,
    r"\b\d{16}\b|(?<=--token )\d+|(?<=slot )\d+|[\d,]+(?= bytes)": r"[\d,]+",
    r"\b74[123]1\b": r"\d+",
    r"  +": r" +",
}
"""What may differ from the manual, and the pattern for it. Everything else, including every count, must be the same."""


def is_as_shown(shown: str, printed: str) -> bool:
    alternatives = "|".join(f"({varying})" for varying in VARYING)
    patterns = list(VARYING.values())

    def translate(match: re.Match[str]) -> str:
        return patterns[match.lastindex - 1] if match.lastindex else re.escape(match[0])

    return re.fullmatch(re.sub(f"(?m){alternatives}|.", translate, shown), printed) is not None


def is_in_log(shown: str, log: str) -> bool:
    """Return whether the log has each line that is shown. What else a node logs depends on the machine."""
    return all(any(is_as_shown(line, logged) for logged in log.splitlines()) for line in shown.splitlines())


def run(command: str, *, confirm: bool = False) -> str:
    """Return what a command shows in a terminal, without the progress reports that a slow machine adds."""
    program, *arguments = shlex.split(command)
    assert program == "lessor"
    if arguments[0] == "lock":  # it takes over the signals and the children of its process
        return without_progress(run_process(*arguments, stderr=subprocess.STDOUT).out)

    def type_yes() -> str:
        screen.write("y\n")
        return "y\n"

    with redirect_stdout(StringIO()) as screen, redirect_stderr(screen), ExitStack() as stack:
        if confirm:
            stack.enter_context(patch.object(screen, "isatty", return_value=True))
            stack.enter_context(patch("sys.stdin", Mock(isatty=lambda: True, readline=type_yes)))
        main(arguments)
    return without_progress(screen.getvalue())


def replay_until_interrupted(command: str, shown: str) -> None:
    """Wait for the output of a command that keeps running, and press Ctrl-C where the manual shows `^C`."""
    assignments, _, arguments = command.partition("lessor ")
    environment = os.environ | dict(word.split("=", 1) for word in shlex.split(assignments))
    matches = is_in_log if arguments.startswith("serve") else is_as_shown
    before, interrupt, after = shown.partition("^C")
    screen = Path("screen.txt")

    def read() -> str:
        return without_progress(screen.read_text(encoding="utf-8"))

    with (
        screen.open("wb") as file,
        lessor_process(*shlex.split(arguments), stdout=file, stderr=file, env=environment) as process,
    ):
        try:
            with suppress(AssertionError):  # the assertion below shows the output
                until(lambda: process.poll() is not None or matches(before, read()), "the output is complete")
            assert process.poll() is None, read()
            assert matches(before, read()), f"$ {command}\n{read()}"
            if interrupt:
                process.send_signal(signal.SIGINT)
                process.wait(60)
                assert matches(before + after, read()), f"$ {command}\n{read()}"
        finally:
            process.kill()


class Terminal(ExitStack):
    """The reader's terminal. Closing it stops whatever a scene has started."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.monkeypatch = monkeypatch
        self.is_cluster = False
        self.stand_ins = {"/var/lib/lessor": "data", "--bind '*'": "--bind 127.0.0.1 --join"}
        """The manual's paths, addresses and tokens, and what replaces them in commands and in their output."""

    def export(self, **variables: str) -> None:
        for name, value in variables.items():
            self.monkeypatch.setenv(name, value)

    def replay(self, command: str, shown: str) -> None:
        for documented, actual in self.stand_ins.items():
            command, shown = command.replace(documented, actual), shown.replace(documented, actual)
        subcommand = command.partition("lessor ")[2].split()[0]
        if subcommand != "restore":  # it only records the addresses
            assert not PLACEHOLDER.search(command), f"the scene must replace the manual's hosts and paths: {command}"
        if subcommand in UNTIL_INTERRUPTED:
            replay_until_interrupted(command, shown)
            return
        printed = ""

        def attempt() -> bool:
            nonlocal printed
            if self.is_cluster:  # node 1 leads in the manual, and a stall can cause an election at any time
                run("lessor leader transfer --to 1")
            printed = run(command, confirm="[y/N] y\n" in shown)
            return is_as_shown(shown, printed) or subcommand not in READ_ONLY

        with suppress(AssertionError):  # the assertion below shows the output
            until(attempt, "the nodes have settled", interval=0.5)
        assert is_as_shown(shown, printed), f"$ {command}\n{printed}"
