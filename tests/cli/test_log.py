"""Log formatting: one line per record, whatever user-supplied text it contains."""

import doctest
import json
import logging
import sys

import pytest

from lessor.cli import log
from lessor.cli.log import JsonFormatter, TextFormatter
from lessor.core.errors import Corrupt

HOSTILE = 'held by "x"\n2026-01-01T00:00:00.000Z critical all is lost\r\x1b[2J\x85\u2028\0\udc80é'


def make_record(error: Exception | None = None, text: str = "it failed") -> logging.LogRecord:
    record = logging.LogRecord("lessor.x", logging.CRITICAL, "f", 1, text, None, None)
    record.created, record.msecs = 0.0, 7.0
    if error is not None:
        try:
            raise error
        except type(error):
            record.exc_info = sys.exc_info()
    return record


def test_a_record_with_a_traceback_is_one_line_of_text() -> None:
    line = TextFormatter().format(make_record(ValueError("because"), "it\nfailed"))
    assert "\n" not in line
    assert line.startswith("1970-01-01T00:00:00.007Z critical it | failed | Traceback")
    assert "make_record" in line
    assert "ValueError: because" in line
    assert "make_record" not in TextFormatter().format(make_record(Corrupt("the words are enough")))


def test_a_record_in_json_has_its_traceback_in_one_field() -> None:
    fields = json.loads(JsonFormatter(3).format(make_record(ValueError("because"))))
    trace = fields.pop("exception")
    assert fields == {
        "time": "1970-01-01T00:00:00.007Z",
        "level": "critical",
        "logger": "lessor.x",
        "node": 3,
        "message": "it failed",
    }
    assert trace.startswith("Traceback")
    assert trace.endswith("ValueError: because\n")
    assert json.loads(JsonFormatter().format(make_record(Corrupt("the words are enough"))))["exception"] is None


@pytest.mark.parametrize("formatter", [TextFormatter(), JsonFormatter()])
def test_user_text_cannot_start_a_line_or_control_the_terminal(formatter: logging.Formatter) -> None:
    line = formatter.format(make_record(text=HOSTILE))
    assert line.isprintable()
    assert len(line.splitlines()) == 1
    assert "all is lost" in line


def test_json_preserves_user_text() -> None:
    assert json.loads(JsonFormatter().format(make_record(text=HOSTILE)))["message"] == HOSTILE


def test_the_docstring_examples_of_the_log_are_correct() -> None:
    assert doctest.testmod(log).failed == 0
