"""How far a copy of the state has come: the counters that nodes publish, their wording, and whether they advance."""

from collections import Counter
from typing import Final, NamedTuple, Self

from ..wire.requests import StatusResponse

ATTEMPTS_MAX: Final = 3
"""How often a stage of a copy may run and still count as progress. A change of leader can restart it, but a node that
keeps starting over is getting nowhere."""

CATCHING_UP: Final = "catching up"
"""Part of the leader's progress text while a membership change waits only for the changed node to copy the log.

The status has no code for this stage, so `lessor member` searches for these words. They must never change, because the
command and the leader may be of different releases."""


class CopyProgress(NamedTuple):
    """The fields are counters in a node's status. Each is 0 outside its stage."""

    snapshot_encoded_slices: int = 0  # on the sender
    snapshot_received_bytes: int = 0
    snapshot_total_bytes: int = 0
    snapshot_installed_slices: int = 0
    snapshot_installed_percent: int = 0

    @classmethod
    def of(cls, status: StatusResponse) -> Self:
        return cls(*map(status.counter, cls._fields))

    def describe(self) -> str:
        """Return what the receiving node is doing, as the predicate of a sentence, or "" if it has no snapshot."""
        if self.snapshot_installed_slices:
            return f"is installing a snapshot: {self.snapshot_installed_percent}% done"
        if total := self.snapshot_total_bytes:
            return (
                f"is catching up and has received {format_progress(self.snapshot_received_bytes, total)} of a snapshot"
            )
        return ""


NOT_COPYING: Final = CopyProgress()


class CopyWatch:
    """Follows a new node that is catching up, from its own statuses and the leader's."""

    def __init__(self) -> None:
        self.activity = ""
        """What the node is doing with a snapshot, as in `CopyProgress.describe`."""
        self._copy = NOT_COPYING
        self._readings = (0, 0, 0)  # by stage
        self._attempts: Counter[int] = Counter()  # how often each stage has ended
        self._applied_upto = self._lag = 0

    def update(self, leader: StatusResponse, node: StatusResponse | None) -> bool:
        """Return whether the node has advanced. It may fail to respond, as when the snapshot fills a slow link."""
        has_advanced = False
        if node is not None:
            self._copy = CopyProgress.of(node)
            if node.applied_upto > self._applied_upto:
                # A node that applies entries more slowly than they are chosen will never be admitted.
                lag = leader.applied_upto - node.applied_upto
                if not self._applied_upto or lag < self._lag:
                    has_advanced, self._lag = True, lag
                self._applied_upto = node.applied_upto
        encoded = CopyProgress.of(leader).snapshot_encoded_slices
        readings = encoded, self._copy.snapshot_received_bytes, self._copy.snapshot_installed_slices
        for stage, (before, now) in enumerate(zip(self._readings, readings, strict=True)):
            self._attempts[stage] += now < before
            if now > before and self._attempts[stage] < ATTEMPTS_MAX:
                has_advanced, self._lag = True, leader.applied_upto  # the lag grows during a snapshot, so reset it
        self._readings = readings
        waiting = f"is waiting for node {leader.node} to encode a snapshot" if encoded else ""
        self.activity = self._copy.describe() or waiting
        return has_advanced


def format_progress(received_bytes: int, total_bytes: int) -> str:
    """Format the progress of a transfer.

    >>> format_progress(1_250_000, 3_100_000)
    '40% (1.2 of 3.1 MB)'
    """
    return f"{100 * received_bytes // total_bytes}% ({received_bytes / 1e6:.1f} of {total_bytes / 1e6:.1f} MB)"
