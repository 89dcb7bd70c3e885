"""The command lines in the documentation and in the help texts are valid."""

import re
import shlex
from collections.abc import Iterator

import pytest

import lessor
from lessor.cli.app import build_parser
from lessor.cli.parser import split_command

from ..docs.manual import examples
from ..support.one_server import commands_of, typed
from .commands import Run
from .parsers import commands

CLUSTER = "1=tcp://127.0.0.1:7411,2=tcp://127.0.0.1:7421,3=tcp://127.0.0.1:7431"

COMMAND = re.compile(r"lessor (?![\w-]+( [\w-]+)?: )")  # with the colon, it is a message


def split_arguments(line: str) -> list[str]:
    """Return the arguments that a shell would pass to `lessor`, without comments, pipes and jobs."""
    line = re.split(r" \|\|? | [<>]| {2,}(?=[^-])| #|&$", line)[0]
    return shlex.split(line.replace("$CLUSTER", CLUSTER))[1:]


def documented_commands() -> Iterator[tuple[str, str]]:
    for block in examples():
        yield from ((block.page, line) for line in commands_of(block).splitlines() if COMMAND.match(line))


def help_examples() -> Iterator[tuple[str, str]]:
    for name, parser in commands().items():
        yield from ((name, line) for line in parser.examples.splitlines() if line.startswith("lessor "))


def parse_command_line(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NODE_ID", "CLUSTER", "DATA"):
        monkeypatch.setenv(f"LESSOR_{name}", {"NODE_ID": "1", "CLUSTER": CLUSTER, "DATA": "x"}[name])
    arguments, rest = split_command(split_arguments(line))
    options, unknown = build_parser(arguments[0]).parse_known_args(arguments)
    options.parser.assign_extra_args(options, unknown)
    options.parser.assign_trailing_args(options, rest)
    options.parser.resolve_options(options)


@pytest.mark.parametrize(("source", "line"), [*documented_commands(), *help_examples()])
def test_every_documented_command_line_is_valid(source: str, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    parse_command_line(line, monkeypatch)


@pytest.mark.slow
def test_the_commands_for_namespaces_and_semaphores_work(service: str, run: Run) -> None:
    for text in (
        typed("lessor namespace create reports"),
        "lessor namespace alter reports --lock-delay 0",
        "lessor namespace describe reports",
        "lessor namespace drop reports",
        typed("lessor semaphore create partner-api"),
        typed("lessor semaphore resize partner-api"),
    ):
        for line in text.splitlines():
            args, rest = split_command(split_arguments(line))
            result = run(*args, "--endpoints", service, *(["--", *rest] if rest else []))
            assert result.code == 0, (line, result)


def test_the_documented_commands_break_a_lease(service: str, run: Run, client: lessor.Client) -> None:
    show = typed("$ lessor show nightly-report")
    by_name = typed("$ lessor break nightly-report --reason")
    by_token = typed("$ lessor break --token", "host h7 is gone")
    lease = client.acquire("nightly-report", ttl=60)
    assert run(*split_arguments(show), "--endpoints", service).code == 0
    assert run(*split_arguments(by_name), "--yes", "--endpoints", service).code == 0
    assert client.validate(lease.token) is None
    second = client.acquire("nightly-report", ttl=60)
    args = [str(second.token) if arg.isdigit() else arg for arg in split_arguments(by_token)]
    assert run(*args, "--endpoints", service).code == 0
    assert client.validate(second.token) is None
