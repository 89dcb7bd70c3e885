"""Parses the NAME argument (a single segment, or a full path with --path) and formats paths for output."""

import argparse
import re
from contextlib import suppress
from typing import Any, Final

from ..client.errors import NotAllowed
from ..core.errors import BadRequest
from ..core.text import format_name, format_shell_name, join_path, quote_text
from .output import printable
from .parser import Parser

Path = tuple[str, ...]

_ESCAPE: Final = r"\\(?:[\\']|x[a-f][\da-f]|u(?!d[89a-f])[\da-f]{4}|U00(?:0[\da-f]|10)[\da-f]{4}|x20|x5c)"
"""An escape that the CLI or the dashboard prints for a character that a name may have."""

PATH_HELP: Final = r"""
NAME is a single path segment. With --path it is a slash-separated path, such as users/42 or /users/42; escape a literal
slash as \/. The path / covers the whole namespace. A path overlaps every path above and below it.
"""


def add_name_argument(
    parser: Parser,
    help: str,  # noqa: A002 - same name as in argparse
    *extra: tuple[str, str],
    required: bool = True,
    multiple: bool = False,
    runs_command: bool = False,
) -> None:
    """Add the NAME argument and the `--path` switch, which controls how NAME is parsed."""
    parser.positional(help, *extra, required=required, multiple=multiple, runs_command=runs_command)
    parser.switch(
        "--path", refuses_env=True, help="treat NAME as a path: users/42 is below users, and / is the whole namespace"
    )


def get_path(options: argparse.Namespace) -> Path:
    return parse_name(options.name, options)


def parse_name(name: str, options: argparse.Namespace) -> Path:
    """Parse `name` as a path if `--path` is set, and as a single segment otherwise."""
    return parse_path(name) if options.path else (name,)


def suggest_path(error: Exception, options: argparse.Namespace) -> str:
    """Return a hint to append to the error if a plain name that looks like a path was not allowed, or else ""."""
    if not isinstance(error, NotAllowed) or getattr(options, "path", True):
        return ""
    names = options.name if isinstance(options.name, list) else [options.name or ""]
    name = next((name for name in names if "/" in name), None)
    return f"; {quote_text(name)} is treated as a plain name, so pass --path if you mean a path" if name else ""


def parse_path(text: str) -> Path:
    r"""Split a path on unescaped slashes.

    >>> [parse_path(text) for text in ("users/42", "/users/42", "/", r"a\/b/c")]
    [('users', '42'), ('users', '42'), (), ('a/b', 'c')]
    """
    if text == "/":
        return ()
    segments = [""]
    escaped = False
    for char in text.removeprefix("/"):
        if escaped and char not in "/\\":
            segments[-1] += "\\"
        if char == "\\" and not escaped:
            escaped = True
            continue
        if char == "/" and not escaped:
            segments.append("")
        else:
            segments[-1] += char
        escaped = False
    if escaped:
        segments[-1] += "\\"
    if "" in segments:
        raise BadRequest(f"the path {text!r} has an empty segment")
    return tuple(segments)


def format_path(path: Path) -> str:
    r"""Format a path in `--path` syntax, and a single segment as is, or in quotes if it could be misread.

    >>> print(*map(format_path, [(), ("a",), ("a ",), ("a/b",), ("a", "b"), ("a/b", "c")]))
    / a 'a ' 'a/b' /a/b /a\/b/c
    """
    text = path[0] if len(path) == 1 else join_path(path)
    if (len(path) == 1 and "/" in text) or text.strip() != text:
        return format_name((text,))
    return printable(text)


def unescape(text: str) -> str:
    r"""Return the text that is printed this way, with or without its quotes, which a shell would have removed.

    >>> unescape(r"'10\xa0AM'"), unescape(r"bin\x64")
    ('10\xa0AM', 'bin\\x64')
    """
    unquoted = re.sub(r"^([\'\"])(.+)\1$", r"\2", text)
    return re.sub(_ESCAPE, lambda match: match[0].encode().decode("unicode_escape"), unquoted)


def list_readings(text: str) -> list[str]:
    """Return what a search can mean: the text itself, or else the name or the path that is printed that way."""
    readings = [text, unescape(text)]
    for each in tuple(readings):
        with suppress(BadRequest):
            if each.startswith("/") and len(path := parse_path(each)) > 1:
                readings.append("/".join(path))  # as the nodes match it
    return list(dict.fromkeys(readings))


def list_holder_readings(holder: str) -> list[str]:
    return list(dict.fromkeys([holder, unescape(holder)]))


def matches_search(readings: list[str], path: Path, holder: str = "") -> bool:
    searched = f"/{'/'.join(path)}\n{holder}".casefold()
    return any(text.casefold() in searched for text in readings)


def list_paths(options: argparse.Namespace) -> list[Path]:
    """Return the valid paths that the command's NAME arguments select."""
    paths = []
    if getattr(options, "name", None) and hasattr(options, "path"):
        for name in options.name if isinstance(options.name, list) else [options.name]:
            with suppress(BadRequest):
                paths.append(parse_name(name, options))
    return paths


def respell_names(text: str, options: argparse.Namespace) -> str:
    """Rewrite the command's names in a message of the client library, from Python's syntax to the shell's."""
    paths = {*list_paths(options), *[marker.path for marker in getattr(options, "markers", ())]}
    for path in sorted(paths, key=len, reverse=True):  # a plain name may also be a segment of a longer path
        text = text.replace(format_name(path), format_shell_name(path))
    return text


def path_fields(options: argparse.Namespace) -> dict[str, Any]:
    """Return the JSON fields that identify the path a command operated on."""
    path = get_path(options)
    return {"name": "/".join(path), "path": list(path), "namespace": options.namespace}
