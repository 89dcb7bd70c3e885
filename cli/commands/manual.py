"""`lessor manual`: writes the manual pages, from the texts that --help prints."""

import argparse
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final

from .. import exit_codes
from ..command_tree import Command, tree_of
from ..output import complain
from ..parser import NOTATION, Commands, Parser
from ..suggestions import did_you_mean

SUMMARY = "Print the manual page of a command, or write all of them."
NOTES = """
The pages have the same texts as --help. `man lessor-lock` finds them once they are in a directory of `manpath`, such as
~/.local/share/man/man1.
"""
EXAMPLES = """
lessor manual lock | man -l -                          read one page
lessor manual --write ~/.local/share/man/man1          install all pages for yourself
"""

ITEM: Final = re.compile(r"(\S.*?) {2,}(\S.*)")
"""A line of a list: a term, and what it means."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "manual",
        help="print or install manual pages",
        usage="lessor manual [NAME...] [options]",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74",
        failure="the pages could not be written",
    )
    parser.name("the command, such as lock (default: lessor itself)", required=False, several=True)
    parser.option("--write", metavar="DIR", help="write a page for each command into this directory")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Print one page, or write all of them."""
    top = tree_of(options.build_parser())
    pages = {command.words: command for command in top.walk()}
    words = " ".join(options.name)
    if options.write is None:
        if words not in pages:
            options.parser.error(f"unknown command {words!r}{did_you_mean(words, pages, 'lessor manual ')}")
        print(page_of(pages[words]), end="")
        return exit_codes.OK
    if words:
        options.parser.error("--write writes the pages of all commands, so it takes no NAME")
    return _write(Path(options.write).expanduser(), list(pages.values()))


def _write(directory: Path, commands: list[Command]) -> int:
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for command in commands:
            (directory / f"{_title(command)}.1").write_text(page_of(command), encoding="ascii")
    except OSError as error:
        complain("manual", f"cannot write {error.filename or directory}: {error.strerror}")
        return exit_codes.FAILED
    print(f"wrote {len(commands)} pages into {directory}")
    return exit_codes.OK


# --- a page ----------------------------------------------------------------------------------------------------------


def page_of(command: Command) -> str:
    """Return the manual page of a command, in roff."""
    from ... import __version__

    parser = command.parser
    title = _title(command)
    usage = " ".join(parser.format_usage().partition("usage: ")[2].split())
    summary = command.help or "a distributed lock and lease service"
    lines = [
        f'.TH "{title.upper()}" 1 "" "lessor {__version__}" "lessor"',
        *(".SH NAME", f"{_text(title)} \\- {_text(summary)}"),
        *(".SH SYNOPSIS", _text(usage)),
        *(".SH DESCRIPTION", *_paragraphs(parser.description or "")),
    ]
    if command.below:
        lines.append(".SH COMMANDS")
        for each in command.below:
            lines += [".TP", f"\\fB{_text(each.last_word)}\\fR", f"{_text(each.help)}; see {_reference(each)}"]
    lines += [".SH OPTIONS", *_options(parser)]
    lines += [".SH EXAMPLES", *_examples(parser.examples)]
    lines += [".SH EXIT STATUS", *_paragraphs("\n".join(f"  {line}" for line in parser.exits.splitlines()))]
    lines += [".SH ENVIRONMENT", *_paragraphs(NOTATION)]
    if command.words:
        group = command.words.rpartition(" ")[0]
        lines += [".SH SEE ALSO", f"\\fBlessor{_text('-' + group) if group else ''}\\fR(1)"]
    # A heading begins a paragraph of its own.
    needed = [line for before, line in pairwise(["", *lines]) if line != ".PP" or not before.startswith(".SH")]
    return "\n".join(needed) + "\n"


def _options(parser: Parser) -> Iterator[str]:
    """Return the arguments and options, each with its help."""
    for action in parser._actions:  # noqa: SLF001 - argparse has no public way to read a parser
        if action.help == argparse.SUPPRESS or isinstance(action, Commands):
            continue
        value = f" \\fI{_text(str(action.metavar))}\\fR" if action.metavar else ""
        flags = ", ".join(f"\\fB{_text(flag)}\\fR" for flag in action.option_strings)
        yield from (".TP", (flags + value).strip(), _text(action.help or ""))


def _examples(text: str) -> Iterator[str]:
    for line in text.splitlines():
        item = ITEM.fullmatch(line)
        yield from (".PP", f"\\fB{_text(item[1] if item else line)}\\fR")
        if item:
            yield from (".RS", _text(item[2]), ".RE")


def _paragraphs(text: str) -> Iterator[str]:
    """Return paragraphs; indented lines are lists of terms, or lines to be typed as they are."""
    for paragraph in text.strip("\n").split("\n\n"):
        begun = False
        for line in paragraph.splitlines():
            item = ITEM.fullmatch(line.strip())
            if not line.startswith(" "):
                yield from () if begun else (".PP",)
                yield _text(line)
            elif item and re.match(r" {2}\S", line):
                yield from (".TP", f"\\fB{_text(item[1])}\\fR", _text(item[2]))
            elif re.match(r" {2}\S", line):
                yield from (".PP", f"\\fB{_text(line.strip())}\\fR")
            else:  # the text of an item goes on
                yield _text(line.strip())
            begun = True


def _text(text: str) -> str:
    r"""Return a text as roff that prints it as it is.

    >>> print(_text(".\\d --json…"))
    \&.\ed \-\-json\[u2026]
    """
    special = {"\\": "\\e", "-": "\\-", "'": "\\(aq", "`": "\\(ga", "^": "\\(ha", "~": "\\(ti"}
    escaped = "".join(special.get(letter, letter) if letter.isascii() else f"\\[u{ord(letter):04X}]" for letter in text)
    return f"\\&{escaped}" if escaped.startswith(".") else escaped


def _title(command: Command) -> str:
    return "-".join(["lessor", *command.words.split()])


def _reference(command: Command) -> str:
    return f"\\fB{_text(_title(command))}\\fR(1)"
