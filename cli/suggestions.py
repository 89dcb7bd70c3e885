"""Suggests corrections for mistyped commands and options."""

from collections.abc import Container, Iterable
from typing import Final

COMMAND_EQUIVALENTS: Final = {
    "lessor help": "--help",
    "lessor version": "--version",
    "lessor -v": "--version",
    "lessor -V": "--version",
    "lessor list": "ls",
    "lessor run": "lock",
    "lessor exec": "lock",
    "lessor acquire": "lock",
    "lessor release": "break",
    "lessor unlock": "break",
    "lessor start": "serve",
    "lessor get": "show",
    "lessor info": "show",
    "lessor describe": "show",
    "lessor events": "watch",
    "lessor health": "status",
    "lessor member move": "member update",
    "lessor namespace list": "namespaces",
    "lessor namespace ls": "namespaces",
    "lessor semaphore list": "semaphores",
    "lessor semaphore ls": "semaphores",
    "lessor register read": "register get",
    "lessor register set": "register put",
    "lessor register write": "register put",
    "lessor register list": "register ls",
}
"""Commands that users know from other tools, mapped to their lessor equivalents."""

OPTION_EQUIVALENTS: Final = {
    "--no-wait": "--timeout 0",
    "--nowait": "--timeout 0",
    "--nonblock": "--timeout 0",
    "--nb": "--timeout 0",
    "-n": "--timeout 0",
    "-w": "--timeout",
    "--wait": "--timeout",
    "--shared": "--read",
    "-s": "--read",
    "--server": "--endpoints",
    "--servers": "--endpoints",
    "--host": "--endpoints",
    "--address": "--endpoints",
}
"""Options that users know from other tools, such as flock(1), mapped to their lessor equivalents."""

NUMBER_OPTIONS: Final = {
    "lessor leader transfer": "--to",
    "lessor semaphore create": "--limit",
    "lessor semaphore resize": "--limit",
}
"""Commands whose main option takes a number, which users tend to pass without the option."""


def suggest_command(prog: str, word: str, candidates: Iterable[str], groups: Iterable[str] = ()) -> str:
    """Return a suggestion for a mistyped command, or "" if nothing is close.

    `groups` are the command groups that have a subcommand named `word`.

    >>> suggest_command("lessor", "list", ["lock"]), suggest_command("lessor namespace", "creat", ["create"])
    ('; did you mean `lessor ls`?', '; did you mean `lessor namespace create`?')
    """
    if equivalent := COMMAND_EQUIVALENTS.get(f"{prog} {word}"):
        return f"; did you mean `lessor {equivalent}`?"
    if subcommands := " or ".join(f"`{prog} {group} {word}`" for group in groups):
        return f"; did you mean {subcommands}?"
    return did_you_mean(word, candidates, f"{prog} ")


def suggest_number_option(prog: str, word: str, unset: Container[str]) -> str:
    """Return a suggestion for a number that lacks its option, or "" if that option is not among the `unset` ones."""
    option = NUMBER_OPTIONS.get(prog, "")
    return f"; did you mean `{option} {word}`?" if option in unset and word.isdecimal() else ""


def suggest_option(word: str, candidates: Iterable[str]) -> str:
    """Return a suggestion for a mistyped option, or "" if nothing is close.

    >>> suggest_option("--endpoint", ["--endpoints", "--json"]), suggest_option("--nonblock", ["--timeout"])
    ('; did you mean `--endpoints`?', '; did you mean `--timeout 0`?')
    >>> suggest_option("--nonblock", ["--json"]), suggest_option("--no-color", ["--endpoints"])
    ('', '')
    """
    candidates = [flag.removeprefix("--") for flag in candidates if flag.startswith("--")]
    equivalent = OPTION_EQUIVALENTS.get(word, "")
    if equivalent and equivalent.split()[0].lstrip("-") in candidates:
        return f"; did you mean `{equivalent}`?"
    return did_you_mean(word.lstrip("-"), candidates, "--")


def did_you_mean(word: str, candidates: Iterable[str], prefix: str = "") -> str:
    """Suggest the closest candidate, or return "" if nothing is close.

    >>> did_you_mean("lok", ["lock", "ls"], "lessor "), did_you_mean("x", ["lock"])
    ('; did you mean `lessor lock`?', '')
    """
    import difflib  # imported lazily to keep startup fast

    matches = difflib.get_close_matches(word, candidates, 1)
    return f"; did you mean `{prefix}{matches[0]}`?" if matches else ""
