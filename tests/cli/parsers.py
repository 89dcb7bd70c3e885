"""The parsers of all commands."""

import argparse
from typing import cast

from lessor.cli.app import build_parser
from lessor.cli.parser import Parser


def commands(top: Parser | None = None) -> dict[str, Parser]:
    """Return the parser of every command and subcommand, keyed by its full name, such as `namespace create`."""
    parsers: dict[str, Parser] = {}
    for action in (top or build_parser())._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in cast("dict[str, Parser]", action.choices).items():
                parsers |= {name: subparser} | {
                    f"{name} {subcommand}": command_parser for subcommand, command_parser in commands(subparser).items()
                }
    return parsers


def env_vars(parser: Parser) -> dict[str, str]:
    """Map each flag to its environment variable."""
    return {f"--{option.name}": option.env_var for option in parser._options if option.env_var}


PARSERS = commands()
COMMANDS = sorted(PARSERS)
