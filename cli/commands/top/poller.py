"""Looks at the nodes, at what is held and waited for, and at what was lost."""

import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ....client.errors import ServiceBusy, Unavailable
from ....client.overview import SHOWN, Overview, overview_of
from ....client.status import ClusterStatus, ask_status
from ....client.sync.client import Client
from ....core.wire.events import Event
from ..status import what_is_wrong

STATUS_S: Final = 1.0
"""How long a node may take to say how it is."""

REMEMBERED: Final = 2_000
"""Among so many of the latest events losses are looked for, so that a busy service is not read for long."""

LOST: Final = ("expired", "broken")


@dataclass(frozen=True, slots=True)
class Look:
    """What was seen at one moment."""

    cluster: ClusterStatus
    problem: str
    """Why the service cannot be used, empty if it can."""
    overview: Overview | None
    """What is held and waited for, from the last time that the service could be used."""
    age_s: float
    """How old the overview is."""
    losses: tuple[Event, ...]
    """Leases that expired or were broken, the latest first."""
    rate: float | None
    """Events a second since the look before."""


class Observer:
    """Looks at a cluster, and remembers what it needs for the next look."""

    def __init__(self, service: Client, endpoints: Sequence[str]) -> None:
        """Start without having looked."""
        self._service = service
        self._endpoints = endpoints
        self._overview: Overview | None = None
        self._overview_at = 0.0
        self._losses: deque[Event] = deque(maxlen=SHOWN)
        self._read_upto = 0
        self._newest: tuple[float, int] | None = None

    def look(self) -> Look:
        """Ask the nodes, which takes up to a second if one does not answer."""
        cluster = ask_status(self._endpoints, STATUS_S)
        problem = "" if cluster.healthy else what_is_wrong(cluster)
        rate = None
        if not problem:
            try:
                self._overview = overview_of(self._service.leases(all_namespaces=True))
                rate = self._read_events()
            except (Unavailable, ServiceBusy) as error:
                problem = str(error)
            else:
                self._overview_at = time.monotonic()
        age_s = time.monotonic() - self._overview_at
        return Look(cluster, problem, self._overview, age_s, tuple(self._losses), rate)

    def _read_events(self) -> float | None:
        """Note what was lost since the last look. Return how many events there were a second."""
        newest, now = self._service.revision(), time.monotonic()
        if newest < self._read_upto:  # another cluster
            self._losses.clear()
            self._read_upto = 0
            self._newest = None
        before, self._newest = self._newest, (now, newest)
        self._read_upto = max(self._read_upto, newest - REMEMBERED)
        while self._read_upto < newest:
            events = self._service.events(since=self._read_upto)
            self._losses.extendleft(event for event in events.events if event.kind in LOST)
            if events.revision <= self._read_upto:
                break
            self._read_upto = events.revision
        return None if before is None else (newest - before[1]) / max(now - before[0], 0.001)
