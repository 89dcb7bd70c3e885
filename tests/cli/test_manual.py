"""The man pages match the help, and man page formatters accept them."""

import doctest
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from lessor.cli import exit_codes
from lessor.cli.app import main
from lessor.cli.commands import manual

from .commands import Run
from .parsers import commands, env_vars

MACROS = set("TH SH PP TP RS RE".split())
ESCAPES = re.compile(r"\\(?:e|-|&|f[BIR]|\((?:aq|ga|ha|ti)|\[u[0-9A-F]{4,5}\])")


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """All pages, keyed by name."""
    directory = tmp_path_factory.mktemp("manual") / "man1"
    assert main(["manual", "--write", str(directory)]) == exit_codes.OK
    return {path.stem: path for path in directory.iterdir()}


@pytest.mark.slow
def test_each_command_has_a_page_with_its_options(pages: dict[str, Path]) -> None:
    assert set(pages) == {"lessor", *["-".join(["lessor", *name.split()]) for name in commands()]}
    for name, parser in commands().items():
        page = pages["-".join(["lessor", *name.split()])].read_text()
        assert [flag for flag in env_vars(parser) if f"\\fB{flag}".replace("-", "\\-") not in page] == []


def test_a_page_has_the_order_of_the_help(pages: dict[str, Path]) -> None:
    headings = re.findall(r"^\.SH (.*)", pages["lessor-lock"].read_text(), re.MULTILINE)
    assert headings[2:7] == ["DESCRIPTION", "EXAMPLES", "OPTIONS", "NOTES", "EXIT STATUS"]


def test_the_pages_are_well_formed(pages: dict[str, Path]) -> None:
    for path in pages.values():
        text = path.read_text(encoding="ascii")
        lines = text.splitlines()
        assert {line.split()[0][1:] for line in lines if line.startswith((".", "'"))} <= MACROS
        assert "\\" not in ESCAPES.sub("", text)
        assert lines.count(".RS") == lines.count(".RE")
        assert "" not in lines


@pytest.mark.parametrize(
    "command",
    [["mandoc", "-Tlint", "-Werror"], pytest.param(["man", "--warnings=all", "--local-file"], marks=pytest.mark.deep)],
    ids=lambda command_line: command_line[0],
)
def test_programs_accept_the_pages(command: list[str], pages: dict[str, Path]) -> None:
    if not shutil.which(command[0]):
        pytest.skip(f"{command[0]} is not installed")
    result = subprocess.run(
        [*command, *pages.values()], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True
    )
    assert result.stderr == ""


def test_one_page_is_printed(run: Run, pages: dict[str, Path]) -> None:
    result = run("manual", "namespace", "create")
    assert (result.code, result.out) == (exit_codes.OK, pages["lessor-namespace-create"].read_text())
    assert run("manual").out == pages["lessor"].read_text()


def test_wrong_arguments_and_directories_are_reported(run: Run, tmp_path: Path) -> None:
    assert "unknown command 'lok'; did you mean `lessor manual lock`?" in run("manual", "lok").err
    assert "takes no NAME" in run("manual", "lock", "--write", str(tmp_path)).err
    (tmp_path / "file").touch()
    result = run("manual", "--write", str(tmp_path / "file"))
    assert (result.code, result.err) == (1, f"lessor manual: cannot write {tmp_path}/file: File exists\n")


def test_roff_special_characters_are_escaped() -> None:
    assert doctest.testmod(manual).failed == 0
