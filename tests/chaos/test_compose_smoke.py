"""Smoke test for the shipped image and compose file: kill the leader while a lock is held."""

import os
from collections.abc import Iterator

import pytest

from ..support.waiting import until
from .compose import Cluster, run

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.root,
    pytest.mark.deep,
    pytest.mark.timeout(600),  # building the image can exceed the default timeout
]

NAME = "smoke"
TTL_S = 10


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster = Cluster(f"lessor-smoke-{os.getpid()}")
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


def test_a_held_lock_survives_the_death_of_the_leader(cluster: Cluster) -> None:
    """P3, P5: the grant survives with its token, nobody else gets the lock, and the next token is larger."""
    leader = cluster.leader()
    outside = cluster.from_outside("lock", "outside", "--", "echo", "held")
    assert outside.stdout == "held\n", outside.stderr
    holder = cluster.client("holder", "client", "lock", NAME, "--ttl", str(TTL_S), "--", "sleep", "infinity")
    before = until(lambda: held(cluster), "the lock is held")

    # Simulate an unreachable name server, so that resolving a dead container's name takes ten seconds or more.
    for container in (holder, cluster.speaker, *(cluster.container(node) for node in cluster.nodes if node != leader)):
        cluster.block_name_servers(container)
    cluster.kill(leader)
    cluster.leader(other_than=leader)

    after = until(lambda: cluster.run_json("show", NAME), "the new leader responds")
    assert (after["token"], after["holder"]) == (before["token"], before["holder"])
    assert cluster.lessor("lock", NAME, "--timeout", "1", "--", "true").returncode != 0
    # Wait longer than the TTL, so the lock stays held only if its holder renews it with the new leader.
    assert cluster.lessor("lock", NAME, "--timeout", str(TTL_S + 2), "--", "true").returncode != 0
    assert cluster.run_json("show", NAME)["token"] == before["token"]

    cluster.restart(leader)
    until(lambda: cluster.role(leader) in ("leader", "follower"), "the killed node is back among its peers", timeout=60)
    assert cluster.run_json("show", NAME)["token"] == before["token"]

    cluster.compose("up", "--detach", timeout=120)
    assert cluster.init_result() == "0", "a second `up` finds the cluster"
    assert cluster.run_json("show", NAME)["token"] == before["token"]

    run(["docker", "kill", holder])
    successor = cluster.client("successor", "client", "lock", NAME, "--timeout", "60", "--", "sleep", "infinity")
    later = until(lambda: held(cluster, other_than=before["token"]), f"{successor} holds the lock", timeout=60)
    assert later["token"] > before["token"]


def held(cluster: Cluster, *, other_than: int | None = None) -> dict[str, int] | None:
    description: dict[str, int] = cluster.run_json("show", NAME) or {}
    return description if description.get("holder") and description["token"] != other_than else None
