"""Running the command under the lease: stops it before the lease ends, and kills it when the lease has ended."""

import argparse
import errno
import os
from typing import Final

from ....client import clock
from ....client.shared.lease import ends_by_max_hold
from ....client.sync.client import Lease
from ... import exit_codes
from ...output import short
from ...process import for_environment
from .messages import report
from .processes import Command, why_hidden
from .signals import FORWARDED, Signals

CHECK_INTERVAL_S: Final = 0.25
"""How often the lease is checked. A timer would not be enough: it stops while a machine sleeps, but the lease ends."""

OTHER_USER: Final = "it runs as another user (write: sudo lessor lock NAME -- COMMAND)"


def run_under(lease: Lease, options: argparse.Namespace, signals: Signals) -> int:
    """Run the command under the lease. Return its exit code, or LEASE_LOST if it had to be stopped."""
    variables = {
        "LESSOR_LOCK_NAME": "\n".join(["/".join(resource.path) for resource in options.resources]),
        "LESSOR_LOCK_NAMESPACE": lease.namespace,
        "LESSOR_LOCK_TOKEN": str(lease.token),
    }
    environment = os.environ | {name: for_environment(text) for name, text in variables.items()}
    try:
        command = Command(options.command_line, environment, signals.restore)
    except OSError as error:
        no_interpreter = error.errno == errno.ENOEXEC
        hint = "; the first line of a script must name its interpreter, such as #!/bin/sh" if no_interpreter else ""
        report("lock", f"cannot run {options.command_line[0]}: {error.strerror}{hint}")
        return exit_codes.NOT_EXECUTABLE
    try:
        return _supervise(command, lease, options, signals)
    except BaseException:
        command.kill()  # the command must have ended before the lease is released
        raise


def _supervise(command: Command, lease: Lease, options: argparse.Namespace, signals: Signals) -> int:
    """Wait until the command ends, and stop it when the lease ends."""
    name, grace = options.command_line[0], options.grace
    # On the clock of the lease: another clock could stop while the machine sleeps, and the command would run too long.
    deadline = _now() + lease.remaining()
    stopping = killed = False
    while (code := command.poll()) is None:
        now, left = _now(), lease.remaining()
        if left > 0:
            deadline = now + left
        if not stopping and left <= grace:
            stopping = True
            # The service can report a loss long before the deadline. Then the command has only the grace period.
            deadline = min(deadline, now + grace)
            action = f"stopping {name}" if command.stop() else f"cannot stop {name}: {OTHER_USER}"
            report("lock", f"{_why_ending(lease, left, options.max_hold)}; {action}")
        if stopping and left <= 0 and now >= deadline:
            ended = command.kill()
            if not killed:
                what = f"killed {name}" if ended else f"{name} still runs WITHOUT the lease: {OTHER_USER}"
                reason = why_hidden()
                hidden = f"; processes that it started may still run: {reason}" if reason else ""
                report("lock", f"the lease has ended; {what}{hidden}")
            # Not at once: `ps` ends with a SIGCHLD, which wakes this loop.
            killed, deadline = True, now + CHECK_INTERVAL_S
        wait_until = deadline if stopping else deadline - grace
        received = signals.next(min(CHECK_INTERVAL_S, max(0.01, wait_until - now)))
        if received is None or received.number not in FORWARDED or received.reached_command:
            continue
        if not command.send(received.number):
            report("lock", f"cannot signal {name}: {OTHER_USER}; the lease is held until it ends")
    if not stopping:
        return code
    command.kill()  # processes that it started may still run
    return exit_codes.LEASE_LOST


def _now() -> float:
    return clock.now_ms() / 1000


def _why_ending(lease: Lease, left: float, max_hold: float | None) -> str:
    if max_hold is not None and left > 0 and ends_by_max_hold(lease):
        return f"the lease reaches its --max-hold of {short(max_hold)} in {short(left)}"
    if left > 0:
        return f"the lease could not be renewed and ends in {short(left)}"
    return f"the lease is lost: {lease.why_lost}"
