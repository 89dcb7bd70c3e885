"""Orchestrates a chaos run: runs the clients while injecting faults, heals the cluster, then checks the history."""

import os
import secrets
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from ...client.sansio.spread.formats import Paths
from ...client.sync.client import Client, connect
from ...client.sync.inspector import Inspector
from ...core.errors import LessorError
from ...core.wire.commands import ClearMarks
from ...platforms.fd_limits import raise_fd_limit
from .checkers.shards import find_idle_shards
from .checkers.suite import check_history
from .checkers.verdict import Verdict
from .clients import ClientProcesses
from .config import CLIENT_PREFIX, HANDLERS_SUFFIX, KILLED_PREFIXES, REGISTER_COUNT, TTL_S, ProcessConfig
from .history import (
    Acquire,
    Fault,
    FaultsHealed,
    FeedEnd,
    ProcessExit,
    Record,
    Recorder,
    ShardCensus,
    now,
    read_history,
)
from .nemesis import Nemesis, select_faults
from .nodes import Nodes
from .progress import ProgressPrinter
from .store import FencedStore

REQUEST_TIMEOUT_S: Final = 10.0
READY_TIMEOUT_S: Final = 60.0
COOLDOWN_S: Final = 3.0
"""How long the clients keep running after all faults are healed. Each must be granted a lease in that time."""


@dataclass(frozen=True, slots=True)
class RunConfig:
    endpoints: list[str]
    namespace: str
    seconds: float
    clients: int
    seed: int
    directory: Path
    fault_pattern: str = ""
    """Inject only faults whose name contains this text."""


@dataclass(frozen=True, slots=True)
class RunResult:
    started_at: float
    finished_at: float
    healed_at: float
    history: list[Record]
    verdicts: list[Verdict]

    @property
    def passed(self) -> bool:
        """Whether at least one lease was granted and no guarantee was violated."""
        return self.grant_count > 0 and all(verdict.passed for verdict in self.verdicts)

    @property
    def grant_count(self) -> int:
        return sum(1 for record in self.history if isinstance(record, Acquire) and record.token)

    @property
    def fault_count(self) -> int:
        return sum(isinstance(record, Fault) for record in self.history)

    @property
    def violation_count(self) -> int:
        return sum(len(verdict.violations) for verdict in self.verdicts)


def run_chaos(config: RunConfig, nodes: Nodes, progress: ProgressPrinter) -> RunResult:
    """Run a chaos test and check its history.

    Raises:
        BadRequest: the fault pattern matches no fault that is possible in this run.
        LessorError: the service fails to grant a lease at the start of the run.
        OSError: a history file cannot be written.
    """
    raise_fd_limit()
    with closing(Recorder(config.directory / "run.jsonl")) as recorder:
        started_at, healed_at = _run_workload(config, nodes, progress, recorder)
        finished_at = now()
        progress("clients finished; comparing the nodes")
        _record_final_state(config, nodes, recorder)
    progress("checking the history")
    history = read_history(sorted(config.directory.glob("*.jsonl")))
    return RunResult(started_at, finished_at, healed_at, history, check_history(history))


def _run_workload(
    config: RunConfig, nodes: Nodes, progress: ProgressPrinter, recorder: Recorder
) -> tuple[float, float]:
    """Run the clients and the nemesis. Return the times at which fault injection began and all faults were healed."""
    with connect(config.endpoints, config.namespace, holder="chaos", request_timeout=REQUEST_TIMEOUT_S) as client:
        template = ProcessConfig(
            name="",
            endpoints=config.endpoints,
            namespace=config.namespace,
            prefix=f"chaos-{secrets.token_hex(4)}",
            seed=config.seed,
            directory=str(config.directory),
            parent_pid=os.getpid(),
            start_revision=client.revision(),
        )
        client.acquire(template.probe_path("first"), ttl=TTL_S, timeout=REQUEST_TIMEOUT_S).release()
        FencedStore(config.directory).close()
        processes = ClientProcesses(template, recorder)
        fault_types = nodes.fault_types() + processes.fault_types()
        fault_types = select_faults(fault_types, config.fault_pattern, len(nodes.endpoint_of), config.clients)
        try:
            processes.start(config.clients)
            _wait_for_clients(config)
            started_at = progress.start_clock()
            progress(f"{config.clients} clients running")
            rng = Random(config.seed)  # noqa: S311 - must be reproducible
            nemesis = Nemesis(fault_types, nodes.endpoint_of, config.clients, rng, recorder, progress)
            nemesis.run_until(started_at + config.seconds)
            with _record_failure(recorder, "the service"):
                client.acquire(template.probe_path("healed"), ttl=TTL_S, timeout=READY_TIMEOUT_S).release()
            healed_at = now()
            recorder.add(FaultsHealed(healed_at))
            progress("all faults healed")
            processes.announce_healing()
            time.sleep(COOLDOWN_S)
            _wait_for_shards(config, recorder)
            processes.stop_clients()
            final_revision = 0
            with _record_failure(recorder, "the service"):
                final_revision = client.revision()
                recorder.add(FeedEnd(final_revision))
            processes.stop_observers(final_revision)
        finally:
            processes.kill()
            _outwait_killed(client, template)
            _erase_registers(client, template)
            _clear_marks(client, template)
    return started_at, healed_at


def _record_final_state(config: RunConfig, nodes: Nodes, recorder: Recorder) -> None:
    with _record_failure(recorder, "the nodes"):
        for state in nodes.final_states():
            recorder.add(state)
    with closing(FencedStore(config.directory)) as store:
        for row in store.accepted_writes():
            recorder.add(row)


@contextmanager
def _record_failure(recorder: Recorder, component: str) -> Iterator[None]:
    """Record and suppress an error that occurs after healing, so that the checkers report it as a violation."""
    try:
        yield
    except LessorError as error:
        recorder.add(ProcessExit(component, f"{type(error).__name__}: {error}"))


def _wait_for_clients(config: RunConfig) -> None:
    """Wait until every client has written its first record. A client that never does is reported at the end."""
    deadline = now() + READY_TIMEOUT_S
    paths = [config.directory / f"{CLIENT_PREFIX}{number}.jsonl" for number in range(1, config.clients + 1)]
    while now() < deadline and not all(path.exists() and path.stat().st_size for path in paths):
        time.sleep(0.05)


def _wait_for_shards(config: RunConfig, recorder: Recorder) -> None:
    """Wait until all shards are running at once, and record those that are not when the time is up."""
    deadline = now() + READY_TIMEOUT_S
    while (idle := find_idle_shards(read_history(config.directory.glob(f"*{HANDLERS_SUFFIX}")))) and now() < deadline:
        time.sleep(0.1)
    recorder.add(ShardCensus(now(), idle))


def _outwait_killed(client: Client, config: ProcessConfig) -> None:
    """Let the claims of the killed processes expire, so that the run leaves nothing behind."""
    deadline = now() + READY_TIMEOUT_S
    with suppress(LessorError):
        while now() < deadline and any(
            item.holder.startswith(KILLED_PREFIXES) for item in client.describe(config.path())
        ):
            time.sleep(0.1)


def _erase_registers(client: Client, config: ProcessConfig) -> None:
    """Erase the run's registers, which would otherwise remain in the cluster forever."""
    paths = [config.path("register", str(number)) for number in range(REGISTER_COUNT)]
    for path in (*paths, Paths(config.spread_path).plan):
        # The checkers, or the error that aborted the run, will report the cause of a failure.
        with suppress(LessorError), client.lock(path, ttl=TTL_S, timeout=REQUEST_TIMEOUT_S) as lease:
            client.erase_register(path, lease.token)


def _clear_marks(client: Client, config: ProcessConfig) -> None:
    """Clear the run's marks, so that they do not end while the nodes are being compared."""
    with suppress(LessorError):  # any that are left end by themselves within seconds
        Inspector(client).clear_marks(ClearMarks(config.namespace, config.path(), below=True, reason="the run is over"))
