"""All commands and their options, read from the parser: what shell completion and the manual pages are made of."""

import argparse
from collections.abc import Iterator
from typing import Final

from ..core.value import frozen
from .parser import Commands, Parser

FILES: Final = frozenset({"DIR", "FILE"})
"""The metavars of options whose values are paths."""


@frozen
class Option:
    """An option of a command."""

    flags: tuple[str, ...]
    help: str
    """What it does, without its default and its environment variable."""
    value: str
    """What stands for its value in the help, such as TIME; "" if it takes none."""
    choices: tuple[str, ...]
    """All possible values, if they are known."""

    @property
    def takes_path(self) -> bool:
        """Whether its value is a file or a directory."""
        return self.value in FILES


@frozen
class Command:
    """A command, or a group of commands such as `namespace`, or `lessor` itself."""

    words: str
    """What follows `lessor`, such as `namespace create`."""
    help: str
    parser: Parser
    options: tuple[Option, ...]
    names: tuple[str, ...]
    """What its arguments without a flag are called."""
    below: tuple["Command", ...]

    def walk(self) -> Iterator["Command"]:
        """Return this command and all below it."""
        yield self
        for command in self.below:
            yield from command.walk()

    @property
    def last_word(self) -> str:
        """The word by which its group knows it."""
        return self.words.rpartition(" ")[2]


def tree_of(parser: Parser, help_: str = "") -> Command:
    """Return the commands of a parser."""
    options, names, below = [], [], []
    for action in parser._actions:  # noqa: SLF001 - argparse has no public way to read a parser
        if isinstance(action, Commands):
            helps = {choice.dest: choice.help or "" for choice in action._choices_actions}  # noqa: SLF001
            below += [tree_of(each, helps[name]) for name, each in action.choices.items()]
        elif action.help == argparse.SUPPRESS:
            continue
        elif action.option_strings:
            options.append(_option(action))
        else:
            names.append(str(action.metavar))
    return Command(parser.prog.partition(" ")[2], help_, parser, tuple(options), tuple(names), tuple(below))


def _option(action: argparse.Action) -> Option:
    text = (action.help or "").partition(" [LESSOR_")[0].partition(" (default: ")[0]
    value = str(action.metavar or "") if action.nargs != 0 else ""
    return Option(tuple(action.option_strings), text, value, tuple(getattr(action.type, "choices", ())))
