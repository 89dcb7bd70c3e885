"""`lessor leader transfer`: another node leads, and nothing is lost."""

from collections.abc import Iterator

import pytest

from lessor.cli import exit_codes
from lessor.testing import Cluster

from ..support.elections import leading_ballot
from ..support.waiting import until
from .commands import NOBODY, Done, Run

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as three:
        yield three


def moved(done: Done) -> bool:
    """Return whether the command says that another node leads now."""
    if done.out.startswith("{"):
        return bool(done.json["leader"] != done.json["before"])
    return ", after node " in done.out


def transfer(cluster: Cluster, run: Run, *words: str, endpoints: str = "") -> tuple[int, Done]:
    """Run the command; return who led before, and what it printed. `{leader}` and `{next}` stand for numbers of nodes.

    On a machine that stalls, there may be other elections than the one that it reports. Then it is repeated.
    """
    nodes = cluster.endpoints.split(",")
    where = ("--endpoints", endpoints or cluster.endpoints, "--request-timeout", "60")

    def undisturbed() -> tuple[int, Done] | None:
        before = leading_ballot(nodes)
        numbers = {"leader": before.node, "next": before.node % 3 + 1}
        done = run("leader", "transfer", *(word.format_map(numbers) for word in words), *where)
        elections = leading_ballot(nodes).counter - before.counter
        return (before.node, done) if elections == moved(done) else None

    return until(undisturbed, "a command without other elections meanwhile")


def test_leadership_moves_to_the_named_node_and_leases_are_kept(cluster: Cluster, run: Run) -> None:
    with cluster.client(request_timeout=60) as client, client.lock("nightly", ttl=60) as lease:
        for _ in range(3):
            before, done = transfer(cluster, run, "--to", "{next}", "--json")
            # on a busy machine the third node may be elected instead
            assert done.json["before"] == before
            assert done.json["leader"] != before
            assert done.code == (exit_codes.OK if done.json["leader"] == before % 3 + 1 else exit_codes.FAILED)
        lease.renew()


def test_without_a_named_node_any_other_node_becomes_leader(cluster: Cluster, run: Run) -> None:
    before, done = transfer(cluster, run)
    assert done.code == exit_codes.OK
    assert done.out.endswith(f" leads, after node {before}\n")


def test_an_impossible_transfer_is_refused_with_the_reason(cluster: Cluster, service: str, run: Run) -> None:
    leader, done = transfer(cluster, run, "--to", "{leader}")
    assert (done.code, done.out) == (exit_codes.OK, f"node {leader} leads already\n")
    for words, endpoints, message in (
        (("--to", "9"), cluster.endpoints, "node 9 does not answer at --endpoints"),
        ((), service, "the cluster has only one node"),
        ((), NOBODY, "no node answers; start the nodes, or correct --endpoints"),
    ):
        _, done = transfer(cluster, run, *words, endpoints=endpoints)
        assert (done.code, done.err) == (exit_codes.FAILED, f"lessor leader transfer: {message}\n")


def test_where_a_leader_is_that_is_not_at_the_endpoints_is_said(cluster: Cluster, run: Run) -> None:
    """The members may have changed since the endpoints were written down."""

    def refused() -> Done | None:
        leader = cluster.wait_for_leader()
        others = [cluster.endpoint_of(node) for node in (1, 2, 3) if node != leader]
        done = run("leader", "transfer", "--endpoints", ",".join(others))
        known = f"node {leader} leads, and does not answer at --endpoints, to which you can add tcp://"
        return done if known in done.err else None

    assert until(refused, "the leader is named").code == exit_codes.FAILED
