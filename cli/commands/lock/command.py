"""The options of `lessor lock`, and its course: acquire the lease, run the command, release the lease."""

import argparse
import os
import shlex
import shutil
from pathlib import Path
from typing import Final

from ... import exit_codes
from ...names import PATHS, add_name
from ...options import duration
from ...output import complain, short
from ...parser import Commands, Parser
from .claim import add_claim, check_claim, work_under_lease
from .supervisor import run_under

SUMMARY = "Run a command while holding a lease on NAME: wait for the lease, run the command, release the lease."
NOTES = """
The lease is renewed while the command runs. If it is lost or cannot be renewed, the command is stopped, and the exit
code is 122. The command and all processes that it started get SIGTERM, and SIGKILL when the lease ends. --grace is the
time between the two.

Environment of the command:
  LESSOR_LOCK_TOKEN       the fencing token, larger than that of every earlier holder. Pass it to the resource that the
                          command writes to, so that the resource can refuse late writes of earlier holders
  LESSOR_LOCK_NAME        the NAME; several are on separate lines
  LESSOR_LOCK_NAMESPACE   the namespace

Waiting: the command waits without a limit unless you set --timeout, also while the service is down. After a second it
prints who holds the lease, or why the service does not answer.

Several NAMEs are acquired together, all or none, which prevents deadlocks. `lessor lock` inside `lessor lock` can cause
a deadlock.

Signals: SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGALRM, SIGUSR1 and SIGUSR2 are forwarded to the command. The lease is held
until the command has ended. If `lessor lock` is killed, the command is killed, too, but not the processes that it
started, nor a command that changed its user. If only `lessor lock` is stopped (SIGSTOP), the command works on, even if
the lease ends.

macOS: the command survives if `lessor lock` is killed. A process whose parent ended before the lease was lost is not
stopped. In the foreground of a terminal, SIGINT and SIGQUIT count as typed there, and are not forwarded.

Other users: a command that becomes another user, such as sudo, cannot be stopped. Write
`sudo lessor lock NAME -- COMMAND`, not `lessor lock NAME -- sudo COMMAND`.

The exit code is that of the command, 128+N if signal N killed it, or one of those below.
"""
EXAMPLES = """
lessor lock nightly-report -- ./report.sh --all
lessor lock deploy --timeout 0 -- make deploy                fail at once if the lease is not free
lessor lock backup --timeout 0 -E 0 -- ./backup.sh           for cron: skip this run if another one is at work
lessor lock --timeout 5s -- -odd-name -- ./work              a name that starts with a dash
lessor lock --path users/42 reports/may -- ./move            two paths, and all paths below them
lessor lock catalogue --read -- ./export                     share the lease with other readers
lessor lock workers --count 1 --limit 4 -- ./work            at most four at a time
lessor lock primary --ttl 10s --holder "$HOSTNAME" -- sh -c 'exec ./serve --fencing-token "$LESSOR_LOCK_TOKEN"'
"""

GRACE_S_MAX: Final = 5.0


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "lock",
        help="run a command while holding a lease",
        usage="lessor lock NAME... [options] -- COMMAND [ARGUMENT...]",
        summary=SUMMARY,
        notes=NOTES + PATHS,
        examples=EXAMPLES,
        codes="120 121 122 126 127 128+N 2",
    )
    add_name(parser, "the name to hold; several are acquired together", runs_command=True)
    add_claim(parser, max_hold="stop the command before it has held the lease for this time")
    parser.option(
        "--grace",
        metavar="TIME",
        read=duration,
        shown="a sixth of the ttl, at most 5s",
        help="how long the command has to stop, before the end of a lease that cannot be renewed",
    )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Check the options, run the command under the lease, and return the exit code."""
    if not options.command_line:
        options.parser.error("put the command after --, as in: lessor lock NAME -- COMMAND")
    options.grace = min(options.ttl / 6, GRACE_S_MAX) if options.grace is None else options.grace
    if not 0 <= options.grace <= options.ttl / 2:
        half = f"half of the ttl ({short(options.ttl / 2)})"
        options.parser.error(f"--grace must be between 0 and {half}, got {short(options.grace)}")
    if options.max_hold is not None and options.max_hold <= options.grace:
        grace = f"--grace ({short(options.grace)})"
        options.parser.error(f"--max-hold must be longer than {grace}, got {short(options.max_hold)}")
    check_claim(options)
    problem = _check_command(options.command_line[0])
    return problem or work_under_lease(options, lambda lease, signals: run_under(lease, options, signals))


def _check_command(command: str) -> int:
    """Check that the command exists before waiting for the lease; return an exit code if it does not, else 0."""
    if shutil.which(command):
        return 0
    if os.sep in command and Path(command).exists():
        why = "it is a directory" if Path(command).is_dir() else "permission denied"
        complain("lock", f"cannot run {command}: {why}")
        return exit_codes.NOT_EXECUTABLE
    complain("lock", f"command not found: {command}{_hint(command)}")
    return exit_codes.NOT_FOUND


def _hint(command: str) -> str:
    """Return how to write a command that only a shell understands."""
    if len(command.split()) > 1:
        return f"; to run a line of shell, write: lessor lock NAME -- sh -c {shlex.quote(command)}"
    if command.partition("=")[0].isidentifier() and "=" in command:
        return f"; to set a variable, write: lessor lock NAME -- env {command} COMMAND"
    return ""
