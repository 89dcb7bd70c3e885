"""Logs the leases that a client loses. A holder that never checks its lease would otherwise overlap in silence."""

import logging
from dataclasses import dataclass, field
from typing import Final

from ....core.text import format_name
from ...logs import lock_log
from ...runtime.engine_log import log_from_engine
from ...sansio.protocol import Protocol
from ...sansio.records import LeaseRecord
from ...states import Loss, format_loss

INTERVAL_MS: Final = 1_000
"""The minimum interval between two reports. The losses in between share a line, so that they cannot flood a log."""

NAMES_MAX: Final = 10
"""How many leases a line names. It counts the others."""


@dataclass(slots=True, eq=False, repr=False)
class _Losses:
    """The unreported losses of one kind."""

    cause: str  # of the first loss
    count: int = 0
    first: list[LeaseRecord] = field(default_factory=list)


class LossLog:
    """Reports a loss at the end of the engine's turn, after the holder has been told, and summarizes a mass loss."""

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._unreported: dict[Loss | None, _Losses] = {}
        self._next_report_ms = 0
        self._dropped: list[LeaseRecord] = []
        protocol.report_losses(self._add)

    def _add(self, lease: LeaseRecord) -> None:
        if (losses := self._unreported.get(lease.loss)) is None:
            losses = self._unreported[lease.loss] = _Losses(self._explain(lease))
        losses.count += 1
        if len(losses.first) < NAMES_MAX:
            losses.first.append(lease)
        self._protocol.call_at(self.flush, self._next_report_ms)

    def _explain(self, lease: LeaseRecord) -> str:
        """Return why a lease was lost. Include why its renewals failed, because no error tells the holder that."""
        cause = format_loss(lease.loss, lease.reason)
        calls = self._protocol.list_calls() if lease.loss is Loss.UNREACHABLE else []
        return f"{cause}: {self._protocol.explain_delay(calls[0])}" if calls else cause

    def flush(self) -> None:
        """Log the unreported losses now."""
        unreported, self._unreported = self._unreported, {}
        for losses in unreported.values():
            self._next_report_ms = self._protocol.now_ms + INTERVAL_MS
            log_from_engine(lock_log, logging.WARNING, "%s", _describe(losses))

    def note_dropped_handles(self, now_ms: int) -> None:
        """Report the leases that the program has dropped, unless it soon exits or closes its client."""
        if self._dropped:
            return  # a report is already scheduled, and later leases belong to the next one
        self._protocol.dropped_handles.clear()
        for lease in self._protocol.list_leases():
            if (handle := lease.handle) is not None and handle() is None:
                lease.handle = None
                self._dropped.append(lease)
        if self._dropped:
            self._protocol.call_at(self._report_dropped, now_ms + INTERVAL_MS)

    def _report_dropped(self) -> None:
        dropped, self._dropped = self._dropped, []
        if held := [lease for lease in dropped if not (lease.has_ended or lease.is_left_to_expire)]:
            message = (
                "still holding %s%s, whose lock was entered and then dropped without being exited; exit it in a "
                "`finally` clause or, to hold it on purpose, keep a reference to the lock or its lease"
            )
            others = f" and {len(held) - NAMES_MAX} more" if len(held) > NAMES_MAX else ""
            log_from_engine(lock_log, logging.WARNING, message, ", ".join(map(_format_lease, held[:NAMES_MAX])), others)


def _describe(losses: _Losses) -> str:
    if losses.count == 1:
        return f"the lease on {_format_lease(losses.first[0])} was lost: {losses.cause}"
    names = ", ".join([_format_lease(each) for each in losses.first])
    others = f" and {losses.count - NAMES_MAX} more" if losses.count > NAMES_MAX else ""
    return f"{losses.count} leases were lost, on {names}{others}. For the first, {losses.cause}"


def _format_lease(lease: LeaseRecord) -> str:
    return f"{format_name(lease.path)} (token {lease.token})"


def warn_about_collection(path: tuple[str, ...]) -> None:
    """Report a release that the program has not asked for. It may still believe that it holds the lease."""
    message = (
        "released %s because its block was garbage collected without being exited; to go on holding it, keep a "
        "reference to the object that was entered, or to its ExitStack"
    )
    log_from_engine(lock_log, logging.WARNING, message, format_name(path))
