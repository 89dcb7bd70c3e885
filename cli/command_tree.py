"""The tree of commands and their options, extracted from the parser for shell completion and manual pages."""

import argparse
from collections.abc import Iterator
from typing import Final

from ..core.value import value
from .parser import Commands, Parser

PATH_METAVARS: Final = frozenset({"DIR", "FILE"})


@value
class OptionSpec:
    flags: tuple[str, ...]
    help: str
    """The help text, without the default and the environment variable."""
    metavar: str
    """The placeholder for the value, such as TIME. Empty if the option takes no value."""
    choices: tuple[str, ...]
    """The valid values, if they form a fixed set."""

    @property
    def takes_path(self) -> bool:
        return self.metavar in PATH_METAVARS


@value
class CommandNode:
    """A command, a command group such as `namespace`, or `lessor` itself."""

    full_name: str
    """The words after `lessor`, such as `namespace create`. Empty for the root."""
    help: str
    parser: Parser
    options: tuple[OptionSpec, ...]
    positionals: tuple[str, ...]
    """The metavars of the positional arguments."""
    subcommands: tuple["CommandNode", ...]

    def walk(self) -> Iterator[CommandNode]:
        """Yield this command and all its descendants, depth first."""
        yield self
        for command in self.subcommands:
            yield from command.walk()

    @property
    def name(self) -> str:
        """The last word of the full name, such as `create`."""
        return self.full_name.rpartition(" ")[2]


def build_command_tree(parser: Parser, help_: str = "") -> CommandNode:
    options, positionals, children = [], [], []
    for action in parser._actions:  # noqa: SLF001 - argparse has no public introspection API
        if isinstance(action, Commands):
            help_texts = {choice.dest: choice.help or "" for choice in action._choices_actions}  # noqa: SLF001
            children += [build_command_tree(subparser, help_texts[name]) for name, subparser in action.choices.items()]
        elif action.help == argparse.SUPPRESS:
            continue
        elif action.option_strings:
            options.append(_build_option_spec(action))
        else:
            positionals.append(str(action.metavar))
    return CommandNode(parser.command_name, help_, parser, tuple(options), tuple(positionals), tuple(children))


def _build_option_spec(action: argparse.Action) -> OptionSpec:
    text = (action.help or "").partition(" [LESSOR_")[0].partition(" (default: ")[0]
    metavar = str(action.metavar or "") if action.nargs != 0 else ""
    return OptionSpec(tuple(action.option_strings), text, metavar, tuple(getattr(action.type, "choices", ())))
