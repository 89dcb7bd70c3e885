"""Copies each command's one-line help into `cli/help_lines.py`. `make format` runs this."""

import json
from pathlib import Path

from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree

TARGET = Path(__file__).resolve().parents[1] / "cli" / "help_lines.py"
HEADER = '''\
# Generated from cli/commands/ by tools/make_help_lines.py. Do not edit; run `make format`.
"""The one-line help of each command, so that `lessor --help` need not import any of them."""

from typing import Final

'''


def main() -> None:
    commands = build_command_tree(build_parser()).subcommands
    rows = "".join(f"    {json.dumps(command.name)}: {json.dumps(command.help)},\n" for command in commands)
    TARGET.write_text(f"{HEADER}HELP_LINES: Final = {{\n{rows}}}\n")


if __name__ == "__main__":
    main()
