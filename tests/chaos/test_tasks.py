"""Tests for the client workload of a chaos run."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import lessor
from lessor.testing.chaos.checkers import leases
from lessor.testing.chaos.config import ProcessConfig
from lessor.testing.chaos.history import Acquire, Recorder, Release, read_history, select
from lessor.testing.chaos.store import FencedStore
from lessor.testing.chaos.workload import Worker, probe_availability, share_cached_lock, use_cached_lock

from ..support.nodes import running_node
from ..support.waiting import until


def test_a_client_that_stalled_until_the_end_still_requests_a_lease(tmp_path: Path) -> None:
    """Otherwise the liveness check would blame the service for not granting this client a lease after healing."""
    file = tmp_path / "client.jsonl"
    with running_node() as node, lessor.connect(node.endpoints) as client, closing(Recorder(file)) as recorder:
        worker = Worker(
            ProcessConfig("client-1", [node.endpoints], "default", "run", 1, str(tmp_path), 0), client, recorder
        )
        worker.stopping.set()
        probe_availability(worker)
    (acquire,) = select(read_history([file]), Acquire)
    assert acquire.token


def test_blocks_that_share_a_cached_lease_are_recorded_as_one_grant(tmp_path: Path) -> None:
    def has_shared_a_lease() -> bool:
        tokens = [release.token for release in select(read_history([file]), Release)]
        return len(tokens) > len(set(tokens))

    file = tmp_path / "client.jsonl"
    FencedStore(tmp_path).close()
    with running_node() as node, lessor.connect(node.endpoints) as client, closing(Recorder(file)) as recorder:
        config = ProcessConfig("client-1", [node.endpoints], "default", "run", 1, str(tmp_path), 0)
        worker = Worker(config, client, recorder)
        with ThreadPoolExecutor() as pool:
            tasks = [pool.submit(task, worker) for task in (use_cached_lock, share_cached_lock)]
            try:
                until(has_shared_a_lease, "two blocks share a lease")
            finally:
                worker.stopping.set()
        assert [task.exception() for task in tasks] == [None, None]
    history = read_history([file])
    assert leases.check_token_order(history).violations == leases.check_lease_duration(history).violations == ()
