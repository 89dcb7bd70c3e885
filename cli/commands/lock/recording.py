"""`--overdue-after`: validates it, and records the run with the same code as the Python client's `singleton`."""

import argparse
import signal
from functools import partial

from ....client.sansio.work.job_record import TIME_MS_MAX, to_record_path
from ....client.sync.lease import Lease
from ....client.sync.recipes.job_recorder import LEASE_LOST, JobRecorder, describe_exception, describe_exit
from ....core import limits
from ....core.errors import BadRequest
from ....core.wire.validation import check_path
from ... import exit_codes
from ...output import format_duration
from .claim import conclude_command
from .messages import report
from .signals import TERMINATING, SignalReceiver
from .supervisor import run_under_lease


def check_overdue_after(options: argparse.Namespace) -> None:
    """Reject the flag unless the command has one name to itself, and can succeed as often as the flag demands."""
    parser, seconds = options.parser, options.overdue_after
    shortest, longest, got = limits.TTL_MS_MIN / 1000, TIME_MS_MAX / 1000, format_duration(seconds)
    if not shortest <= seconds <= longest:
        bounds = f"{format_duration(shortest)} and {format_duration(longest)}"
        parser.error(f"--overdue-after must be between {bounds}, got {got}")
    for flag, is_set in (("--read", options.read), ("--count", options.count)):
        if is_set:
            parser.error(
                f"--overdue-after cannot be used with {flag}, because a shared lease cannot write the job's record; "
                "remove one of the two"
            )
    if len(options.jobs) > 1:
        parser.error("--overdue-after cannot be used with several NAMEs, because a job has one record; give one NAME")
    if () in options.jobs:
        parser.error("--overdue-after cannot be used with the path /; give the job a name")
    try:
        check_path(to_record_path(options.jobs[0]))
    except BadRequest as error:
        parser.error(f"--overdue-after keeps a record below NAME, which does not fit ({error}); use a shorter name")
    for flag, interval in (("--every", options.every), ("--min-hold", options.min_hold)):
        if interval and round(1000 * seconds) <= round(1000 * interval):
            parser.error(
                f"--overdue-after must be longer than {flag} ({format_duration(interval)}), or the job would be "
                f"overdue between two runs; got {got}"
            )


def run_and_record(options: argparse.Namespace, lease: Lease, signals: SignalReceiver) -> int:
    """Like `run_under_lease`, but record the start and the outcome."""
    recorder = JobRecorder(options.client, lease, round(1000 * options.overdue_after), partial(report, "lock"))
    recorder.begin()
    for received in iter(lambda: signals.next(0), None):
        if received.number in TERMINATING:  # the command has not started, so this ends the wait as any earlier one does
            recorder.end(_name_signal(received.number))
            return exit_codes.SIGNALLED + received.number
    exits: list[bool] = []  # the exit code cannot tell a signal or a loss from a command that exits with the same code
    try:
        code = run_under_lease(lease, options, signals, options.unused_marks.keep, exits.append)
    except BaseException as error:
        recorder.end(describe_exception(error) or type(error).__name__)
        raise
    if not exits:
        recorder.end(LEASE_LOST if code == exit_codes.LEASE_LOST else describe_exit(code))
        return code

    def record_end() -> bool:
        recorder.end(_name_signal(code - exit_codes.SIGNALLED) if any(exits) else describe_exit(code))
        return recorder.has_recorded_end

    return conclude_command(lease, options, code, record_end)


def _name_signal(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # most real-time signals have no name
        return f"signal {number}"
