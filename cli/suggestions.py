"""Suggestions after a mistyped command or option."""

from collections.abc import Iterable
from typing import Final

INSTEAD: Final = {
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
    "lessor namespace list": "namespaces",
    "lessor namespace ls": "namespaces",
    "lessor semaphore list": "semaphores",
    "lessor semaphore ls": "semaphores",
    "lessor register list": "register ls",
}
"""Commands of other programs that are spelled unlike ours, and the command of ours that does the same."""

INSTEAD_OF_OPTIONS: Final = {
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
"""The same for options, including those of flock."""


def which_command(prog: str, word: str, known: Iterable[str]) -> str:
    """Return a suggestion for a mistyped command, "" if none is similar.

    >>> which_command("lessor", "list", ["lock"]), which_command("lessor namespace", "creat", ["create"])
    ('; did you mean `lessor ls`?', '; did you mean `lessor namespace create`?')
    """
    instead = INSTEAD.get(f"{prog} {word}")
    return f"; did you mean `lessor {instead}`?" if instead else did_you_mean(word, known, f"{prog} ")


def which_option(word: str, known: Iterable[str]) -> str:
    """Return a suggestion for a mistyped option, "" if none is similar.

    >>> which_option("--endpoint", ["--endpoints", "--json"]), which_option("--nonblock", ["--timeout"])
    ('; did you mean `--endpoints`?', '; did you mean `--timeout 0`?')
    >>> which_option("--nonblock", ["--json"]), which_option("--no-color", ["--endpoints"])
    ('', '')
    """
    known = [flag.removeprefix("--") for flag in known if flag.startswith("--")]
    instead = INSTEAD_OF_OPTIONS.get(word, "")
    if instead and instead.split()[0].lstrip("-") in known:
        return f"; did you mean `{instead}`?"
    return did_you_mean(word.lstrip("-"), known, "--")


def did_you_mean(word: str, known: Iterable[str], before: str = "") -> str:
    """Return a suggestion: the most similar known word, "" if none is similar.

    >>> did_you_mean("lok", ["lock", "ls"], "lessor "), did_you_mean("x", ["lock"])
    ('; did you mean `lessor lock`?', '')
    """
    import difflib  # few runs need it

    found = difflib.get_close_matches(word, known, 1)
    return f"; did you mean `{before}{found[0]}`?" if found else ""
