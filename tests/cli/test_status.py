"""`lessor status` and `lessor ping`, with nodes that answer and nodes that do not."""

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.testing.local_cluster import LocalCluster

from ..support.waiting import until
from .commands import NOBODY, Run

KEYS = set(
    "id endpoint error cluster role ballot leader leader_endpoint chosen applied clock_ms held waiting sessions "
    "revision version state_version cluster_id counters namespaces semaphores pins registers lapsed "
    "short_of_descriptors members conditions".split()
)


@pytest.fixture
def run(run: Run) -> Run:
    """Run `lessor status` with a long timeout. A refused connection is known at once."""
    return lambda *words: run(*words, "--request-timeout", "60")


def test_status_of_a_healthy_node_is_complete(service: str, run: Run) -> None:
    done = run("status", "--json", "--endpoints", service)
    assert done.code == 0
    (node,) = done.json["nodes"]
    assert set(node) == KEYS
    assert (node["id"], node["role"], node["leader"], node["error"]) == (1, "leader", 1, None)
    assert (node["endpoint"], node["leader_endpoint"]) == (service, service)
    assert node["ballot"].endswith(".1")
    assert node["applied"] <= node["chosen"]
    assert isinstance(node["counters"], dict)


def test_status_prints_a_line_for_each_endpoint(service: str, run: Run) -> None:
    done = run("status", "--endpoints", f"{service},{NOBODY}")
    header, answers, silent, kept, version, *_conditions = done.out.splitlines()
    assert header.split()[:5] == ["NODE", "ENDPOINT", "ROLE", "BALLOT", "LEADER"]
    assert answers.split()[:3] == ["1", service, "leader"]
    assert silent.split()[:2] == ["?", NOBODY]
    assert "cannot be reached" in silent
    assert kept.startswith("also stored: ")
    assert version.startswith("state version ")


def test_status_counts_everything_that_is_stored(service: str, client: lessor.Client, run: Run) -> None:
    client.create_namespace("counted")
    client.create_semaphore("seats", 2)
    client.pin("x", "me")
    lease = client.acquire("x")
    lease.write(b"state")
    client.break_lease(lease.token, "for the count")

    def counts() -> bool:  # a node reports numbers that are a moment old
        (node,) = run("status", "--json", "--endpoints", service).json["nodes"]
        return [node[name] for name in ("namespaces", "semaphores", "pins", "registers", "lapsed")] == [1] * 5

    until(counts, "each was counted")
    assert "1 namespace, 1 semaphore, 1 pin, 1 register; 1 lease lapsed" in run("status", "--endpoints", service).out


def test_status_reports_the_size_of_the_state(service: str, client: lessor.Client, run: Run) -> None:
    lease = client.acquire("x")
    lease.write(b"z" * 60_000)

    def told() -> bool:
        (node,) = run("status", "--json", "--endpoints", service).json["nodes"]
        return bool(60_000 < node["counters"]["state_bytes"] < 70_000)

    until(told, "the bytes were counted")


def test_a_silent_node_has_the_same_json_keys(run: Run) -> None:
    (node,) = run("status", "--json", "--endpoints", NOBODY).json["nodes"]
    assert set(node) == KEYS
    assert node["endpoint"] == NOBODY
    assert node["error"]
    assert all(value is None for key, value in node.items() if key not in ("endpoint", "error"))


def test_status_fails_without_a_majority_of_answers(service: str, run: Run) -> None:
    """A single node that answers does not show that the service works."""
    assert run("status", "--endpoints", f"{service},{NOBODY}").code == exit_codes.FAILED
    done = run("status", "--endpoints", f"{service},{NOBODY},{NOBODY}")
    assert done.code == exit_codes.FAILED
    assert "only 1 of 3" in done.err
    done = run("status", "--endpoints", NOBODY)
    assert done.code == exit_codes.FAILED
    assert "no node answers" in done.err


def test_status_prints_counters_on_request(service: str, run: Run) -> None:
    done = run("status", "--counters", "--endpoints", service)
    assert "COUNTER" in done.out
    assert "journal_commits" in done.out


@pytest.mark.system
def test_ping_succeeds_without_a_leader_and_fails_for_a_silent_node(run: Run) -> None:
    """Otherwise an orchestrator would restart healthy nodes, and delay the return of a majority."""
    with LocalCluster(3) as cluster:
        cluster.start(1)
        until(lambda: cluster.status().answers, "it answers")
        alone = cluster.endpoint_of[1]
        assert run("status", "--endpoints", alone).code == exit_codes.FAILED
        assert run("ping", "--endpoints", alone).code == exit_codes.OK
        done = run("ping", "--endpoints", f"{alone},{NOBODY}")
        assert (done.code, done.err) == (
            exit_codes.FAILED,
            f"lessor ping: the node at {NOBODY} does not answer: cannot be reached\n",
        )
