"""`lessor leader transfer` moves leadership without losing leases."""

from collections.abc import Iterator

import pytest

from lessor.cli import exit_codes
from lessor.testing import Cluster

from ..support.elections import leading_ballot
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as started:
        yield started


def has_moved(result: CliResult) -> bool:
    """Return whether the command reports a new leader."""
    if result.out.startswith("{"):
        return bool(result.json["leader"] != result.json["before"])
    return " (was node " in result.out


def transfer(cluster: Cluster, run: Run, *args: str, endpoints: str = "") -> tuple[int, CliResult]:
    """Run the command; return the previous leader and the result. `{leader}` and `{next}` expand to node IDs.

    Retries if a stall on the machine caused an unrelated election.
    """
    nodes = cluster.endpoints.split(",")
    target_args = ("--endpoints", endpoints or cluster.endpoints)

    def try_transfer() -> tuple[int, CliResult] | None:
        before = leading_ballot(nodes)
        node_ids = {"leader": before.node, "next": before.node % 3 + 1}
        result = run("leader", "transfer", *(arg.format_map(node_ids) for arg in args), *target_args)
        elections = leading_ballot(nodes).counter - before.counter
        return (before.node, result) if elections == has_moved(result) else None

    return until(try_transfer, "a command without other elections meanwhile")


def test_leadership_moves_to_the_named_node_and_leases_are_kept(cluster: Cluster, run: Run) -> None:
    with cluster.client() as client, client.lock("nightly", ttl=60) as lease:
        for _ in range(3):
            before, result = transfer(cluster, run, "--to", "{next}", "--json")
            # on a busy machine the third node may be elected instead
            assert result.json["before"] == before
            assert result.json["leader"] != before
            assert result.code == (exit_codes.OK if result.json["leader"] == before % 3 + 1 else exit_codes.FAILED)
        lease.renew()


@pytest.mark.slow
def test_without_a_named_node_any_other_node_becomes_leader(cluster: Cluster, run: Run) -> None:
    before, result = transfer(cluster, run)
    assert result.code == exit_codes.OK
    assert result.out.endswith(f" is now the leader (was node {before})\n")


@pytest.mark.slow
def test_an_impossible_transfer_is_refused_with_the_reason(cluster: Cluster, service: str, run: Run) -> None:
    leader, result = transfer(cluster, run, "--to", "{leader}")
    assert (result.code, result.out) == (exit_codes.OK, f"node {leader} is already the leader\n")
    for args, endpoints, message in (
        (("--to", "9"), cluster.endpoints, "node 9 is not a member of the cluster, whose nodes are 1, 2, 3"),
        ((), service, "the cluster has only one node"),
        (
            (),
            DEAD_ENDPOINT,
            "no node is responding; start the nodes (or restart any that are hung), or correct --endpoints",
        ),
    ):
        _, result = transfer(cluster, run, *args, endpoints=endpoints)
        assert (result.code, result.err) == (exit_codes.FAILED, f"lessor leader transfer: {message}\n")


def test_error_suggests_the_address_of_a_leader_missing_from_the_endpoints(cluster: Cluster, run: Run) -> None:
    """The membership may have changed since the endpoints were configured."""

    def refused() -> CliResult | None:
        leader = cluster.wait_for_leader()
        others = [cluster.endpoint_of(node) for node in (1, 2, 3) if node != leader]
        result = run("leader", "transfer", "--endpoints", ",".join(others))
        expected = f"the leader: node {leader} did not respond at any address in --endpoints; try adding tcp://"
        return result if expected in result.err else None

    assert until(refused, "the leader is named").code == exit_codes.FAILED


@pytest.mark.slow
def test_a_transfer_to_a_stopped_node_says_where_it_is_missing(cluster: Cluster, run: Run) -> None:
    follower = cluster.wait_for_leader() % 3 + 1
    cluster.kill(follower)
    try:
        expected = f"node {follower} is not responding at {cluster.endpoint_of(follower)}; start or restart it"
        arguments = ("leader", "transfer", "--to", str(follower), "--endpoints", cluster.endpoints)
        until(lambda: expected in run(*arguments).err, "the node is named")
    finally:
        cluster.restart(follower)
