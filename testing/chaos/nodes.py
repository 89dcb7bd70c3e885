"""The cluster under test: either an existing one, which is left undisturbed, or local nodes that faults can target."""

import hashlib
import json
import sqlite3
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final, Protocol

from ...client.ops.status import query_status
from ...core.wire.requests import StatusResponse
from ..launcher import ClusterFailed
from ..local_cluster import LocalCluster
from .history import NodeState, now
from .nemesis import FaultType, Victim

CONVERGENCE_TIMEOUT_S: Final = 30.0
POLL_INTERVAL_S: Final = 0.25
STABLE_POLLS: Final = 4
"""The number of consecutive polls in which all nodes must report the same slot."""
STOP_ATTEMPTS: Final = 5

TABLES: Final = ("sessions", "claims", "lapses", "semaphores", "pins", "registers", "namespaces")
HEADER_COLUMNS: Final = (
    "applied_upto, clock_ms, base_ms, term_counter, term_node, last_token, last_claim, last_session, revision"
)


class Nodes(Protocol):
    """The runner's view of the cluster under test."""

    endpoint_of: Mapping[int, str]
    """The endpoint of each node that faults may target."""

    def fault_types(self) -> list[FaultType]:
        """Return the faults that can be injected into these nodes."""

    def final_states(self) -> list[NodeState]:
        """Return each node's state after the clients have exited. May stop the nodes."""


class ExternalNodes:
    """An existing cluster, into which the run injects no faults."""

    endpoint_of: Mapping[int, str] = {}

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._endpoints = endpoints

    def fault_types(self) -> list[FaultType]:
        return []

    def final_states(self) -> list[NodeState]:
        """Return the state that each node reports, or an empty list if other clients are keeping the cluster busy."""
        return [NodeState(str(status.node), _summarize(status)) for status in _wait_for_convergence(self._endpoints)]


class LocalNodes:
    """The nodes of a running `LocalCluster`, which can be killed, stopped and paused."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.endpoint_of: Mapping[int, str] = cluster.endpoint_of

    def fault_types(self) -> list[FaultType]:
        cluster = self._cluster
        return [
            FaultType("kill the leader", Victim.LEADER, cluster.kill, cluster.start),
            FaultType("kill a follower", Victim.FOLLOWER, cluster.kill, cluster.start),
            FaultType("stop the leader", Victim.LEADER, cluster.stop, cluster.start),
            FaultType("pause the leader", Victim.LEADER, cluster.pause, cluster.resume),
            FaultType("pause a follower", Victim.FOLLOWER, cluster.pause, cluster.resume),
            FaultType("restart all nodes", Victim.ALL, cluster.kill, cluster.start, (0.0, 0.5)),
        ]

    def final_states(self) -> list[NodeState]:
        return stop_and_digest(self.endpoint_of, self._stop_all, self._cluster.start, self._database_path)

    def _stop_all(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._cluster.stop, self.endpoint_of))

    def _database_path(self, node: int) -> Path:
        return self._cluster.data_dir(node) / "leases.db"


def stop_and_digest(
    endpoint_of: Mapping[int, str],
    stop_all: Callable[[], object],
    start_all: Callable[[], object],
    database_path: Callable[[int], Path],
) -> list[NodeState]:
    """Wait for the nodes to converge, stop them together, and return a digest of each database.

    The service may append an internal log entry during shutdown, which leaves the nodes at different slots. In that
    case restart them and try again.

    Raises:
        ClusterFailed: the nodes did not converge in time.
    """
    states: dict[int, tuple[int, str]] = {}
    for attempt in range(STOP_ATTEMPTS):
        if attempt:
            start_all()
        if not _wait_for_convergence(list(endpoint_of.values())):
            raise ClusterFailed(f"the nodes did not converge within {CONVERGENCE_TIMEOUT_S:g} s of healing all faults")
        stop_all()
        states = {node: _digest_database(database_path(node)) for node in endpoint_of}
        if len({slot for slot, _ in states.values()}) == 1:
            break
    return [NodeState(str(node), f"slot {slot}, {digest}") for node, (slot, digest) in states.items()]


def _wait_for_convergence(endpoints: Sequence[str]) -> list[StatusResponse]:
    """Return every node's status once all have stayed at the same slot for a second, or an empty list on timeout."""
    deadline, stable_polls, previous_slot = now() + CONVERGENCE_TIMEOUT_S, 0, -1
    while now() < deadline:
        statuses = query_status(endpoints).responses
        slots = {status.applied_upto for status in statuses}
        is_stable = len(statuses) == len(endpoints) and slots == {previous_slot}
        stable_polls = stable_polls + 1 if is_stable else 0
        if stable_polls == STABLE_POLLS:
            return statuses
        previous_slot = max(slots, default=-1)
        time.sleep(POLL_INTERVAL_S)
    return []


def _digest_database(path: Path) -> tuple[int, str]:
    """Return the last applied slot and a digest of the lease state."""
    digest = hashlib.sha256()
    with closing(sqlite3.connect(path)) as connection:
        header = connection.execute(f"SELECT {HEADER_COLUMNS} FROM header").fetchone()  # noqa: S608 - constant
        digest.update(repr(header).encode())
        connection.row_factory = sqlite3.Row
        renewals = connection.execute("SELECT ends_at_ms, claims FROM renewals")
        deadlines = {claim: ends_at_ms for ends_at_ms, claims in renewals for claim in json.loads(claims)}
        for table in TABLES:
            for row in map(dict, connection.execute(f"SELECT * FROM {table} ORDER BY 1")):  # noqa: S608 - constant
                if table == "claims":  # which table holds a deadline depends on when the node saved
                    row |= {"ends_at_ms": max(row["ends_at_ms"], deadlines.get(row["claim"], 0)), "checksum": 0}
                digest.update(repr(row).encode())
    return header[0], digest.hexdigest()[:16]


def _summarize(status: StatusResponse) -> str:
    counts = (status.revision, status.sessions, status.held, status.waiting, status.registers, status.pins)
    return f"slot {status.applied_upto}, " + "/".join(map(str, counts))
