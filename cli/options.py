"""Options that several commands share, and the functions that read the values of options."""

import argparse
import ipaddress
import math
import re
from collections.abc import Callable
from typing import Any, Final

from ..client.sync.client import Client, connect
from ..core.endpoints import parse, parse_list
from ..core.errors import BadRequest
from ..core.wire.commands import DEFAULT_NAMESPACE
from .parser import Commands, Parser
from .process import as_meant

DEFAULT_ENDPOINTS: Final = "tcp://127.0.0.1:7411"

_UNITS: Final = {"ms": 0.001, "": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_DURATION: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|)")


# --- values ----------------------------------------------------------------------------------------------------------


def duration(text: str) -> float:
    """Read a duration, in seconds unless it has a unit.

    >>> [duration(text) for text in ("30", "1.5s", "250ms", "2m", "1h")]
    [30.0, 1.5, 0.25, 120.0, 3600.0]
    """
    match = _DURATION.fullmatch(text.strip())
    seconds = float(match[1]) * _UNITS[match[2]] if match else math.inf
    if not math.isfinite(seconds):
        raise argparse.ArgumentTypeError(
            f"must be a number of seconds, or a time like 250ms, 30s, 5m or 1h, got {text!r}"
        )
    return seconds


def some_time(text: str) -> float:
    """Read a duration that is longer than 0."""
    seconds = duration(text)
    if not seconds:
        raise argparse.ArgumentTypeError(f"must be longer than 0, got {text!r}")
    return seconds


def host(text: str) -> str:
    """Read a host name or an address; an empty text means none."""
    try:
        if ":" in text:  # an IPv6 address, or a port that does not belong here
            ipaddress.IPv6Address(text.removeprefix("[").removesuffix("]"))
        return parse(f"tcp://{text}:1")[0] if text else ""
    except ValueError:  # BadRequest is a ValueError, too
        raise argparse.ArgumentTypeError(f"must be a host name or an IP address, got {text!r}") from None


def positive(text: str) -> int:
    """Read a whole number, 1 or more."""
    return _whole_number(text, lowest=1)


def whole(text: str) -> int:
    """Read a whole number, 0 or more."""
    return _whole_number(text, lowest=0)


def port(text: str) -> int:
    """Read the number of a port; 0 stands for a free one."""
    number = whole(text)
    if number > 65_535:
        raise argparse.ArgumentTypeError(f"must be between 0 and 65535, got {text!r}")
    return number


def _whole_number(text: str, *, lowest: int) -> int:
    if not text.strip().isascii() or not text.strip().isdigit() or int(text) < lowest:
        raise argparse.ArgumentTypeError(f"must be a whole number, {lowest} or more, got {text!r}")
    return int(text)


def positives(text: str) -> list[int]:
    """Read whole numbers, separated by commas."""
    return [positive(part) for part in text.split(",")]


def word(text: str) -> str:
    """Read a text that must not be empty."""
    if not text:
        raise argparse.ArgumentTypeError("must not be empty")
    return as_meant(text)


def endpoints(text: str) -> list[str]:
    """Read a list of endpoints."""
    try:
        return parse_list(text)
    except BadRequest as error:
        raise argparse.ArgumentTypeError(str(error)) from None


class Choice:
    """Reads one of these words; shell completion offers them."""

    def __init__(self, *choices: str) -> None:
        self.choices = choices

    def __call__(self, text: str) -> str:
        """Read the word."""
        if text.lower() not in self.choices:
            raise argparse.ArgumentTypeError(f"must be one of {', '.join(self.choices)}, got {text!r}")
        return text.lower()


# --- shared options --------------------------------------------------------------------------------------------------


def add_endpoints(parser: Parser) -> None:
    """Add `--endpoints`."""
    parser.option(
        "--endpoints",
        metavar="LIST",
        read=endpoints,
        default=[DEFAULT_ENDPOINTS],
        shown=DEFAULT_ENDPOINTS,
        help="where the nodes listen for clients, separated by commas",
    )
    parser.option("--key", metavar="FILE", read=word, shown="none", help="the private key, if the nodes ask for one")


def add_request_timeout(parser: Parser, default: float) -> None:
    """Add `--request-timeout`."""
    parser.option(
        "--request-timeout",
        metavar="TIME",
        read=some_time,
        default=default,
        shown=f"{default:g}s",
        help="how long to wait for an answer of the service",
    )


def add_namespace(parser: Parser) -> None:
    """Add `--namespace`."""
    parser.option("--namespace", metavar="NAME", read=word, default=DEFAULT_NAMESPACE, help="use this namespace")


def add_json(parser: Parser) -> None:
    """Add `--json`."""
    parser.switch("--json", help="print JSON, for programs")


def add_client(parser: Parser) -> None:
    """Add the options of a client: where the service is, which namespace to use, how long to wait."""
    add_endpoints(parser)
    add_namespace(parser)
    add_request_timeout(parser, 10.0)


def add_all(parser: Parser) -> None:
    """Add `--all`, for all namespaces."""
    parser.switch("--all", help="list every namespace")


def finish(parser: Parser, run: Callable[[argparse.Namespace], int]) -> None:
    """Add the options of a client and `--json`, and set the function that runs the command."""
    add_client(parser)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def add_group(commands: "Commands[Parser]", name: str, help: str, summary: str, examples: str) -> "Commands[Parser]":  # noqa: A002
    """Add a command that has subcommands, such as `namespace`, and return the object to which they are added."""
    parser = commands.add_parser(name, help=help, summary=summary, examples=examples, codes="2")
    return parser.add_subparsers(title="commands", dest="subcommand", metavar="COMMAND", required=True)


# --- what the options mean -------------------------------------------------------------------------------------------


def client(options: argparse.Namespace, **settings: Any) -> Client:
    """Return a client that is connected as the options say."""
    namespace = getattr(options, "namespace", DEFAULT_NAMESPACE)
    return connect(options.endpoints, namespace, request_timeout=options.request_timeout, **settings)


def where(options: argparse.Namespace) -> str:
    """Return which namespaces a list is about, for a message: `in namespace 'default'`."""
    return "in any namespace" if options.all else f"in namespace {options.namespace!r}"


def command_of(options: argparse.Namespace) -> str:
    """Return the words of the command, such as `namespace create`."""
    prog: str = options.parser.prog
    return prog.partition(" ")[2]
