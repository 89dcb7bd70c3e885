"""`lessor manual`: generates manual pages from the --help texts."""

import argparse
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final

from ...core.release import __version__
from .. import exit_codes
from ..command_tree import CommandNode, build_command_tree
from ..output import print_error
from ..parser import HELP_FOOTER, Commands, Parser
from ..suggestions import did_you_mean

SUMMARY = "Print the manual page for a command, or write all pages to a directory."
NOTES = """
The pages have the same content as --help. For `man lessor-lock` to find them, write them to a directory on your
`manpath`, such as ~/.local/share/man/man1.
"""
EXAMPLES = """
lessor manual lock | man -l -                          read one page
lessor manual --write ~/.local/share/man/man1          install all pages for the current user
"""

LIST_ITEM: Final = re.compile(r"(\S.*?) {2,}(\S.*)")
"""Matches a list item: a term and its description, separated by two or more spaces."""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "manual",
        help="print or install manual pages; the guides in docs/ are only in the source repository",
        usage="lessor manual [NAME...] [options]",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74",
        failure="the pages could not be written",
    )
    parser.positional("the command, such as lock (default: lessor itself)", required=False, multiple=True)
    parser.option("--write", env=True, metavar="DIR", help="write the pages for all commands to this directory")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    root = build_command_tree(options.build_parser())
    pages = {command.full_name: command for command in root.walk()}
    name = " ".join(options.name)
    if options.write is None:
        if name not in pages:
            options.parser.error(f"unknown command {name!r}{did_you_mean(name, pages, 'lessor manual ')}")
        print(render_page(pages[name]), end="")
        return exit_codes.OK
    if name:
        options.parser.error("--write generates all pages and takes no NAME")
    return _write_pages(Path(options.write).expanduser(), list(pages.values()))


def _write_pages(directory: Path, commands: list[CommandNode]) -> int:
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for command in commands:
            (directory / f"{_title(command)}.1").write_text(render_page(command), encoding="ascii")
    except OSError as error:
        print_error("manual", f"cannot write {error.filename or directory}: {error.strerror}")
        return exit_codes.FAILED
    print(f"wrote {len(commands)} pages to {directory}")
    return exit_codes.OK


# --- rendering -------------------------------------------------------------------------------------------------------


def render_page(command: CommandNode) -> str:
    """Render a command's manual page as roff."""
    parser = command.parser
    title = _title(command)
    usage = " ".join(parser.format_usage().partition("usage: ")[2].split())
    summary = command.help or "a distributed lock and lease service"
    lines = [
        f'.TH "{title.upper()}" 1 "" "lessor {__version__}" "lessor"',
        *(".SH NAME", f"{_escape(title)} \\- {_escape(summary)}"),
        *(".SH SYNOPSIS", _escape(usage)),
        *(".SH DESCRIPTION", *_render_paragraphs(parser.summary)),
        *(".SH EXAMPLES", *_render_examples(parser.examples)),
    ]
    if command.subcommands:
        lines.append(".SH COMMANDS")
        for child in command.subcommands:
            lines += [".TP", f"\\fB{_escape(child.name)}\\fR", f"{_escape(child.help)}; see {_reference(child)}"]
    lines += [".SH OPTIONS", *_render_options(parser)]
    if parser.notes:
        lines += [".SH NOTES", *_render_paragraphs(parser.notes)]
    exit_status = "\n".join(f"  {line}" for line in parser.exit_code_help.splitlines())
    lines += [".SH EXIT STATUS", *_render_paragraphs(exit_status)]
    lines += [".SH ENVIRONMENT", *_render_paragraphs(HELP_FOOTER)]
    if command.full_name:
        group = command.full_name.rpartition(" ")[0]
        lines += [".SH SEE ALSO", f"\\fBlessor{_escape('-' + group) if group else ''}\\fR(1)"]
    # .SH already starts a paragraph, so a .PP right after it is redundant.
    lines = [line for previous, line in pairwise(["", *lines]) if line != ".PP" or not previous.startswith(".SH")]
    return "\n".join(lines) + "\n"


def _render_options(parser: Parser) -> Iterator[str]:
    for action in parser._actions:  # noqa: SLF001 - argparse has no public introspection API
        if action.help == argparse.SUPPRESS or isinstance(action, Commands):
            continue
        value = f" \\fI{_escape(str(action.metavar))}\\fR" if action.metavar else ""
        flags = ", ".join(f"\\fB{_escape(flag)}\\fR" for flag in action.option_strings)
        yield from (".TP", (flags + value).strip(), _escape(action.help or ""))


def _render_examples(text: str) -> Iterator[str]:
    for line in text.splitlines():
        item = LIST_ITEM.fullmatch(line)
        yield from (".PP", f"\\fB{_escape(item[1] if item else line)}\\fR")
        if item:
            yield from (".RS", _escape(item[2]), ".RE")


def _render_paragraphs(text: str) -> Iterator[str]:
    """Render paragraphs. An indented line is either a list item or text to be typed verbatim."""
    for paragraph in text.strip("\n").split("\n\n"):
        in_paragraph = False
        for line in paragraph.splitlines():
            item = LIST_ITEM.fullmatch(line.strip())
            if not line.startswith(" "):
                yield from () if in_paragraph else (".PP",)
                yield _escape(line)
            elif item and re.match(r" {2}\S", line):
                yield from (".TP", f"\\fB{_escape(item[1])}\\fR", _escape(item[2]))
            elif re.match(r" {2}\S", line):
                yield from (".PP", f"\\fB{_escape(line.strip())}\\fR")
            else:  # continuation of the previous item
                yield _escape(line.strip())
            in_paragraph = True


def _escape(text: str) -> str:
    r"""Escape text so that roff prints it verbatim.

    >>> print(_escape(".\\d --json…"))
    \&.\ed \-\-json\[u2026]
    """
    special = {"\\": "\\e", "-": "\\-", "'": "\\(aq", "`": "\\(ga", "^": "\\(ha", "~": "\\(ti"}
    escaped = "".join(special.get(char, char) if char.isascii() else f"\\[u{ord(char):04X}]" for char in text)
    return f"\\&{escaped}" if escaped.startswith(".") else escaped


def _title(command: CommandNode) -> str:
    return "-".join(["lessor", *command.full_name.split()])


def _reference(command: CommandNode) -> str:
    return f"\\fB{_escape(_title(command))}\\fR(1)"
