"""Suggests corrections for mistyped commands and options."""

import re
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

LABEL_OPTIONS: Final = ("--reason", "--label", "--comment", "--message", "--note", "--description")
"""Guesses at the option that tells other clients what a lease is for."""

LABELING_COMMANDS: Final = ("lessor lock", "lessor hold")
"""The commands whose --holder labels a new lease, as opposed to selecting existing ones."""

LONG_NAME_LENGTH: Final = 9
"""From this many letters on, a name may have two typos. In a shorter one, two turn --min-hold into --max-hold."""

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


def suggest_label(prog: str, word: str) -> str:
    """Return the way to label a lease if the unknown option `word` tries to, or ""."""
    is_label = prog in LABELING_COMMANDS and word in LABEL_OPTIONS
    return "; to label the lease for other clients, use `--holder TEXT`" if is_label else ""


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
    """Suggest the candidates that `word` misspells or else shortens, or return "" if there are none.

    Mere resemblance is not enough, because users follow the suggestion: `--read` for `--reason` would share the lock.

    >>> did_you_mean("lok", ["lock", "ls"], "lessor "), did_you_mean("x", ["lock"])
    ('; did you mean `lessor lock`?', '')
    """
    typed = _split_words(word)
    names = {candidate: _split_words(candidate) for candidate in sorted(candidates)}
    for typos in range(3):
        if matches := [name for name, words in names.items() if _is_misspelling(typed, words, typos)]:
            break
    else:
        matches = [name for name, words in names.items() if _is_variant(typed, words)]
    choices = " or ".join(f"`{prefix}{match}`" for match in matches)
    return f"; did you mean {choices}?" if choices else ""


def _split_words(name: str) -> list[str]:
    return re.split("[-_ ]", name.lower())


def _is_misspelling(typed: list[str], words: list[str], typos: int) -> bool:
    first, second = "".join(typed), "".join(words)
    is_long = max(len(first), len(second)) >= LONG_NAME_LENGTH
    return (typos <= 1 or is_long) and _is_within(first, second, typos)


def _is_within(first: str, second: str, typos: int) -> bool:
    """Return whether the texts differ by at most this many added, dropped, replaced or swapped letters."""
    while first and first[:1] == second[:1]:
        first, second = first[1:], second[1:]
    if first == second or not typos:
        return first == second
    rests = [(first[1:], second), (first, second[1:]), (first[1:], second[1:])]
    if first[:2] == second[:2][::-1]:
        rests.append((first[2:], second[2:]))
    return any(_is_within(*rest, typos - 1) for rest in rests)


def _is_variant(typed: list[str], words: list[str]) -> bool:
    """Return whether `typed` is at least the first half of a name, some of its words, or the name of its file."""
    start, name = "".join(typed), "".join(words)
    is_abbreviation = name.startswith(start) and 2 * len(start) >= len(name)
    is_part = set(typed) <= set(words)
    return is_abbreviation or is_part or typed in ([*words, "dir"], [*words, "file"])
