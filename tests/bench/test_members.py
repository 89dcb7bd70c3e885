"""Each node of a cluster under load loses its disk and is replaced, one after another, and no lease is lost."""

import random
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from lessor.testing.local_cluster import LocalCluster

from ..cli.commands import finish, lessor_process, run_process
from ..support.clusters import running_cluster
from ..support.waiting import until
from .conftest import Program

pytestmark = pytest.mark.deep


@contextmanager
def working_cluster(program: Program) -> Iterator[tuple[LocalCluster, Any]]:
    """Yield three nodes, and the load that two workers cause meanwhile."""
    with running_cluster() as cluster:
        load = program("upgrade").Load(cluster.endpoints, ttl=60, session_timeout=120)
        with load.running(workers=2):
            yield cluster, load


def without_progress(stderr: str) -> list[str]:
    """Drop the progress messages that appear if a change takes more than a few seconds."""
    return [line for line in stderr.splitlines() if not line.startswith("lessor member replace: waiting: ")]


def lose_disk(cluster: LocalCluster, node: int) -> None:
    """Kill a node, delete its data, and start it so that it waits to be admitted."""
    cluster.kill(node)
    shutil.rmtree(cluster.data_dir(node))
    cluster.start(node, options=("--join",))
    until(lambda: cluster.status(node).responses, "the new node responds")


@pytest.mark.timeout(900)
def test_no_lease_is_lost_or_granted_twice_while_each_node_is_replaced(program: Program) -> None:
    with working_cluster(program) as (cluster, load):
        for epoch, node in enumerate(cluster.nodes, start=1):
            lose_disk(cluster, node)
            done = run_process("member", "replace", str(node), "--endpoints", cluster.endpoints, "--json")
            assert (done.code, without_progress(done.err)) == (0, [])
            assert done.json["epoch"] == epoch
            granted = len(load.granted_at)
            until(lambda granted=granted: len(load.granted_at) > granted, "another grant")  # type: ignore[misc]
    assert load.violations == []


@pytest.mark.timeout(900)
def test_nodes_killed_while_the_members_change_lose_nothing(program: Program, rng: random.Random) -> None:
    """Between a change and its installation anybody may die: the leader, a follower, or the new node."""
    with working_cluster(program) as (cluster, load):
        for epoch, node in enumerate(cluster.nodes, start=1):
            lose_disk(cluster, node)
            where = ("--endpoints", cluster.endpoints, "--request-timeout", "120")
            command = lessor_process("member", "replace", str(node), *where, "--json")
            until(lambda epoch=epoch: any(a.epoch == epoch for a in cluster.status().responses), "the change")  # type: ignore[misc]
            victim = rng.choice(cluster.nodes)
            cluster.kill(victim)
            cluster.start(victim)
            done = finish(command)
            assert (done.code, without_progress(done.err)) == (0, [])
            assert done.json["epoch"] == epoch
            # Losing the next disk before the victim knows the change would be the loss of two nodes at once.
            until(
                lambda epoch=epoch: [a.epoch for a in cluster.status().responses] == 3 * [epoch], "all know the change"
            )
    assert load.violations == []
