"""Reads options from a TOML file, however it was saved: letter case, line ends and byte-order marks do not matter."""

import codecs
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from ..core.errors import BadRequest
from ..core.value import frozen

BOMS: Final = {codecs.BOM_UTF8: "utf-8", codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
"""The marks with which some editors and shells of Windows begin a file, and the encoding that each announces."""

BOOLEAN: Final = re.compile(r"^(\s*[\w\"'-]+\s*=\s*)(true|false)(?=\s*(?:#|$))", re.IGNORECASE | re.MULTILINE)
TABLE: Final = re.compile(r"\s*\[([^\[\]]+)\]\s*(?:#.*)?")
KEY: Final = re.compile(r"\s*([\w\"'-]+)\s*=")


@frozen
class Setting:
    """The value of an option, as it would stand on the command line, and where it stands."""

    text: str
    place: str
    """The file and the line."""


@frozen
class ConfigFile:
    """The settings of a file, by the names of their options: for all commands, and for one command."""

    path: str
    general: Mapping[str, Setting]
    commands: Mapping[str, Mapping[str, Setting]]
    """By the words of the command, such as `semaphore create`."""

    def get(self, command: str, option: str, *, shared: bool) -> Setting | None:
        """Return the setting of an option: that for this command, or for all if the option is `shared` by several."""
        return self.commands.get(command, {}).get(option) or (self.general.get(option) if shared else None)


def read_config(path: str, commands: frozenset[str]) -> ConfigFile:
    """Read a file. `commands`: the words of every command and group.

    Raises:
        BadRequest: it cannot be read, or is not such a file.
    """
    import tomllib  # few runs need it

    try:
        data = Path(path).expanduser().read_bytes()
    except OSError as error:
        raise BadRequest(f"cannot read the configuration file {path}: {error.strerror}") from None
    text = _decoded(path, data)
    try:
        tables = tomllib.loads(BOOLEAN.sub(lambda found: found[1] + found[2].lower(), text))
    except tomllib.TOMLDecodeError as error:
        raise BadRequest(f"{path} is not valid TOML: {error}") from None
    lines = {(table, key): number for number, table, key in _keys(text)}
    found: dict[str, dict[str, Setting]] = {}
    for words, key, value in _settings(tables, commands):
        number = lines.get((words, key))
        place = f"{path}, line {number}" if number else path
        if key in found.setdefault(words, {}):
            raise BadRequest(f"{place}: {key} is set twice")
        found[words][key] = Setting(_as_text(value, f"{place}: {key}"), place)
    return ConfigFile(path, found.pop("", {}), found)


def _decoded(path: str, data: bytes) -> str:
    mark, encoding = next(((mark, name) for mark, name in BOMS.items() if data.startswith(mark)), (b"", "utf-8"))
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        number = data.count(b"\n", 0, len(mark) + error.start) + 1
        raise BadRequest(f"{path}, line {number}: not valid UTF-8; save the file in this encoding") from None
    # no value needs the hard spaces that come with text copied from a web page
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\u00a0", " ")


def _settings(tables: Mapping[str, Any], commands: frozenset[str], above: str = "") -> Iterator[tuple[str, str, Any]]:
    """Yield the command, the option and the value of each setting."""
    for name, value in tables.items():
        key = _normal(name)
        words = f"{above} {key}".strip()
        if isinstance(value, dict) and words in commands:
            yield from _settings(value, commands, words)
        else:
            yield above, key, value


def _keys(text: str) -> Iterator[tuple[int, str, str]]:
    """Yield the line, the command and the option of each setting."""
    table = ""
    for number, line in enumerate(text.split("\n"), start=1):
        if heading := TABLE.fullmatch(line):
            table = " ".join(map(_normal, heading[1].split(".")))
        elif found := KEY.match(line):
            yield number, table, _normal(found[1])


def _normal(name: str) -> str:
    """Return the name of an option or a command as the command line has it.

    >>> _normal("Node_ID"), _normal('"data"')
    ('node-id', 'data')
    """
    return name.strip().strip("\"'").casefold().replace("_", "-")


def _as_text(value: Any, what: str) -> str:
    """Return a value as it would stand on the command line: lists separated by commas, tables as `1=…,2=…`."""
    match value:
        case bool():
            return str(value).lower()
        case str() | int() | float():
            return str(value)
        case list():
            return ",".join(_as_text(each, what) for each in value)
        case dict():
            return ",".join(f"{key}={_as_text(each, what)}" for key, each in value.items())
    raise BadRequest(f"{what} must be text, a number, true, false or a list, got {value}")
