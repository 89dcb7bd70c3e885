"""Text for people: decodes the files that they edit by hand, hides keys, and prints names and commands.

Every message prints a lock's name with `format_name` or, for a reader at a shell, `format_shell_name`. Both can be
pasted back. Joining a path with slashes would not do, because "a/b" is a different lock from ("a", "b").
"""

import re
from typing import Final

KEY_LABEL: Final = "lessor-key"
"""The first field of a private key that is written as one line."""

REVERTED_HELP: Final = '"Tokens have gone back" in `lessor restore --help`'
"""The remedy for a service that was reverted to a snapshot. It ends every lease, so cite it only on evidence."""

LOST_MAJORITY_HELP: Final = '"A lost majority" in `lessor restore --help`'
"""The remedy for a cluster in which most nodes have lost their data. It can lose writes, so state that condition."""

USAGE_HINT_PREFIX: Final = "try: "
"""Starts the line that follows a usage error. A client skips that line when it reports why a local node has exited."""

_WHOLE_NAMESPACE: Final = "the whole namespace"

_ORDINARY: Final = (
    r"(?<=\S)\u3000+(?=\S)"
    r"|(?<=[\u0600-\u0dff])[\u200c\u200d](?=[\u0600-\u0dff])"
    r"|(?<=[\u2600-\u2bff\ufe0f\U0001f000-\U0001faff])\u200d(?=[\u2600-\u2bff\U0001f000-\U0001faff])"
)
"""What Python calls unprintable, but is ordinary spelling and can be seen: a full-width space between words, a joiner
or half-space in an Arabic or Indic word, and the joiner in an emoji. The dashboard's `format.js` has the same rule."""

_BOMS: Final = {"\ufeff".encode(encoding): encoding for encoding in ("utf-8", "utf-16-le", "utf-16-be")}
"""The byte order marks that some Windows editors and shells write, and the encoding that each one indicates."""


def decode_file(data: bytes, errors: str = "strict") -> str:
    """Decode a file as UTF-8 or as its byte order mark indicates, and normalize its line endings and spaces.

    `errors` is the same as for `bytes.decode`.
    """
    bom, encoding = next(((bom, name) for bom, name in _BOMS.items() if data.startswith(bom)), (b"", "utf-8"))
    text = data[len(bom) :].decode(encoding, errors)
    # Text pasted from a web page often contains non-breaking spaces, and no setting needs one.
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\u00a0", " ")


def hide_keys(text: str) -> str:
    """Remove the private keys from a message that quotes its user's input.

    >>> hide_keys("got 'lessor-key:shop:8504:ae0f'")
    "got 'lessor-key:…'"
    """
    return re.sub(rf"(?<={KEY_LABEL}:)[\w.@:-]+", "…", text)


def printable(text: str) -> str:
    r"""Quote and escape text with control or invisible characters, which could manipulate a terminal or mislead.

    The result depends on Python's Unicode tables, so it is only for display.

    >>> print(printable("ends"), printable("\x1b[31m"), printable("10\u202fAM"))
    ends '\x1b[31m' '10\u202fAM'
    """
    return text if text.isprintable() or _is_ordinary(text) else repr(text)


def _is_ordinary(text: str) -> bool:
    return re.sub(_ORDINARY, "", text).isprintable()


def format_name(path: tuple[str, ...]) -> str:
    """Format a name or path as the Python expression that selects it.

    >>> print(format_name(("a/b",)), format_name(("a", "b")))
    'a/b' ('a', 'b')
    """
    text = repr(path[0] if len(path) == 1 else path) if path else _WHOLE_NAMESPACE
    if "\\" in text and all(map(_is_ordinary, path)):
        return re.sub(r"\\\\|\\u(....)", lambda match: chr(int(match[1], 16)) if match[1] else match[0], text)
    return text


def format_shell_name(path: tuple[str, ...]) -> str:
    """Format a name or path as the command-line arguments that select it. The quotes set it apart in a sentence.

    >>> print(format_shell_name(("a/b",)), format_shell_name(("a", "b")), format_shell_name(("-a",)))
    'a/b' --path '/a/b' --path '/-a'
    """
    if not path:
        return _WHOLE_NAMESPACE
    return quote_text(path[0]) if _is_plain(path) else f"--path {quote_text(join_path(path))}"


def join_path(path: tuple[str, ...]) -> str:
    """Return a path in the syntax of `--path`, without the shell's quotes."""
    return "/" + "/".join([segment.replace("\\", "\\\\").replace("/", "\\/") for segment in path])


def format_command(command: str, *arguments: str | tuple[str, ...], **options: str) -> str:
    """Format a command line for a message to recommend. A tuple is a name or path, and empty options are omitted.

    >>> print(format_command("unpin", ("a", "b"), "night shift", namespace="shop"))
    lessor unpin --path /a/b 'night shift' --namespace shop
    """
    switches, values = [], []
    for argument in arguments:
        if isinstance(argument, str):
            values.append(argument)
        elif _is_plain(argument):
            values.append(argument[0])
        else:
            switches.append("--path")
            values.append(join_path(argument))
    flags = [
        f"--{name}{'=' if value.startswith('-') else ' '}{quote_argument(value)}"
        for name, value in options.items()
        if value
    ]
    words = [quote_argument(value) for value in values]
    rest = [*flags, "--", *words] if any(value.startswith("-") for value in values) else [*words, *flags]
    return " ".join(["lessor", command, *switches, *rest])


def quote_argument(text: str) -> str:
    """Quote text for a shell, unless that is unnecessary."""
    return text if re.fullmatch(r"[\w@%+:,./-]+", text, re.ASCII) else quote_text(text)


def _is_plain(path: tuple[str, ...]) -> bool:
    """Return whether a command takes the name without `--path`. One that starts with a dash would be an option."""
    return len(path) == 1 and not path[0].startswith("-")


def quote_text(text: str) -> str:
    """Quote text for a shell. Another user may have chosen it, so no shell may see the quotes end early."""
    if text.isprintable() or _is_ordinary(text):
        # Unlike sh, fish reads a backslash before a quote or another backslash as an escape, even in single quotes.
        return "'" + re.sub(r"'|\\(?=['\\]|$)", r"'\\\g<0>'", text) + "'"
    # Only the $'...' of bash and zsh can spell an invisible character. dash reads a dollar sign and ordinary quotes.
    return "$'" + "".join([_escape(char) for char in text]) + "'"


def _escape(char: str) -> str:
    if char.isprintable() and char not in "\\'":
        return char
    return "".join([f"\\x{byte:02x}" for byte in char.encode(errors="surrogateescape")])  # \u would need a UTF-8 locale
