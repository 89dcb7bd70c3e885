"""psycopg type adapters that send integers as BIGINT and allow NUL characters in text.

Strings are stored as TEXT rather than BYTEA to keep them human-readable. TEXT cannot store NUL, so NUL is escaped with
a control character that never appears in names and is rare in descriptions.
"""

import re
from typing import Any, Final

import psycopg
from psycopg.adapt import Buffer, Dumper, Loader
from psycopg.pq import Format
from psycopg.types.numeric import Int8BinaryDumper

_ESCAPE: Final = "\x01"
_ESCAPE_SEQUENCE: Final = re.compile("\x01([01])")


def escape_nul(text: str) -> str:
    r"""Escape NUL characters and the escape character itself.

    >>> escape_nul("a\x00b\x01"), escape_nul("plain")
    ('a\x010b\x011', 'plain')
    """
    return text.replace(_ESCAPE, f"{_ESCAPE}1").replace("\x00", f"{_ESCAPE}0")


def unescape_nul(text: str) -> str:
    r"""Reverse `escape_nul`.

    >>> unescape_nul(escape_nul("a\x00b\x010"))
    'a\x00b\x010'
    """
    return _ESCAPE_SEQUENCE.sub(lambda match: "\x00" if match[1] == "0" else _ESCAPE, text) if _ESCAPE in text else text


class _TextDumper(Dumper):
    format = Format.BINARY
    oid = psycopg.postgres.types["text"].oid

    def dump(self, obj: str) -> Buffer:
        return escape_nul(obj).encode()


class _TextLoader(Loader):
    format = Format.BINARY

    def load(self, data: Buffer) -> str:
        return unescape_nul(bytes(data).decode())


def register_types(session: psycopg.Connection[Any]) -> None:
    session.adapters.register_dumper(int, Int8BinaryDumper)
    session.adapters.register_dumper(str, _TextDumper)
    session.adapters.register_loader("text", _TextLoader)
