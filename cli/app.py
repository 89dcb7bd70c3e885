"""The whole command line: finds the command, runs it, and turns errors into messages and exit codes."""

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Final

from ..client.errors import AcquireTimeout, ServiceBusy, Unavailable
from ..client.shared.credentials import KEY
from ..core.errors import BadRequest, LessorError
from ..transport.fd_limits import shortage
from . import exit_codes
from .command_tree import tree_of
from .commands.config import load
from .errors import ServerMissing, explain
from .options import command_of
from .output import complain
from .parser import Parser, split_command

SUMMARY = "A distributed lock and lease service: three or five small servers agree on who holds which lease."
NOTES = """
`lessor COMMAND --help` describes a command and its exit codes. `lessor lock` exits with the code of the command that it
ran.
"""
EXAMPLES = """
lessor demo                                        see it work on this machine, in 15 seconds
lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data ./node1
lessor lock nightly-report -- ./report.sh          run a command while holding a lease
lessor show nightly-report                         who holds it, who waits, and why it is not free
lessor status                                      who leads, and how far each node is
"""

MODULE_OF: Final = {
    "serve": "serve",
    "init": "init",
    "demo": "demo.command",
    "lock": "lock.command",
    "hold": "hold",
    "ls": "ls",
    "show": "show",
    "break": "break_",
    "watch": "watch",
    "status": "status",
    "leader": "leader",
    "member": "member",
    "top": "top.command",
    "doctor": "doctor.command",
    "ping": "ping",
    "web": "web",
    "sessions": "sessions",
    "keys": "keys",
    "namespaces": "namespaces",
    "namespace": "namespaces",
    "semaphores": "semaphores",
    "semaphore": "semaphores",
    "pin": "pins",
    "unpin": "pins",
    "pins": "pins",
    "register": "registers",
    "backup": "backup.command",
    "restore": "restore",
    "config": "config",
    "completion": "completion.command",
    "manual": "manual",
    "bench": "bench.command",
    "sim": "sim",
    "chaos": "chaos",
}
"""The module that registers each command, in the order of the help."""

READ_ONLY: Final = frozenset(
    {"ls", "show", "watch", "backup", "status", "top", "doctor", "ping", "sessions", "namespaces", "semaphores", "pins"}
    | {"namespace describe", "semaphore show", "register ls", "register get", "keys list", "member list"}
)
"""Commands that change nothing, so that a request without an answer has had no effect."""


def build_parser(only: str = "") -> Parser:
    """Return the parser of the command `only`, or of all commands if there is none of that name.

    Loading all of them takes CPU time, which a health check would take from its node every few seconds.
    """
    from .. import __version__

    parser = Parser(prog="lessor", summary=SUMMARY, examples=EXAMPLES, notes=NOTES, codes=" ".join(exit_codes.MEANINGS))
    parser.add_argument("--version", action="version", version=f"lessor {__version__}")
    commands = parser.add_subparsers(title="commands", dest="command", metavar="COMMAND", required=True)
    for module in [MODULE_OF[only]] if only in MODULE_OF else dict.fromkeys(MODULE_OF.values()):
        import_module(f".commands.{module}", __package__).register(commands)
    for command in tree_of(parser).walk():
        if not command.below:
            command.parser.option("--config", metavar="FILE", help="read options from this TOML file")
    parser.set_defaults(build_parser=build_parser)
    return parser


def main(argv: Sequence[str] | None = None, on_loaded: Callable[[], object] = lambda: None) -> int:
    """Run one command and return its exit code. `on_loaded` is called just before the command begins."""
    try:
        try:
            return _run(argv, on_loaded)
        finally:  # the help ends with SystemExit
            sys.stdout.flush()
    except BrokenPipeError:
        _discard_output()
        return exit_codes.BROKEN_PIPE
    except OSError as error:
        if error.filename is not None:
            raise
        _discard_output()
        print(f"lessor: cannot write to stdout: {error.strerror}", file=sys.stderr)
        return exit_codes.NOT_WRITTEN


def _discard_output() -> None:
    """Discard what Python still flushes at its end: that would fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _run(argv: Sequence[str] | None, on_loaded: Callable[[], object]) -> int:
    arguments, rest = split_command(sys.argv[1:] if argv is None else argv)
    parser = build_parser(arguments[0] if arguments else "")
    if not arguments:
        parser.print_help(sys.stderr)
        return exit_codes.USAGE
    parser.expect_command(arguments[0])
    options, unknown = parser.parse_known_args(arguments)
    chosen: Parser = options.parser
    chosen.take_extras(options, unknown)
    options.command_line = chosen.take_after_dashes(options, rest)
    try:
        path = chosen.config_path(options)
        config = load(path, build_parser()) if path else None  # the file may have options of any command
    except BadRequest as error:
        chosen.error(str(error))
    chosen.complete(options, config)
    if getattr(options, "key", None):
        os.environ[KEY] = options.key  # for everything that connects, also in other processes
    try:
        on_loaded()
        code: int = options.run(options)
    except KeyboardInterrupt as interrupt:
        return exit_codes.of_interrupt(interrupt)
    except (LessorError, ServerMissing) as error:
        command = command_of(options)
        complain(command, explain(error, getattr(options, "endpoints", None) or (), changes=command not in READ_ONLY))
        return code_of(error)
    except (OSError, RuntimeError) as error:
        missing = shortage(error)
        if missing is None:
            raise
        complain(command_of(options), str(missing))
        return code_of(missing)
    return code


def code_of(error: Exception) -> int:
    """Return the exit code of an error."""
    match error:
        case BadRequest() | ServerMissing():
            return exit_codes.USAGE
        case AcquireTimeout(indefinite=False):
            return exit_codes.NOT_ACQUIRED
        case AcquireTimeout() | Unavailable() | ServiceBusy():
            return exit_codes.UNAVAILABLE
        case _:
            return exit_codes.FAILED
