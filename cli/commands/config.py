"""`lessor config show`: where each option gets its value; and the check of a configuration file before it is used."""

import argparse
from collections.abc import Iterable, Mapping
from typing import Final

from ...core.errors import BadRequest
from .. import exit_codes
from ..command_tree import Command, tree_of
from ..config import ConfigFile, Setting, read_config
from ..options import add_group, add_json
from ..output import complain, print_json, printable, table
from ..parser import DEFAULT, Commands, Parser, Source
from ..suggestions import did_you_mean

SUMMARY: Final = (
    "Show the value of each option, and whether it comes from a variable, the configuration file or the default."
)
NOTES: Final = """
An option on the command line wins, then its environment variable, then the file that --config or LESSOR_CONFIG names.
In the file an option has its name without dashes in front. Those at the top are for all commands, those in a table for
the command of that name:

  endpoints = ["tcp://h1:7411", "tcp://h2:7411", "tcp://h3:7411"]

  [serve]
  node-id = 1
  cluster = {1 = "tcp://h1:7411", 2 = "tcp://h2:7411", 3 = "tcp://h3:7411"}
  data = "/var/lib/lessor"

Wrong names and values are reported with their line.
"""
EVERY: Final = "all"
"""Stands for all commands that have an option."""

EXAMPLES: Final = """
lessor config show --config lessor.toml             all that is set, for any command
lessor config show serve --config lessor.toml       all options of `lessor serve`
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    group = add_group(
        commands,
        "config",
        help="show where options get their values",
        summary="Show where options get their values.",
        examples=EXAMPLES,
    )
    parser = group.add_parser(
        "show", help="show the value of each option", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes="0 2 74"
    )
    parser.name("the command, such as serve (default: all that is set, for any command)", required=False, several=True)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Print the options of one command, or everything that is set."""
    whole = options.build_parser()
    config = load(options.config or "", whole)
    commands = {command.words: command for command in tree_of(whole).walk() if not command.below}
    wanted = " ".join(options.name)
    if wanted and wanted not in commands:
        raise BadRequest(f"unknown command {wanted!r}{did_you_mean(wanted, commands, 'lessor config show ')}")
    rows = _options_of(commands[wanted], config) if wanted else _all_set(commands.values(), config)
    if options.json:
        print_json({"options": [_as_json(*row) for row in rows]})
    elif rows:
        print(table(["COMMAND", "OPTION", "VALUE", "FROM"], [_row(*row) for row in rows]))
    else:
        complain("config show", "nothing is set, neither in the environment nor in a file; see --config")
    return exit_codes.OK


Row = tuple[str, str, Source | None]
"""A command, the name of its option, and where the value comes from; None if it is missing."""


def _options_of(command: Command, config: ConfigFile | None) -> list[Row]:
    found = command.parser.sources(config)
    return [(command.words, name, source) for name, source in found.items() if name != "config"]


def _all_set(commands: Iterable[Command], config: ConfigFile | None) -> list[Row]:
    """Return everything that is not a default. What is the same for several commands stands there once."""
    found: dict[tuple[str, Source], list[str]] = {}
    for command in commands:
        for words, name, source in _options_of(command, config):
            if source and source.place != DEFAULT:
                found.setdefault((name, source), []).append(words)
    return [(words[0] if len(words) == 1 else EVERY, *setting) for setting, words in found.items()]


def _as_json(command: str, name: str, source: Source | None) -> dict[str, str | None]:
    value, place = (source.text, _place(name, source)) if source else (None, None)
    return {"command": command, "option": name, "value": value, "from": place}


def _row(command: str, name: str, source: Source | None) -> list[str]:
    if source is None:
        return [command, name, "", "missing"]
    return [command, name, printable(source.text), _place(name, source)]


def _place(name: str, source: Source) -> str:
    return source.place.removesuffix(f": {name}")


# --- the file --------------------------------------------------------------------------------------------------------


def load(path: str, whole: Parser) -> ConfigFile | None:
    """Read the configuration file, and check that every name in it is an option. Without a path there is none.

    Raises:
        BadRequest: it cannot be read, or has a wrong name.
    """
    if not path:
        return None
    commands = {command.words: command for command in tree_of(whole).walk() if command.words}
    config = read_config(path, frozenset(commands))
    for words, settings in config.commands.items():
        known = commands[words].parser.own_options() if not commands[words].below else set()
        _check(settings, known, f"`lessor {words}`", {})
    shared = {name for command in commands.values() for name in command.parser.shared_options()}
    _check(config.general, shared, "lessor", _owners(commands))
    return config


def _check(settings: Mapping[str, Setting], known: set[str], owner: str, others: Mapping[str, str]) -> None:
    """Refuse an option that its `owner` does not have; `others` says which commands have it."""
    for name, setting in settings.items():
        if name in known - {"config"}:
            continue
        hint = f"; it belongs below [{others[name]}]" if name in others else did_you_mean(name, known)
        raise BadRequest(f"{setting.place}: {owner} has no option {name!r}{hint}")


def _owners(commands: dict[str, Command]) -> dict[str, str]:
    """Return the first command that has an option, by the option's name."""
    return {name: words for words, command in reversed(commands.items()) for name in command.parser.own_options()}
