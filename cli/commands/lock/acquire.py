"""Waiting for the lease: acquires it in a thread, and prints progress meanwhile."""

import argparse
import threading
import time
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from ....client.sync.client import Client, Lease, connect
from ....client.views import Lapse
from ....core.errors import LessorError
from ....core.wire.resources import Mode, Resource
from ... import exit_codes
from ...claims import blocks, claims_at, mode, resource_at
from ...errors import what_is_missing
from ...names import called
from ...options import command_of
from ...output import complain, printable, short
from ..show import closed_above
from .messages import report
from .signals import ENDING, Signals

FIRST_REPORT_S: Final = 1.0
"""How long the command waits before it prints its first progress message."""

REPORT_FACTOR: Final = 5
"""Each message comes after five times the waiting time of the one before: after 1, 5, 25, 125 seconds …"""

REPORT_INTERVAL_S_MAX: Final = 300.0
"""… and later in intervals of this length."""

ASK_TIMEOUT_S: Final = 2.0


class Acquisition:
    """Acquires the lease in its own thread, so that the main thread can receive signals."""

    def __init__(self, service: Client, options: argparse.Namespace, signals: Signals) -> None:
        """Start to acquire. Once `done` is set, `outcome` is a Lease, None or an error."""
        self.done = False
        self.outcome: Lease | BaseException | None = None
        self._service = service
        self._options = options
        self._signals = signals
        self.started = time.monotonic()
        threading.Thread(target=self._run, name="lessor-acquire", daemon=True).start()

    def _run(self) -> None:
        options = self._options
        try:
            if options.timeout == 0:
                self.outcome = self._service.try_acquire(options.resources, options.ttl, max_hold=options.max_hold)
            else:
                self.outcome = self._service.acquire(
                    options.resources, options.ttl, timeout=options.timeout, max_hold=options.max_hold
                )
        except BaseException as error:  # noqa: BLE001 - the main thread raises it again
            self.outcome = error
        self.done = True
        self._signals.wake()


def wait_for(acquisition: Acquisition, signals: Signals, options: argparse.Namespace) -> int:
    """Wait for the outcome. Return 0, or the exit code if a signal ends the wait."""
    report_after = FIRST_REPORT_S
    reported = False
    while not acquisition.done:
        received = signals.next(acquisition.started + report_after - time.monotonic())
        if received is None:
            report_after = min(report_after * REPORT_FACTOR, report_after + REPORT_INTERVAL_S_MAX)
            if not options.quiet:
                reported = True
                threading.Thread(target=_report_progress, args=(acquisition, options), daemon=True).start()
        elif received.number in ENDING:
            return exit_codes.SIGNALLED + received.number  # when the client closes, it withdraws the claim
    if reported and isinstance(acquisition.outcome, Lease):
        waited = short(time.monotonic() - acquisition.started)
        granted = f"{names_of(options)} was granted after {waited}, with token {acquisition.outcome.token}"
        report(command_of(options), granted)
    return 0


def report_not_granted(service: Client, options: argparse.Namespace) -> None:
    """Print that the lease was not granted, and who holds it."""
    try:
        why = _blockers(service, options.resources)
    except LessorError:
        why = ""  # the outcome is certain without this
    how = "is not free" if options.timeout == 0 else f"was not granted within {short(options.timeout)}"
    complain(command_of(options), f"{names_of(options)} {how}{': ' + why if why else ''}")


def names_of(options: argparse.Namespace) -> str:
    """Return the names to acquire, for a message."""
    return ", ".join(called(resource.path) for resource in options.resources)


def _report_progress(acquisition: Acquisition, options: argparse.Namespace) -> None:
    """Print why the lease is not granted yet, unless it was granted while asking."""
    why = _why_waiting(options)
    if why and not acquisition.done:
        complain(command_of(options), f"waiting for {names_of(options)}: {why}")


def _why_waiting(options: argparse.Namespace) -> str:
    missing = what_is_missing(options.endpoints)
    if missing:
        return f"{missing}; still trying"
    try:
        with connect(
            options.endpoints, options.namespace, holder=options.holder, request_timeout=ASK_TIMEOUT_S
        ) as service:
            return _blockers(service, options.resources)
    except LessorError as error:
        return f"the service does not answer: {error}; still trying"


def _blockers(service: Client, wanted: Sequence[Resource]) -> str:
    """Return who holds the resources, and how many clients wait before this one; "" if nobody blocks them now."""
    lapses: list[Lapse] = []
    holders: dict[int, str] = {}
    earlier: set[int] = set()
    for resource in wanted:
        about = service.about(resource.path)
        claims = claims_at(resource.path, about.leases)
        for view in (*claims.holders, *claims.overlapping):
            if blocks(view, resource):
                at = resource_at(view, resource.path)
                name = "" if len(wanted) == 1 and at.path == resource.path else f"{called(at.path)} is "
                details = f"token {view.token}" if at.mode == Mode.WRITE else f"{mode(at)}, token {view.token}"
                holders[view.claim] = f"{name}held by {printable(view.holder)} for {short(view.held_for)} ({details})"
        earlier |= {view.claim for view in takewhile(lambda view: view.holder != service.holder, claims.waiting)}
        if not holders:
            lapses += filter(None, (about.lapse, *closed_above(service, resource.path).values()))
    last = max(lapses, key=lambda lapse: lapse.closed_for, default=None)
    if not holders and last is not None and last.closed_for:
        if not last.token:  # no lease: the cluster was restored from a backup
            return f"closed for {short(last.closed_for)}: {printable(last.why)}"
        return f"closed for {short(last.closed_for)} after its last lease expired or was broken (lock delay)"
    parts = list(holders.values())[:1]
    if len(holders) > 1:
        parts.append(f"{len(holders) - 1} more in the way")
    if earlier:
        parts.append(f"{len(earlier)} waiting before this one")
    return "; ".join(parts)
