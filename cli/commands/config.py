"""`lessor config show`: prints the effective value of each option and where it comes from."""

import argparse
from collections.abc import Iterable
from typing import Final

from ...core.endpoints import split_url
from ...core.errors import BadRequest
from ...transport.security.keys import HIDDEN
from ...transport.security.secret import find_secret
from .. import exit_codes
from ..command_tree import CommandNode, build_command_tree
from ..config import load_config
from ..options import add_group, add_json
from ..output import print_error, print_json, printable
from ..parser import DEFAULT_ORIGIN, Commands, ConfigFile, Parser, Setting
from ..suggestions import did_you_mean
from ..tables import format_table

SUMMARY: Final = "Show the value of each option and its source: the environment, the configuration file or the default."
NOTES: Final = """
The command line takes precedence, followed by the environment and then the file named by --config or LESSOR_CONFIG.
Keys in the file are option names without the leading dashes. Top-level keys apply to all commands, and keys in a table
apply only to the command of that name:

  endpoints = ["tcp://h1:7411", "tcp://h2:7411", "tcp://h3:7411"]

  [serve]
  node-id = 1
  cluster = {1 = "tcp://h1:7411", 2 = "tcp://h2:7411", 3 = "tcp://h3:7411"}
  data = "/var/lib/lessor"

Unknown keys and invalid values are reported with their line number.

A path in the file may contain ~, $NAME and, on Windows, %NAME%. They are expanded as in a shell, but an unset variable
is an error. If a file or a non-empty directory exists under the unexpanded path, that is used, with a warning. Put a
path with backslashes in single quotes.
"""
EXAMPLES: Final = """
lessor config show --config lessor.toml             every option that is set, for all commands
lessor config show serve --config lessor.toml       all options of `lessor serve`
"""

ALL_COMMANDS: Final = "all"
"""Shown in place of a command name when a setting applies to more than one command."""

Row = tuple[str, str, Setting | None]
"""A (command, option name, setting) tuple. The setting is None if a required option is not set."""


def register(commands: Commands[Parser]) -> None:
    group = add_group(
        commands,
        "config",
        help="inspect the configuration",
        summary="Inspect option values and their sources.",
        examples=EXAMPLES,
    )
    parser = group.add_parser(
        "show", help="show the value of each option", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes="0 2 74"
    )
    parser.positional("the command, such as serve (default: every option that is set)", required=False, multiple=True)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    root_parser = options.build_parser()
    config = load_config(options.config or "", root_parser)
    commands = {
        command.full_name: command for command in build_command_tree(root_parser).walk() if not command.subcommands
    }
    name = " ".join(options.name)
    if name and name not in commands:
        raise BadRequest(f"unknown command {name!r}{did_you_mean(name, commands, 'lessor config show ')}")
    rows = _list_options(commands[name], config) if name else _list_overrides(commands.values(), config)
    if secret := find_secret():
        rows.append((name or ALL_COMMANDS, "secret", Setting(HIDDEN, f"environment variable {secret.source}")))
    if options.json:
        print_json({"options": [_to_json(*row) for row in rows]})
    elif rows:
        print(format_table(["COMMAND", "OPTION", "VALUE", "FROM"], [_format_row(*row) for row in rows]))
    else:
        print_error("config show", "no options are set in the environment or a configuration file; see --config")
    return exit_codes.OK


def _list_options(command: CommandNode, config: ConfigFile | None) -> list[Row]:
    settings = command.parser.effective_settings(config)
    endpoints, namespace = settings.get("endpoints"), settings.get("namespace")
    if endpoints and namespace and namespace.origin == DEFAULT_ORIGIN and (in_url := split_url(endpoints.text)[1]):
        settings["namespace"] = Setting(in_url, endpoints.origin)
    return [(command.full_name, option, setting) for option, setting in settings.items() if option != "config"]


def _list_overrides(commands: Iterable[CommandNode], config: ConfigFile | None) -> list[Row]:
    """List every setting that overrides a default. A setting shared by several commands appears only once."""
    commands_by_setting: dict[tuple[str, Setting], list[str]] = {}
    for command in commands:
        for name, option, setting in _list_options(command, config):
            if setting and setting.origin != DEFAULT_ORIGIN:
                commands_by_setting.setdefault((option, setting), []).append(name)
    return [(names[0] if len(names) == 1 else ALL_COMMANDS, *key) for key, names in commands_by_setting.items()]


def _to_json(command: str, option: str, setting: Setting | None) -> dict[str, str | None]:
    value, origin = (setting.text, _format_origin(option, setting)) if setting else (None, None)
    return {"command": command, "option": option, "value": value, "from": origin}


def _format_row(command: str, option: str, setting: Setting | None) -> list[str]:
    if setting is None:
        return [command, option, "", "missing"]
    return [command, option, printable(setting.text), _format_origin(option, setting)]


def _format_origin(option: str, setting: Setting) -> str:
    return setting.origin.removesuffix(f": {option}")
