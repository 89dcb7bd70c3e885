"""The nodes that a run tests: a running cluster without faults, or new nodes on this machine."""

import hashlib
import sqlite3
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final, Protocol

from ...client.status import ask_status
from ...core.wire.requests import StatusAnswer
from ..local_cluster import ClusterFailed, LocalCluster
from .history import NodeState, now
from .nemesis import Kind, Whom

STEADY_S: Final = 30.0
LOOK_S: Final = 0.25
STOPS: Final = 5
STEADY_LOOKS: Final = 4
"""How often in a row all nodes must report the same position."""

TABLES: Final = ("sessions", "claims", "lapses", "semaphores", "pins", "registers", "namespaces")
HEADER: Final = (
    "applied_upto, clock_ms, base_ms, term_counter, term_node, last_token, last_claim, last_session, revision"
)


class Nodes(Protocol):
    """What a run needs from the nodes."""

    endpoint_of: Mapping[int, str]
    """The endpoint of each node that can have faults."""

    def kinds(self) -> list[Kind]:
        """Return the possible kinds of faults."""

    def states(self) -> list[NodeState]:
        """Return the state of each node after all clients have ended. This can stop the nodes."""


class NamedNodes:
    """A running cluster. The run causes no faults in it."""

    endpoint_of: Mapping[int, str] = {}

    def __init__(self, endpoints: Sequence[str]) -> None:
        """Remember the endpoints."""
        self._endpoints = endpoints

    def kinds(self) -> list[Kind]:
        """Return none."""
        return []

    def states(self) -> list[NodeState]:
        """Return the state that each node reports; nothing if other clients use the cluster all the time."""
        return [NodeState(str(answer.node), _summary(answer)) for answer in steady(self._endpoints)]


class LocalNodes:
    """Nodes that the run has started. They can be killed, stopped and paused."""

    def __init__(self, cluster: LocalCluster) -> None:
        """Use this running cluster."""
        self._cluster = cluster
        self.endpoint_of: Mapping[int, str] = cluster.endpoint_of

    def kinds(self) -> list[Kind]:
        """Return the faults that signals can cause."""
        cluster = self._cluster
        return [
            Kind("kill the leader", Whom.LEADER, cluster.kill, cluster.restart),
            Kind("kill a follower", Whom.FOLLOWER, cluster.kill, cluster.restart),
            Kind("stop the leader", Whom.LEADER, cluster.stop, cluster.restart),
            Kind("pause the leader", Whom.LEADER, cluster.pause, cluster.resume),
            Kind("pause a follower", Whom.FOLLOWER, cluster.pause, cluster.resume),
            Kind("restart all nodes", Whom.ALL, cluster.kill, cluster.restart, (0.0, 0.5)),
        ]

    def states(self) -> list[NodeState]:
        """Stop the nodes, and return digests of their databases."""
        return stopped_states(self.endpoint_of, self._stop, self._cluster.start, self._database)

    def _stop(self) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._cluster.stop, self.endpoint_of))

    def _database(self, node: int) -> Path:
        return self._cluster.data_of(node) / "leases.db"


def stopped_states(
    endpoint_of: Mapping[int, str],
    stop: Callable[[], object],
    start: Callable[[], object],
    database: Callable[[int], Path],
) -> list[NodeState]:
    """Wait until all nodes have the same position, stop them at once, and return digests of their databases.

    The log may grow by an entry of the service's own while they stop. Then they are started again for another try.

    Raises:
        ClusterFailed: some are still behind after half a minute.
    """
    states: dict[int, tuple[int, str]] = {}
    for attempt in range(STOPS):
        if attempt:
            start()
        if not steady(list(endpoint_of.values())):
            raise ClusterFailed(f"the nodes differed in position {STEADY_S:g} s after everything had healed")
        stop()
        states = {node: digest(database(node)) for node in endpoint_of}
        if len({slot for slot, _ in states.values()}) == 1:
            break
    return [NodeState(str(node), f"slot {slot}, {text}") for node, (slot, text) in states.items()]


def steady(endpoints: Sequence[str]) -> list[StatusAnswer]:
    """Return the status of all nodes once they had the same position for a second; nothing if that does not happen."""
    until, looks, before = now() + STEADY_S, 0, -1
    while now() < until:
        answers = ask_status(endpoints).answers
        places = {answer.applied_upto for answer in answers}
        same = len(answers) == len(endpoints) and places == {before}
        looks = looks + 1 if same else 0
        if looks == STEADY_LOOKS:
            return answers
        before = max(places, default=-1)
        time.sleep(LOOK_S)
    return []


def digest(database: Path) -> tuple[int, str]:
    """Return the slot and a digest of the lease state in a database."""
    found = hashlib.sha256()
    with closing(sqlite3.connect(database)) as connection:
        header = connection.execute(f"SELECT {HEADER} FROM header").fetchone()  # noqa: S608 - our own words
        found.update(repr(header).encode())
        for table in TABLES:
            for row in connection.execute(f"SELECT * FROM {table} ORDER BY 1"):  # noqa: S608 - our own words
                found.update(repr(row).encode())
    return header[0], found.hexdigest()[:16]


def _summary(answer: StatusAnswer) -> str:
    counts = (answer.revision, answer.sessions, answer.held, answer.waiting, answer.registers, answer.pins)
    return f"slot {answer.applied_upto}, " + "/".join(str(count) for count in counts)
