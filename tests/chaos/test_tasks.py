"""What the clients of a chaos run do."""

from contextlib import closing
from pathlib import Path

import lessor
from lessor.testing.chaos.history import Acquire, Recorder, of_kind, read
from lessor.testing.chaos.names import Place
from lessor.testing.chaos.workload import Worker, probes


def test_a_client_that_stalled_until_the_end_still_asks_for_a_lease(tmp_path: Path) -> None:
    """Otherwise the service is blamed because this client got none after everything had healed."""
    file = tmp_path / "client.jsonl"
    with lessor.embedded() as node, lessor.connect(node.endpoints) as client, closing(Recorder(file)) as recorder:
        worker = Worker(Place("client-1", [node.endpoints], "default", "run", 1, str(tmp_path), 0), client, recorder)
        worker.stopping.set()
        probes(worker)
    (acquire,) = of_kind(read([file]), Acquire)
    assert acquire.token
