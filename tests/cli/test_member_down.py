"""`backup` and `member list` need only a majority with its leader, and never mistake a deposed leader for it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from lessor.cli import exit_codes
from lessor.client.ops import status as querying
from lessor.client.ops.status import STRAGGLER_S, Failure, NodeStatus
from lessor.testing import Cluster

from ..core.diagnostics.test_diagnosis import NEXT_TERM, status
from ..support.tiers import mostly_deep, mostly_slow

FOREVER = ("--request-timeout", "1h")
"""Longer than any test may run, so a command that waits it out fails the test."""


@pytest.fixture
def script(monkeypatch):
    """Replace the nodes and the clock. A node is a list of (time, response) pairs, and is silent before the first."""
    clock = SimpleNamespace(now=0.0)

    class Query:
        def __init__(self, _context, endpoint, _request):
            self.endpoint, self.status, self.is_asked = endpoint, None, True

        result = querying._Query.result

        def repeat(self):
            self.is_asked = True

        def close(self):
            pass

        def poll(self):
            due = [response for at, response in clock.nodes[self.endpoint] if at <= clock.now]
            if self.is_asked and due:
                self.status, self.is_asked = NodeStatus(self.endpoint, due[-1]), False

    def wait(queries, deadline):
        while clock.now < deadline and any(query.status is None for query in queries):
            clock.now += 1 / 64
            for query in queries:
                query.poll()

    def play(query, *nodes):
        clock.nodes = {f"tcp://h{number}:1": node for number, node in enumerate(nodes, 1)}
        return query(list(clock.nodes), 30), clock.now

    monkeypatch.setattr(querying, "_Query", Query)
    monkeypatch.setattr(querying, "_wait", wait)
    monkeypatch.setattr(querying, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return play


OLD = {node: status(node) for node in (1, 2, 3)}
NEW = {node: replace(response, **NEXT_TERM) for node, response in OLD.items()}


@pytest.mark.parametrize(
    ("nodes", "leader", "seconds", "silent"),
    [
        pytest.param([[(0, OLD[1])], [(0, OLD[2])], []], 1, STRAGGLER_S, [3], id="one is down"),
        pytest.param([[(0, OLD[1])], [(0, OLD[2])], [(1, OLD[3])]], 1, 1, [], id="one is slow"),
        pytest.param([[(9, OLD[1])], [(0, OLD[2])], []], 1, 9 + STRAGGLER_S, [3], id="the leader is slow"),
        pytest.param([[(0, OLD[1])], [], []], 1, 30, [2, 3], id="two are down"),
        pytest.param([[(0, OLD[1])], [(20, NEW[2])], [(20, NEW[3])]], 2, 20, [], id="a deposed leader is first"),
        pytest.param([[(0, OLD[1])], [(20, NEW[2])], [(0, NEW[3])]], 2, 20, [], id="its successor is last"),
        pytest.param(
            [[], [(0, OLD[2]), (3, NEW[2])], [(0, OLD[3]), (3, NEW[3])]], 2, 3 + STRAGGLER_S, [1], id="a failover"
        ),
    ],
)
def test_the_rest_get_two_seconds_once_a_majority_has_its_leader(script, nodes, leader, seconds, silent):
    cluster, elapsed = script(querying.query_majority, *nodes)
    assert cluster.leader == leader
    assert seconds <= elapsed <= seconds + 2 * querying.REPEAT_S
    assert [number for number, node in enumerate(cluster.nodes, 1) if node.failure is Failure.TIMED_OUT] == silent


def test_a_diagnosis_still_waits_for_every_node(script):
    cluster, _ = script(querying.query_status, [(0, OLD[1])], [(0, OLD[2])], [(20, OLD[3])])
    assert len(cluster.responses) == 3


@pytest.mark.parametrize("fault", mostly_deep(mostly_slow(["follower", "leader", "name"])))
def test_both_commands_name_a_member_that_is_down_and_do_without_it(run, tmp_path, monkeypatch, fault):
    monkeypatch.setattr(querying.query_majority, "__defaults__", (0.1,))
    monkeypatch.setattr("lessor.transport.resolver.resolve_host", lambda it: [] if "invalid" in it else [it])
    with Cluster(3) as cluster:
        leader = cluster.wait_for_leader()
        down = leader if fault == "leader" else leader % 3 + 1
        cluster.pause(down)
        missing = "tcp://pending.invalid:7411" if fault == "name" else cluster.endpoint_of(down)
        endpoints = cluster.endpoints.replace(cluster.endpoint_of(down), missing)
        listing = run("member", "list", "--json", "--endpoints", endpoints, *FOREVER)
        backup = run("backup", str(tmp_path / "copy"), "--endpoints", endpoints, *FOREVER)
    assert len(listing.json["members"]) == 3
    for result in (listing, backup):
        assert (result.code, result.err.count(missing)) == (exit_codes.OK, 1)
        assert fault != "name" or "cannot be resolved" in result.err


@pytest.mark.deep
def test_a_backup_beside_a_leader_that_was_cut_off_has_every_acknowledged_write(run, tmp_path):
    with Cluster(3) as cluster, cluster.client() as client:
        cluster.partition(cluster.wait_for_leader(), clients=False)
        client.create_semaphore("acknowledged", 4)
        result = run("backup", str(tmp_path / "copy"), "--endpoints", cluster.endpoints, *FOREVER)
    assert result.code == exit_codes.OK, result.err
    restore = ("restore", str(tmp_path / "copy"), "--cluster", "1=tcp://127.0.0.1:1", "--into", str(tmp_path / "new"))
    assert "1 semaphore" in run(*restore, "--longest-lease", "0").out
