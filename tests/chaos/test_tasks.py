"""Tests for the client workload of a chaos run."""

from contextlib import closing
from pathlib import Path

import lessor
from lessor.testing.chaos.config import ProcessConfig
from lessor.testing.chaos.history import Acquire, Recorder, read_history, select
from lessor.testing.chaos.workload import Worker, probe_availability


def test_a_client_that_stalled_until_the_end_still_asks_for_a_lease(tmp_path: Path) -> None:
    """Otherwise the liveness check would blame the service for not granting this client a lease after healing."""
    file = tmp_path / "client.jsonl"
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client, closing(Recorder(file)) as recorder:
        worker = Worker(
            ProcessConfig("client-1", [node.endpoints], "default", "run", 1, str(tmp_path), 0), client, recorder
        )
        worker.stopping.set()
        probe_availability(worker)
    (acquire,) = select(read_history([file]), Acquire)
    assert acquire.token
