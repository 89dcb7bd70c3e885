"""The argument parser. An option is read from the command line, its environment variable, or the configuration file."""

import argparse
import os
import shutil
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from . import exit_codes
from .config import ConfigFile
from .process import as_meant
from .suggestions import which_command, which_option

PREFIX: Final = "LESSOR_"
WIDTH_MAX: Final = 110
NOTATION: Final = """
TIME is a number of seconds, or a time like 250ms, 30s, 5m or 1h.
[LESSOR_...] is the environment variable of an option. The option on the command line wins. If a variable turns a
switch on, --no-SWITCH turns it off, for example --no-json. `lessor config show --help` describes the file for --config.
"""

DEFAULT: Final = "default"
"""Where a value comes from that nobody has set."""

_UNSET: Final = object()
_TRUE: Final = frozenset({"1", "true", "yes", "on"})
_FALSE: Final = frozenset({"0", "false", "no", "off"})


class _Option(NamedTuple):
    """An option that can have a value without being on the command line."""

    action: argparse.Action
    variable: str
    """Its environment variable, "" if it has none."""
    default: Any
    required: bool
    shown: str
    """How its default is shown to people."""
    masked: Callable[[str], str]
    """Returns a value without its secrets."""

    @property
    def name(self) -> str:
        """Its name in the configuration file, such as `node-id`."""
        return self.action.option_strings[-1].removeprefix("--")

    @property
    def shared(self) -> bool:
        """Whether it means the same for every command that has it."""
        return self.variable.startswith(PREFIX)


class Source(NamedTuple):
    """Where the value of an option comes from."""

    text: str
    place: str


class Parser(argparse.ArgumentParser):
    """A parser whose options can come from the environment, and whose errors are one clear line."""

    def __init__(
        self,
        *,
        summary: str = "",
        examples: str = "",
        notes: str = "",
        codes: str = "0 1 2 74 128+N",
        failure: str = "",
        **settings: Any,
    ) -> None:
        """Describe the command by its help texts and exit codes; `failure` is the meaning of exit code 1."""
        command = settings["prog"].partition(" ")[2]
        exits = exit_codes.described(codes.split(), command, failure)
        epilog = (f"examples:\n{_indented(examples)}", f"exit codes:\n{_indented(exits)}", NOTATION.strip())
        super().__init__(
            description="\n\n".join(part for part in (summary, notes.strip()) if part),
            epilog="\n\n".join(epilog),
            formatter_class=_Formatter,
            allow_abbrev=False,
            **settings,
        )
        self.examples = examples.strip()
        self.exits = exits
        self._options: list[_Option] = []
        self._names: list[tuple[str, str]] = []  # attribute and metavar of each positional argument; NAME is the first
        self._dashed_name_usage = ""  # how to write a NAME that starts with a dash
        self._name_required = False
        self._takes_several_names = False
        self.runs_command = False

    def option(
        self,
        *flags: str,
        help: str,  # noqa: A002 - argparse's own word
        read: Callable[[str], Any] = as_meant,
        default: Any = None,
        shown: str = "",
        required: bool = False,
        metavar: str | None = None,
        variable: str | None = None,
        repeated: bool = False,
        masked: Callable[[str], str] = str,
    ) -> None:
        """Add an option that takes a value; `shown` is how the help shows its default.

        `repeated`: `read` returns a list, and several of these options on a command line make one list.

        `variable`: its environment variable if that is not LESSOR_ and its name. "" for none, because that variable has
        another meaning for another command. `masked` hides the secrets in a value before it is shown.
        """
        if default is not None and not shown:
            shown = str(default)
        text = f"{help} (default: {shown})" if shown else help
        kind = _Repeated if repeated else "store"
        action = self.add_argument(*flags, action=kind, metavar=metavar, type=read, default=_UNSET, help=text)
        self._register(action, default, variable, required=required, shown=shown, masked=masked)

    def switch(self, *flags: str, help: str) -> None:  # noqa: A002 - argparse's own word
        """Add an option that is on or off. Its hidden --no- form overrides the environment."""
        action = self.add_argument(*flags, action=_Switch, default=_UNSET, help=help)
        self.add_argument(
            f"--no-{flags[-1].removeprefix('--')}",
            action=_Switch,
            dest=action.dest,
            default=_UNSET,
            help=argparse.SUPPRESS,
        )
        self._register(action, False, None, shown="off")

    def name(
        self,
        help: str,  # noqa: A002 - argparse's own word
        *others: tuple[str, str],
        required: bool = True,
        several: bool = False,
        runs_command: bool = False,
        metavar: str = "NAME",
    ) -> None:
        """Add the argument NAME, or another one, and others after it: each by its metavar and its help.

        Names starting with a dash come after `--`, where they are not taken for options. A command that runs another
        command takes several NAMEs, too.
        """
        self._dashed_name_usage = f"{self.prog} -- -{metavar}{' -- COMMAND' if runs_command else ''}"
        self._name_required = required
        self._takes_several_names = several or runs_command
        self.runs_command = runs_command
        for each, text in ((metavar, help), *others):
            dest = each.lower()
            self._names.append((dest, each))
            self.add_argument(dest, metavar=each, nargs="*" if self._takes_several_names else "?", help=text)

    # --- reading the command line ------------------------------------------------------------------------------------

    def take_extras(self, found: argparse.Namespace, unknown: list[str]) -> None:
        """Use the arguments that argparse did not assign because they follow an option: more NAMEs, or later ones."""
        if any(text.startswith("-") for text in unknown):
            self.refuse(next(text for text in unknown if text.startswith("-")))
        for text in unknown:
            missing = self._missing(found)
            if self._takes_several_names:
                found.name.append(text)
            elif missing:
                setattr(found, missing[0][0], text)
            else:
                self.refuse(text)

    def take_after_dashes(self, found: argparse.Namespace, rest: list[str] | None) -> list[str] | None:
        """Use what follows the first `--`: names starting with a dash, and a command to run. Return the command."""
        missing = self._missing(found)
        if rest and self.runs_command and missing and rest[0].startswith("-") and rest[1:2] == ["--"]:
            # Only a name that starts with a dash: if NAME was forgotten, no part of the command is used as the name.
            found.name, rest = [rest[0]], rest[2:]
        elif rest and self._takes_several_names and not self.runs_command and missing:
            found.name, rest = rest, None
        elif rest and not self.runs_command and len(rest) == len(missing):
            for (dest, _), text in zip(missing, rest, strict=True):
                setattr(found, dest, text)
            rest = None
        if rest and not self.runs_command:
            allowed = "only a NAME" if self._names else "nothing"
            self.error(f"{allowed} can follow --, no options; only `lessor lock` runs a command")
        for dest, _ in self._names:
            given = getattr(found, dest)
            setattr(found, dest, list(map(as_meant, given)) if isinstance(given, list) else given and as_meant(given))
        missing = self._missing(found)
        if self._name_required and missing:
            if rest:
                self.error(f"missing {missing[0][1]} before --, as in: {self.prog} NAME -- COMMAND")
            self.error(f"missing {missing[0][1]} (put names starting with a dash after --: {self._dashed_name_usage})")
        return rest

    def _missing(self, found: argparse.Namespace) -> list[tuple[str, str]]:
        return [each for each in self._names if not getattr(found, each[0]) and getattr(found, each[0]) != ""]

    def refuse(self, unknown: str) -> NoReturn:
        """Report an unknown argument, and how to write it if it is a name."""
        hint = ""
        if unknown.startswith("-"):
            flags = [
                flag for action in self._actions if action.help != argparse.SUPPRESS for flag in action.option_strings
            ]
            hint = which_option(unknown.partition("=")[0], flags)
            if not hint and self._names:
                hint = f"; put names starting with a dash after --: {self._dashed_name_usage}"
        self.error(f"unknown argument {unknown}{hint}")

    def expect_command(self, first: str) -> None:
        """Refuse an option before the command: argparse would take its value for the command."""
        if first.startswith("-") and first not in self._option_string_actions:
            suggestion = which_command(self.prog, first, ())
            if suggestion:
                self.error(f"unknown argument {first}{suggestion}")
            self.error(f"options follow the command, as in: {self.prog} COMMAND {first}")

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if isinstance(action, Commands) and value not in action.choices:
            self.error(f"unknown command {value!r}{which_command(self.prog, value, action.choices)}")
        super()._check_value(action, value)

    def complete(self, found: argparse.Namespace, config: ConfigFile | None = None) -> None:
        """Set the options that are not on the command line: from the environment, the file, or to the default."""
        missing = []
        found.on_command_line = set()
        for option in self._options:
            if getattr(found, option.action.dest) is not _UNSET:
                found.on_command_line.add(option.name)
                continue
            source = self._source(option, config)
            if source is not None:
                setattr(found, option.action.dest, self._read(option.action, source))
            elif option.required:
                missing.append(f"--{option.name}" + (f" (or {option.variable})" if option.variable else ""))
            else:
                setattr(found, option.action.dest, option.default)
        if missing:
            self.error(f"missing {', '.join(missing)}")

    def config_path(self, found: argparse.Namespace) -> str:
        """Return the configuration file that the command line or the environment names, "" if none."""
        given = getattr(found, "config", _UNSET)
        return str(os.environ.get(variable_of("--config"), "") if given is _UNSET else given)

    def sources(self, config: ConfigFile | None) -> dict[str, Source | None]:
        """Return where each option gets its value if it is not on the command line, by its name; None: it is missing.

        A value that the command would refuse is reported as an error.
        """
        found: dict[str, Source | None] = {}
        for option in self._options:
            source = self._source(option, config)
            if source is not None:
                self._read(option.action, source)
                source = source._replace(text=option.masked(source.text))
            elif not option.required:
                source = Source(option.shown or "none", DEFAULT)
            found[option.name] = source
        return found

    def shared_options(self) -> set[str]:
        """Return the names of the options that mean the same for every command that has them."""
        return {option.name for option in self._options if option.shared}

    def own_options(self) -> set[str]:
        """Return the names of all its options."""
        return {option.name for option in self._options}

    def variables(self) -> dict[str, str]:
        """Return the environment variable of each option, by its flag."""
        return {f"--{option.name}": option.variable for option in self._options if option.variable}

    def _source(self, option: _Option, config: ConfigFile | None) -> Source | None:
        """Return the value of an option in the environment or the file."""
        text = os.environ.get(option.variable, "") if option.variable else ""
        # Kubernetes sets NAME_PORT to such an address for a service called NAME
        if text and not (option.variable.endswith("_PORT") and text.startswith("tcp://")):
            return Source(text, f"environment variable {option.variable}")
        if config is None:
            return None
        setting = config.get(self.prog.partition(" ")[2], option.name, shared=option.shared)
        return Source(setting.text, f"{setting.place}: {option.name}") if setting else None

    def error(self, message: str) -> NoReturn:
        """Print what is wrong with the arguments, and how to get help, and exit."""
        self.exit(exit_codes.USAGE, f"{self.prog}: {message}\ntry: {self.prog} --help\n")

    def _register(
        self,
        action: argparse.Action,
        default: Any,
        variable: str | None,
        *,
        required: bool = False,
        shown: str = "",
        masked: Callable[[str], str] = str,
    ) -> None:
        if variable is None:
            variable = variable_of(action.option_strings[-1])
        if variable:
            action.help = f"{action.help} [{variable}]"
        self._options.append(_Option(action, variable, default, required, shown, masked))

    def _read(self, action: argparse.Action, source: Source) -> Any:
        assert callable(action.type)
        try:
            return action.type(source.text)
        except (argparse.ArgumentTypeError, ValueError) as error:
            self.error(f"{source.place}: {error}")


class _Repeated(argparse.Action):
    """Adds the list that was read to those of the same option before it."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002 - argparse's
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,  # noqa: ARG002 - argparse's
    ) -> None:
        before = getattr(namespace, self.dest)
        setattr(namespace, self.dest, values if before is _UNSET else [*before, *values])


class _Switch(argparse.Action):
    """On by its flag, off by the flag that starts with --no-."""

    def __init__(self, option_strings: Sequence[str], dest: str, default: Any, help: str) -> None:  # noqa: A002
        super().__init__(option_strings, dest, nargs=0, default=default, type=boolean, help=help)

    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002 - argparse's
        namespace: argparse.Namespace,
        values: Any,  # noqa: ARG002 - argparse's
        option_string: str | None = None,
    ) -> None:
        setattr(namespace, self.dest, not (option_string or "").startswith("--no-"))


Commands = argparse._SubParsersAction  # noqa: SLF001 - argparse has no public name for it
"""The object to which commands are added."""


def variable_of(flag: str, prefix: str = PREFIX) -> str:
    """Return the environment variable of a flag.

    >>> variable_of("--node-id")
    'LESSOR_NODE_ID'
    """
    return prefix + flag.removeprefix("--").replace("-", "_").upper()


def boolean(text: str) -> bool:
    """Read the value of a switch in the environment."""
    if text.lower() in _TRUE:
        return True
    if text.lower() in _FALSE:
        return False
    raise argparse.ArgumentTypeError(f"must be on (1, true, yes, on) or off (0, false, no, off), got {text!r}")


def split_command(argv: Sequence[str]) -> tuple[list[str], list[str] | None]:
    """Return the arguments before the first `--`, and those after it (None: there is no `--`)."""
    arguments = list(argv)
    if "--" not in arguments:
        return arguments, None
    place = arguments.index("--")
    return arguments[:place], arguments[place + 1 :]


class _Formatter(argparse.RawDescriptionHelpFormatter):
    """Prints help texts as they are written, and options in two columns."""

    def __init__(self, prog: str) -> None:
        width = min(WIDTH_MAX, shutil.get_terminal_size().columns)
        super().__init__(prog, max_help_position=28, width=width)

    def add_argument(self, action: argparse.Action) -> None:
        """Add an argument. argparse forgets that commands are indented, and would wrap the longest ones."""
        super().add_argument(action)
        if isinstance(action, Commands):
            self._action_max_length += self._indent_increment


def _indented(text: str) -> str:
    return "\n".join(f"  {line}".rstrip() for line in text.strip().splitlines())
