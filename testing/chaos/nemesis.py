"""The nemesis: injects faults, singly or in overlapping pairs, in an order determined by the seed."""

import enum
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final

from ...client.ops.status import query_status
from ...core.ballot import quorum
from ...core.errors import BadRequest
from ..launcher import find_leader
from .history import Fault, Recorder, now

POLL_INTERVAL_S: Final = 0.02
STATUS_TIMEOUT_S: Final = 0.3
RECOVERY_TIMEOUT_S: Final = 60.0
QUIET_PERIOD_S: Final = (0.5, 1.5)
OVERLAP_PROBABILITY: Final = 0.3
"""The probability that a second fault overlaps the first. If the first targets the leader, there is a 50% chance that
the second is delayed until a new leader is elected."""


class Victim(enum.Enum):
    """The node or client that a fault targets."""

    LEADER = "leader"
    FOLLOWER = "follower"
    ALL = "all nodes"
    CLIENT = "client"


@dataclass(frozen=True, slots=True)
class FaultType:
    """A fault that the nemesis can inject. `inject` and `heal` take a node ID or a client number."""

    name: str
    victim: Victim
    inject: Callable[[int], object]
    heal: Callable[[int], object]
    duration_range: tuple[float, float] = (1.0, 3.0)
    exclusive: bool = False
    """If set, this fault never overlaps another, because healing it requires the other nodes to be healthy."""


def select_faults(fault_types: list[FaultType], pattern: str, nodes: int, clients: int) -> list[FaultType]:
    """Return the applicable faults whose name contains `pattern`. Raise BadRequest if a pattern selects none."""
    matches = [fault for fault in fault_types if pattern in fault.name]
    if pattern and not matches:
        names = ", ".join(repr(fault.name) for fault in fault_types)
        raise BadRequest(f"no fault has {pattern!r} in its name; choose from {names}")
    counts = {Victim.FOLLOWER: ("--nodes", nodes), Victim.CLIENT: ("--clients", clients)}
    possible = [fault for fault in matches if fault.victim not in counts or counts[fault.victim][1] > 1]
    if pattern and not possible:
        option, count = counts[matches[0].victim]
        raise BadRequest(f"{option} must be at least 2 for the fault {matches[0].name!r}, got {count}")
    return possible


@dataclass(slots=True)
class _ActiveFault:
    type: FaultType
    targets: list[int]
    started: float = field(default_factory=now)

    def format_targets(self) -> str:
        return ", ".join(map(str, self.targets))


class Nemesis:
    """Injects faults into the nodes and clients, and heals them. Without `fault_types`, the clients run undisturbed.

    Each fault is announced through `report` when it is injected, and written to `recorder` when it is healed.
    """

    def __init__(
        self,
        fault_types: list[FaultType],
        endpoints: Mapping[int, str],
        client_count: int,
        rng: Random,
        recorder: Recorder,
        report: Callable[[str], None],
    ) -> None:
        self._fault_types, self._endpoints, self._client_count = fault_types, endpoints, client_count
        self._rng, self._recorder, self._report = rng, recorder, report
        self._active: list[_ActiveFault] = []

    def run_until(self, deadline: float) -> None:
        """Inject faults until `deadline`, using every type once before repeating any."""
        if not self._fault_types:
            time.sleep(max(0.0, deadline - now()))
            return
        queue: list[FaultType] = []
        try:
            while now() < deadline:
                queue = queue or self._rng.sample(self._fault_types, len(self._fault_types))
                self._run_round(queue.pop())
        finally:
            for fault in reversed(self._active):  # non-empty only after an error or Ctrl-C
                for target in fault.targets:
                    with suppress(Exception):  # a partially injected fault may fail to heal
                        fault.type.heal(target)

    def _run_round(self, first: FaultType) -> None:
        """Inject one fault and possibly a second, heal them, and let the cluster recover."""
        second = self._rng.choice(self._fault_types) if self._rng.random() < OVERLAP_PROBABILITY else None
        after_election = self._rng.random() < 0.5
        duration = self._rng.uniform(*first.duration_range)
        self._inject(first)
        heal_at = now() + duration
        if second is not None and not (first.exclusive or second.exclusive):
            if after_election and first.victim is Victim.LEADER:
                self._wait_for_leader(heal_at)
            else:
                time.sleep(duration / 2)
            self._inject(second)
        time.sleep(max(0.0, heal_at - now()))
        self._heal_all()
        # Until every node is following the leader again, another fault could cost the cluster its majority.
        self._wait_for_leader(now() + RECOVERY_TIMEOUT_S, min_followers=len(self._endpoints))
        time.sleep(self._rng.uniform(*QUIET_PERIOD_S))

    def _inject(self, fault_type: FaultType) -> None:
        candidates = self._find_candidates(fault_type.victim)
        if not candidates:
            return
        targets = candidates if fault_type.victim is Victim.ALL else [self._rng.choice(candidates)]
        fault = _ActiveFault(fault_type, targets)
        noun = "client" if fault_type.victim is Victim.CLIENT else "node"
        self._report(f"{fault_type.name}: {noun} {fault.format_targets()}")
        self._active.append(fault)
        for target in targets:
            fault_type.inject(target)

    def _heal_all(self) -> None:
        while self._active:
            fault = self._active[-1]
            for target in fault.targets:
                fault.type.heal(target)
            self._active.pop()
            self._recorder.add(Fault(fault.type.name, fault.format_targets(), fault.started, now()))

    def _find_candidates(self, victim: Victim) -> list[int]:
        if victim is Victim.CLIENT:
            paused = {target for fault in self._active if fault.type.victim is victim for target in fault.targets}
            running = [number for number in range(1, self._client_count + 1) if number not in paused]
            return running if len(running) > 1 else []  # at least one client must keep requesting leases
        healthy = self._healthy_nodes()
        if victim is Victim.ALL:
            return healthy
        # If no fault is active, there must be a leader. Keep polling, since its status response may just be late.
        leader = self._find_leader() if self._active else self._wait_for_leader(now() + RECOVERY_TIMEOUT_S)
        if victim is Victim.LEADER and leader in healthy:
            return [leader]
        return [node for node in healthy if node != leader]

    def _healthy_nodes(self) -> list[int]:
        faulty = {node for fault in self._active if fault.type.victim is not Victim.CLIENT for node in fault.targets}
        return [node for node in self._endpoints if node not in faulty]

    def _wait_for_leader(self, deadline: float, min_followers: int = 0) -> int:
        """Poll `_find_leader` until it succeeds. Return 0 on timeout."""
        while self._endpoints:
            leader = self._find_leader(min_followers)
            if leader or now() > deadline:
                return leader
            time.sleep(POLL_INTERVAL_S)
        return 0

    def _find_leader(self, min_followers: int = 0) -> int:
        """Return the leader if it is followed by a majority and by at least `min_followers` nodes, otherwise 0."""
        endpoints = [self._endpoints[node] for node in self._healthy_nodes()]
        if not endpoints:
            return 0
        statuses = query_status(endpoints, STATUS_TIMEOUT_S).responses
        return find_leader(statuses, max(min_followers, quorum(len(self._endpoints))))
