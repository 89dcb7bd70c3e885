"""Nodes killed at any moment: every acknowledged grant survives, and a majority of the nodes is enough."""

import random
import threading
from collections.abc import Callable
from typing import Self

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster

from ..support.waiting import until


class Grants:
    """A worker that acquires detached leases all the time, and records those that were acknowledged."""

    def __init__(self, endpoints: str, prefix: str) -> None:
        self.endpoints = endpoints
        self.prefix = prefix
        self.acknowledged: dict[str, int] = {}
        self.errors: list[Exception] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        with lessor.connect(self.endpoints) as client:
            try:
                while not self._stop.is_set():
                    name = f"{self.prefix}-{len(self.acknowledged)}"
                    lease = client.acquire(name, ttl=600, detached=True, auto_renew=False)
                    self.acknowledged[name] = lease.token
            except Exception as error:  # noqa: BLE001 - every error fails the test, in the main thread
                self.errors.append(error)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def has_at_least(self, count: int) -> Callable[[], bool]:
        """Return a function that returns whether there are at least `count` grants."""
        return lambda: len(self.acknowledged) >= count

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(120)


def all_held(endpoints: str) -> dict[str, int]:
    with lessor.connect(endpoints) as client:
        return {lease.name: lease.token for lease in client.leases()}


@pytest.mark.deep
def test_acknowledged_grants_survive_the_kill_of_any_node(cluster: LocalCluster, rng: random.Random) -> None:
    """P2, P5: each node in turn gets SIGKILL at a random moment, while leases are granted."""
    with Grants(cluster.endpoints, "a") as one, Grants(cluster.endpoints, "b") as two:
        for node in rng.sample(cluster.nodes, 3):
            cluster.wait_until(one.has_at_least(len(one.acknowledged) + rng.randrange(1, 20)), "grants")
            cluster.kill(node)
            cluster.wait_for_leader()
            cluster.start(node)
            cluster.wait_until_caught_up(node)
    assert one.errors + two.errors == []
    acknowledged = one.acknowledged | two.acknowledged
    held = all_held(cluster.endpoints)
    assert {name: held.get(name) for name in acknowledged} == acknowledged
    assert len(set(held.values())) == len(held), "no token was given twice"


@pytest.mark.deep
def test_acknowledged_grants_survive_the_kill_of_all_nodes(cluster: LocalCluster) -> None:
    """P2, P5: also if no node is left for a moment."""
    acknowledged: dict[str, int] = {}
    for round_ in range(2):
        with Grants(cluster.endpoints, f"round{round_}") as grants:
            cluster.wait_until(grants.has_at_least(20), "grants")
            for node in cluster.nodes:
                cluster.kill(node)
            cluster.start()
            cluster.wait_for_leader()
        assert grants.errors == []
        assert not acknowledged or min(grants.acknowledged.values()) > max(acknowledged.values())
        acknowledged |= grants.acknowledged
        held = all_held(cluster.endpoints)
        assert {name: held.get(name) for name in acknowledged} == acknowledged


def test_two_of_three_nodes_are_enough(cluster: LocalCluster, client: lessor.Client) -> None:
    leader = cluster.wait_for_leader()
    with client.lock("x", ttl=30) as lease:
        cluster.kill(leader)
        other = client.acquire("y", ttl=30)
        assert lease.held
        assert other.token > lease.token
        assert client.describe("x")[0].token == lease.token


@pytest.mark.deep
def test_one_of_three_nodes_grants_nothing_and_reports_it_in_time(cluster: LocalCluster, client: lessor.Client) -> None:
    """P9: the client gets an error, and does not wait forever."""
    lease = client.acquire("x", ttl=60)
    survivor = cluster.nodes[0]
    for node in cluster.nodes[1:]:
        cluster.kill(node)
    with (
        lessor.connect(cluster.endpoint_of[survivor], request_timeout=3_600) as other,
        pytest.raises((lessor.Unavailable, lessor.AcquireTimeout)),
    ):
        other.acquire("y", ttl=30, timeout=2)
    assert lease.held, "without a majority the lease clock is paused"
    cluster.start(cluster.nodes[1])
    cluster.wait_for_leader()
    assert client.describe("x")[0].token == lease.token


@pytest.mark.deep
def test_a_follower_catches_up_after_the_journal_was_truncated(cluster: LocalCluster, client: lessor.Client) -> None:
    """P1: it receives a snapshot, and then the rest from the journals of the others."""
    follower = next(node for node in cluster.nodes if node != cluster.wait_for_leader())
    cluster.kill(follower)
    data = b"d" * 60_000
    for number in range(400):  # 24 MB, more than a journal keeps
        client.acquire(f"big-{number % 3}", ttl=60, data=data).release()
    kept = client.acquire("kept", ttl=600)
    cluster.start(follower)
    cluster.wait_until_caught_up(follower)
    leader = cluster.wait_for_leader()
    third = next(node for node in cluster.nodes if node not in (leader, follower))
    # Now this follower is needed for every majority, and may be elected.
    cluster.kill(third)
    assert client.acquire("x", ttl=30).token > kept.token
    assert client.describe("kept")[0].token == kept.token


@pytest.mark.deep
def test_a_node_that_was_paused_catches_up(cluster: LocalCluster, client: lessor.Client) -> None:
    """P1: its connections stay open meanwhile, as after a network failure."""
    follower = next(node for node in cluster.nodes if node != cluster.wait_for_leader())
    cluster.pause(follower)
    for number in range(50):
        client.acquire(f"n-{number}", ttl=600)
    cluster.resume(follower)
    cluster.wait_until_caught_up(follower)
    until(lambda: len(cluster.status().responses) == len(cluster.nodes), "all nodes to respond")
