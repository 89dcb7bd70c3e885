"""Logging for long-running commands: one line per record, as text or JSON."""

import json
import logging
import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ..core.errors import LessorError
from .options import Choice
from .output import pluralize, print_error
from .parser import Parser

FORMATS: Final = ("text", "json")


@contextmanager
def silenced(*loggers: logging.Logger) -> Iterator[None]:
    """Disable some of the client's loggers, for a command that reports the same things in its own way."""
    for logger in loggers:
        logger.disabled = True
    try:
        yield
    finally:
        for logger in loggers:
            logger.disabled = False


class TextFormatter(logging.Formatter):
    """Formats a record as a single line with the UTC time, the level and the message."""

    def format(self, record: logging.LogRecord) -> str:
        text = record.getMessage()
        if trace := _format_traceback(record):
            text += " | " + trace
        line = " | ".join(part.strip() for part in text.splitlines() if part.strip())
        return f"{_format_time(record)} {record.levelname.lower():8} {_escape_controls(line)}"


class JsonFormatter(logging.Formatter):
    """Formats a record as a single line of JSON with a fixed set of keys. `node` is None outside a node process."""

    def __init__(self, node: int | None = None) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        return json.dumps(
            {
                "time": _format_time(record),
                "level": record.levelname.lower(),
                "logger": record.name,
                "node": self._node,
                "message": record.getMessage(),
                "exception": _format_traceback(record) or None,
            }
        )


def _format_time(record: logging.LogRecord) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03}Z"


def _format_traceback(record: logging.LogRecord) -> str:
    """Return the record's traceback, or "" if there is none. It is omitted for a self-explanatory `LessorError`."""
    error = record.exc_info[1] if record.exc_info else None
    return "" if error is None or isinstance(error, LessorError) else "".join(traceback.format_exception(error))


def _escape_controls(text: str) -> str:
    r"""Escape control characters, so that untrusted text cannot manipulate the terminal of whoever reads the log.

    >>> print(_escape_controls("holder \x1b[31m"))
    holder \x1b[31m
    """
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


class CommandLog:
    """A command's logging setup. In JSON format, startup and shutdown messages are written as log records too."""

    def __init__(self, command: str, log_format: str = "text", node: int | None = None) -> None:
        self._command = command
        self._json = log_format == "json"
        self._formatter = JsonFormatter(node) if self._json else TextFormatter()

    def start(self, level: str) -> None:
        """Send records at or above this level to stderr."""
        handler = logging.StreamHandler(sys.stderr)
        handler.setFormatter(self._formatter)
        logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
        logging.getLogger("pykka").setLevel(max(logging.WARNING, logging.getLogger().level))

    def report(self, text: str, level: int = logging.ERROR) -> None:
        """Print a message regardless of the log level, either as `lessor serve: …` or as a line of JSON."""
        if self._json:
            with suppress(OSError):  # like print_error, ignore an unwritable stderr
                print(self._format_line(level, text), file=sys.stderr, flush=True)
        else:
            print_error(self._command, text)

    def format_drop_notice(self, lines: int) -> str:
        """Return a log line that reports how many lines were dropped."""
        text = f"dropped {pluralize(lines, 'log line')}: the reader is too slow or the disk is full"
        return self._format_line(logging.WARNING, text) + "\n"

    def _format_line(self, level: int, text: str) -> str:
        return self._formatter.format(logging.LogRecord("lessor", level, "", 0, text, None, None))


def add_log_format(parser: Parser) -> None:
    parser.option(
        "--log-format",
        env=True,
        metavar="FORMAT",
        parse=Choice(*FORMATS),
        default="text",
        help="the log format: text, or json for one object per line",
    )
