"""`--overdue-after`: records the run with the same code as the Python client's `singleton`."""

import argparse
import signal
from functools import partial

from ....client.logs import lock_log
from ....client.sync.lease import Lease
from ....client.sync.recipes.job_recorder import (
    LEASE_LOST,
    JobRecorder,
    describe_exception,
    describe_exit,
    record_first_failure,
)
from ....core.errors import LessorError
from ....core.text import format_shell_name
from ... import exit_codes
from ...connection import connect_client
from ...log import silenced
from .acquire import Acquisition
from .claim import conclude_command
from .messages import report
from .request import Request
from .signals import TERMINATING
from .supervisor import run_under_lease


def record_failed_start(options: argparse.Namespace, request: Request, code: int) -> None:
    """Record a job whose command cannot be run, or say why that has failed too."""
    job, warn = request.resources[0].path, partial(report, "lock")
    try:
        with silenced(lock_log), connect_client(options, holder=options.holder) as client:
            record_first_failure(client, job, request.schedule.overdue_after_ms, describe_exit(code), warn)
    except LessorError as error:
        warn(f"cannot record the failure of the job {format_shell_name(job)}: {error}")


def run_and_record(lease: Lease, acquisition: Acquisition) -> int:
    """Like `run_under_lease`, but record the start and the outcome."""
    options, signals, schedule = acquisition.options, acquisition.signals, acquisition.request.schedule
    recorder = JobRecorder(acquisition.client, lease, schedule.overdue_after_ms, partial(report, "lock"))
    recorder.begin()
    for received in iter(lambda: signals.next(0), None):
        if received.number in TERMINATING:  # the command has not started, so this ends the wait as any earlier one does
            recorder.end(_name_signal(received.number))
            return exit_codes.SIGNALLED + received.number
    exits: list[bool] = []  # the exit code cannot tell a signal or a loss from a command that exits with the same code
    try:
        code = run_under_lease(lease, options, signals, acquisition.start.marks.keep, exits.append)
    except BaseException as error:
        recorder.end(describe_exception(error) or type(error).__name__)
        raise
    if not exits:
        recorder.end(LEASE_LOST if code == exit_codes.LEASE_LOST else describe_exit(code))
        return code

    def record_end() -> bool:
        recorder.end(_name_signal(code - exit_codes.SIGNALLED) if any(exits) else describe_exit(code))
        return recorder.has_recorded_end

    return conclude_command(lease, acquisition, code, record_end)


def _name_signal(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # most real-time signals have no name
        return f"signal {number}"
