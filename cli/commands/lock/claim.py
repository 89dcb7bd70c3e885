"""What `lessor lock` and `lessor hold` share: the options of a claim, and its course from the wait to the release."""

import argparse
import logging
import threading
from collections.abc import Callable
from typing import Any, Final

from ....client.errors import AcquireTimeout, Refused
from ....client.resources import units
from ....client.sync.client import Lease
from ....core.errors import LessorError
from ....core.wire.resources import Mode, Resource
from ... import exit_codes
from ...errors import explain
from ...names import as_path, called
from ...options import add_client, client, command_of, duration, positive, some_time, word
from ...output import complain
from ...parser import Parser
from .acquire import Acquisition, report_not_granted, wait_for
from .messages import report
from .signals import FORWARDED, Signals

PROGRESS_LOG: Final = logging.getLogger("lessor.client.shared.progress_log")
RELEASE_TIMEOUT_S: Final = 2.0

Work = Callable[[Lease, Signals], int]
"""What is done under the lease. It returns the exit code, LEASE_LOST if the lease has ended before."""


def add_claim(parser: Parser, *, max_hold: str) -> None:
    """Add the options of a claim and of a client; `max_hold` is the help of --max-hold."""
    parser.switch("--read", help="share the lease with other readers; it excludes writers")
    parser.option("--count", metavar="N", read=positive, help="take N units of the semaphore NAME")
    parser.option(
        "--limit",
        metavar="N",
        read=positive,
        shown="that of the created semaphore",
        help="with --count: the number of units of a semaphore that was not created",
    )
    parser.option(
        "--ttl",
        metavar="TIME",
        read=duration,
        default=30.0,
        shown="30s",
        help="how long the lease lasts after each renewal, and so after a crash of this machine",
    )
    parser.option(
        "--timeout",
        metavar="TIME",
        read=duration,
        shown="no limit",
        help="how long to wait for the lease, including the time while the service is down; 0: do not wait for a "
        "holder, only for an answer of the service (--request-timeout)",
    )
    parser.option("--max-hold", metavar="TIME", read=some_time, shown="no limit", help=max_hold)
    parser.option(
        "--holder", metavar="TEXT", read=word, shown="HOST:PID", help="the name that others see as the holder"
    )
    parser.option(
        "-E",
        "--conflict-exit-code",
        metavar="CODE",
        read=_exit_code,
        default=exit_codes.NOT_ACQUIRED,
        help="the exit code if the lease is not granted in time",
    )
    parser.switch("-q", "--quiet", help="hide progress while waiting; errors are still printed")
    add_client(parser)


def check_claim(options: argparse.Namespace) -> None:
    """Refuse options that do not fit together, and set `options.resources`: what to acquire."""
    if options.read and options.count:
        options.parser.error("--read cannot be used with --count")
    if options.limit and not options.count:
        options.parser.error("--limit needs --count")
    paths = [as_path(name, options) for name in options.name]
    mode = Mode.READ if options.read else Mode.WRITE
    options.resources = [
        units(path, options.count, options.limit) if options.count else Resource(path, mode) for path in paths
    ]


def work_under_lease(options: argparse.Namespace, work: Work) -> int:
    """Wait for the lease, do the work, release the lease, and return the exit code."""
    # Blocked before the client starts its threads, so that they leave all signals to the main thread.
    signals = Signals(FORWARDED)
    PROGRESS_LOG.disabled = True  # these commands print their own progress messages
    try:
        return _acquire_and_work(options, signals, work)
    except Refused as error:
        # Not exit code 1: that could be the code of the command that `lessor lock` runs.
        complain(command_of(options), explain(error))
        return exit_codes.USAGE
    finally:
        PROGRESS_LOG.disabled = False
        signals.restore()


def _acquire_and_work(options: argparse.Namespace, signals: Signals, work: Work) -> int:
    with client(options, holder=options.holder) as service:
        acquisition = Acquisition(service, options, signals)
        ended_by_signal = wait_for(acquisition, signals, options)
        if ended_by_signal:
            return ended_by_signal
        outcome = acquisition.outcome
        if outcome is None or (isinstance(outcome, AcquireTimeout) and not outcome.indefinite):
            report_not_granted(service, options)
            return int(options.conflict_exit_code)
        if isinstance(outcome, BaseException):
            raise outcome
        assert isinstance(outcome, Lease)
        code = work(outcome, signals)
        if outcome.held and code != exit_codes.LEASE_LOST:
            release(outcome, command_of(options))
        return code


def release(lease: Lease, command: str) -> bool:
    """Release the lease, but do not delay the exit for long if the service does not answer.

    Return whether it was held until now and is free.
    """
    errors: list[str] = []
    released: list[bool] = []

    def run() -> None:
        try:
            released.append(lease.release())
        except LessorError as error:
            errors.append(str(error))

    thread = threading.Thread(target=run, name="lessor-release", daemon=True)
    thread.start()
    thread.join(RELEASE_TIMEOUT_S)
    if errors or thread.is_alive():
        why = errors[0] if errors else "the service does not answer"
        report(command, f"cannot release {called(lease.path)}: {why}; others may have to wait until its ttl has passed")
    return released == [True]


def _exit_code(text: str) -> Any:
    if not text.isascii() or not text.isdigit() or int(text) > 255:
        raise argparse.ArgumentTypeError(f"must be between 0 and 255, got {text!r}")
    return int(text)
