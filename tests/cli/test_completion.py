"""Tab completion in real shells. Shells that are not installed are skipped."""

import argparse
import os
import pty
import shutil
import subprocess
from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.cli.commands.completion.command import SCRIPTS
from lessor.cli.parser import Parser

from ..support.tiers import mostly_deep
from .commands import Run
from .parsers import commands

TYPED = [
    ("ho\t x --timeo\t 0", ["hold", "x", "--timeout", "0"]),
    ("namespace cr\t x --lock-d\t 5", ["namespace", "create", "x", "--lock-delay", "5"]),
    ("serve --log-level deb\t", ["serve", "--log-level", "debug"]),
    ("serve --data ./some-f\t", ["serve", "--data", "./some-file"]),
    ("lock x -- odd-comm\t ./some-f\t", ["lock", "x", "--", "odd-command", "./some-file"]),
    ("lock -- -x -- odd-comm\t", ["lock", "--", "-x", "--", "odd-command"]),
    ("completion fi\t", ["completion", "fish"]),
]
"""Keystrokes after `lessor`, and the arguments that they complete to."""

SHELLS = {
    "bash": (["--norc", "--noprofile", "-i"], ""),
    "zsh": (["-f", "-i"], "autoload -U compinit; compinit -u -D; "),
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a file and a command to complete."""
    (tmp_path / "some-file").touch()
    os.mkfifo(tmp_path / "said")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "odd-command").write_text("#!/bin/sh\n")
    (tmp_path / "bin" / "odd-command").chmod(0o755)
    return tmp_path


def write_script(shell: str, folder: Path, run: Run) -> Path:
    """Write the completion script for `shell`, and return its path."""
    result = run("completion", shell)
    assert (result.code, result.err) == (exit_codes.OK, "")
    path = folder / f"lessor.{shell}"
    path.write_text(result.out)
    return path


def environment(folder: Path) -> dict[str, str]:
    return {"HOME": str(folder), "TERM": "dumb", "PS1": "$ ", "PATH": f"{folder}/bin:{os.environ['PATH']}"}


def require_shell(shell: str) -> str:
    return shutil.which(shell) or pytest.skip(f"{shell} is not installed")


@pytest.mark.parametrize("shell", mostly_deep(SHELLS))
@pytest.mark.slow
def test_tab_completes_what_is_typed(shell: str, folder: Path, run: Run) -> None:
    program, (options, prepare) = require_shell(shell), SHELLS[shell]
    script = write_script(shell, folder, run)
    master, terminal = pty.openpty()
    with subprocess.Popen(
        [program, *options],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        cwd=folder,
        env=environment(folder),
        start_new_session=True,
    ) as process:
        os.close(terminal)
        try:
            # A shell function stands in for the program and writes its arguments to a pipe.
            os.write(master, f"{prepare}source {script}; lessor() {{ printf '%s\\n' \"$@\" > said; }}\n".encode())
            for typed, expected in TYPED:
                os.write(master, f"lessor {typed}\n".encode())
                assert (folder / "said").read_text().splitlines() == expected
        finally:
            process.kill()
            os.close(master)


@pytest.mark.parametrize(("typed", "expected"), TYPED)
@pytest.mark.slow
def test_fish_completes(typed: str, expected: list[str], folder: Path, run: Run) -> None:
    fish = require_shell("fish")
    script = write_script("fish", folder, run)
    words = typed.rpartition("\t")[0].split()
    line = " ".join(["lessor", *expected[: len(words) - 1], words[-1]])
    command = [fish, "--no-config", "-c", f"source {script}; complete -C '{line}'"]
    result = subprocess.run(command, cwd=folder, env=environment(folder), capture_output=True, text=True, check=True)
    completions = [candidate.partition("\t")[0] for candidate in result.stdout.splitlines()]
    assert (completions, result.stderr) == ([expected[len(words) - 1]], "")


def visible_arguments(parser: Parser) -> set[str]:
    """Return the subcommands and options that the help of a command shows."""
    visible = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    return {flag for action in visible for flag in action.option_strings or action.choices or ()}


def test_bash_knows_every_command_and_option(folder: Path, run: Run) -> None:
    bash, script = require_shell("bash"), write_script("bash", folder, run)
    parsers = commands()
    calls = [
        f"COMP_WORDS=(lessor {name} ''); COMP_CWORD={len(name.split()) + 1}; _lessor; echo ${{COMPREPLY[*]}}"
        for name in parsers
    ]
    lines = "\n".join([f"source {script}", *calls])
    result = subprocess.run([bash], input=lines, capture_output=True, text=True, check=True)
    assert result.stderr == ""
    completions = [set(line.split()) for line in result.stdout.splitlines()]
    assert dict(zip(parsers, completions, strict=True)) == {
        name: visible_arguments(parser) for name, parser in parsers.items()
    }


@pytest.mark.parametrize("shell", SCRIPTS)
def test_the_help_says_how_to_install_the_script(shell: str, run: Run) -> None:
    assert f"lessor completion {shell}" in run("completion", shell, "--help").out
    assert f"  {shell} " in run("completion", "--help").out


def test_an_unknown_shell_is_refused(run: Run) -> None:
    result = run("completion", "bush")
    assert (result.code, result.out) == (exit_codes.USAGE, "")
    assert "unknown command 'bush'; did you mean `lessor completion bash`?" in result.err
