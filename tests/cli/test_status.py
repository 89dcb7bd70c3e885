"""`lessor status` and `lessor ping`, with responsive and unresponsive nodes."""

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.testing.local_cluster import LocalCluster

from ..support.nodes import running_node
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, Run

KEYS = set(
    "id endpoint error cluster role ballot leader leader_endpoint chosen applied clock_ms held marks waiting sessions "
    "revision version state_version cluster_id counters namespaces semaphores pins registers lapsed "
    "short_of_descriptors members conditions listening".split()
)


def test_status_of_a_healthy_node_is_complete(service: str, run: Run) -> None:
    result = run("status", "--json", "--endpoints", service)
    assert result.code == 0
    (node,) = result.json["nodes"]
    assert set(node) == KEYS
    assert (node["id"], node["role"], node["leader"], node["error"]) == (1, "leader", 1, None)
    assert (node["endpoint"], node["leader_endpoint"]) == (service, service)
    assert node["ballot"].endswith(".1")
    assert node["applied"] <= node["chosen"]
    assert isinstance(node["counters"], dict)


@pytest.mark.slow
def test_status_prints_a_line_for_each_endpoint(service: str, run: Run) -> None:
    result = run("status", "--endpoints", f"{service},{DEAD_ENDPOINT}")
    header, responsive, unresponsive, listening, stored, _lapsed, version, *_conditions = result.out.splitlines()
    assert header.split()[:5] == ["NODE", "ENDPOINT", "ROLE", "BALLOT", "LEADER"]
    assert responsive.split()[:3] == ["1", service, "leader"]
    assert unresponsive.split()[:2] == ["?", DEAD_ENDPOINT]
    assert "cannot be reached" in unresponsive
    assert listening == f"node 1 listens on {service.removeprefix('tcp://')}"
    assert stored.startswith("also stored: ")
    assert version.startswith("state version ")


@pytest.mark.slow
def test_status_counts_everything_that_is_stored(service: str, client: lessor.Client, run: Run) -> None:
    client.create_namespace("counted")
    client.create_semaphore("seats", 2)
    client.pin("x", "me")
    lease = client.acquire("x")
    lease.write(b"state")
    client.break_lease(lease.token, "for the count")

    def is_counted() -> bool:  # a node's counts lag slightly
        (node,) = run("status", "--json", "--endpoints", service).json["nodes"]
        return [node[name] for name in ("namespaces", "semaphores", "pins", "registers", "lapsed")] == [1] * 5

    until(is_counted, "each was counted")
    assert (
        "1 namespace, 1 semaphore, 1 pin, 1 register, 0 marks\n1 lease lapsed"
        in run("status", "--endpoints", service).out
    )


@pytest.mark.slow
def test_status_reports_the_size_of_the_state(service: str, client: lessor.Client, run: Run) -> None:
    lease = client.acquire("x")
    lease.write(b"z" * 60_000)

    def is_counted() -> bool:
        (node,) = run("status", "--json", "--endpoints", service).json["nodes"]
        return bool(60_000 < node["counters"]["state_bytes"] < 70_000)

    until(is_counted, "the bytes were counted")


def test_unresponsive_node_has_the_same_json_keys(run: Run) -> None:
    (node,) = run("status", "--json", "--endpoints", DEAD_ENDPOINT).json["nodes"]
    assert set(node) == KEYS
    assert node["endpoint"] == DEAD_ENDPOINT
    assert node["error"]
    assert all(value is None for key, value in node.items() if key not in ("endpoint", "error"))


@pytest.mark.slow
def test_status_fails_unless_a_majority_responds(service: str, run: Run) -> None:
    """One responsive node does not prove that the service works."""
    assert run("status", "--endpoints", f"{service},{DEAD_ENDPOINT}").code == exit_codes.FAILED
    result = run("status", "--endpoints", f"{service},{DEAD_ENDPOINT},{DEAD_ENDPOINT}")
    assert result.code == exit_codes.FAILED
    assert "only 1 of 3" in result.err
    result = run("status", "--endpoints", DEAD_ENDPOINT)
    assert result.code == exit_codes.FAILED
    assert "no node is responding" in result.err


def test_status_prints_counters_on_request(service: str, run: Run) -> None:
    result = run("status", "--counters", "--endpoints", service)
    assert "COUNTER" in result.out
    assert "journal_commits" in result.out


@pytest.mark.slow
def test_ping_succeeds_without_a_leader_and_fails_for_an_unresponsive_node(run: Run) -> None:
    """Otherwise an orchestrator would restart healthy nodes, and delay the return of a majority."""
    with LocalCluster(3) as cluster:
        cluster.start(1)
        until(lambda: cluster.status().responses, "it responds")
        alone = cluster.endpoint_of[1]
        assert run("status", "--endpoints", alone).code == exit_codes.FAILED
        assert run("ping", "--endpoints", alone).code == exit_codes.OK
        result = run("ping", "--endpoints", f"{alone},{DEAD_ENDPOINT}")
        assert (result.code, result.err) == (
            exit_codes.FAILED,
            f"lessor ping: the node at {DEAD_ENDPOINT} did not respond: cannot be reached\n",
        )


def test_a_missing_key_is_not_mistaken_for_a_stopped_node(run: Run) -> None:
    with running_node(secure=True) as node:
        result = run("status", "--json", "--endpoints", node.endpoints)
        assert "use a key that the node accepts" in run("doctor", "--endpoints", node.endpoints).out
    assert result.code == exit_codes.FAILED
    assert "key" in result.err
    assert "start the nodes" not in result.err + result.out
