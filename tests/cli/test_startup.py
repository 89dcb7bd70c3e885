"""The shortcuts that make a command start fast give the same results as the full parser. See also `make cost`."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree
from lessor.cli.config import load_config, load_config_for
from lessor.cli.help_lines import HELP_LINES
from lessor.core.errors import BadRequest

from ..support.tiers import mostly_slow
from .commands import Run, run_process


def test_the_generated_help_lines_are_up_to_date() -> None:
    lines = {command.name: command.help for command in build_command_tree(build_parser()).subcommands}
    assert lines == HELP_LINES, "run `make format`"


@pytest.mark.parametrize("flag", mostly_slow(["--help", "-h", "--version"]))
def test_the_entry_point_prints_what_the_parser_would(flag: str, run: Run) -> None:
    result = run_process(flag)
    assert (result.code, result.out, result.err) == (0, run(flag).out, "")


@pytest.mark.parametrize(
    "text",
    mostly_slow(
        [
            "[serve]\nnode-di = 1",
            "namespace = 'a'\n[lock]\nttl = 5",
            "[SERVE]\nNode_ID = 1",
            "[register.put]\nversion = 7",
            "['register put']\nversion = 7",
            "[namespace.create]\nnonsense = 1",
            "[namespace]",
            "[sevre]\nnode-id = 1",
            "node-id = 1",
            "cluster = {1 = 'tcp://h1:7411'}",
            "ttl = 5",
            "endpoint = 'a'",
        ]
    ),
)
def test_a_configuration_file_is_checked_as_if_all_commands_were_loaded(text: str, tmp_path: Path) -> None:
    def outcome(load: Callable[..., object], *arguments: object) -> object:
        try:
            return load(*arguments)
        except BadRequest as error:
            return str(error)

    path = tmp_path / "lessor.toml"
    path.write_text(text)
    assert outcome(load_config_for, "lock", str(path), build_parser) == outcome(load_config, str(path), build_parser())
