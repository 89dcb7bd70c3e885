"""`lessor doctor`: its findings for canned status responses, and for real clusters."""

import dataclasses
import os
import signal
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.status import explain_unhealthy
from lessor.client.ops.doctor import consensus
from lessor.client.ops.doctor.findings import run_checks
from lessor.client.ops.doctor.model import ADVISORY_CHECKS, GOOD, Finding, ProbeResult
from lessor.client.ops.status import CLOSED_ERROR, UNREACHABLE_ERROR, ClusterStatus, Failure, NodeStatus, query_status
from lessor.client.sansio.work.job_record import JobRecord
from lessor.client.sansio.work.jobs import JobStatus
from lessor.client.sansio.work.reading import Reading
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.diagnostics.capacity import diagnose_capacity
from lessor.core.diagnostics.conditions import FAULT, WARNING
from lessor.core.diagnostics.diagnosis import diagnose_cluster
from lessor.core.wire.requests import Condition, Counter, MemberStatus, StatusResponse
from lessor.core.wire.versions import BASELINE
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.ports import ReservedPorts

from ..core.diagnostics.test_addresses import CURE, withholding
from ..support.nodes import running_node
from ..support.platforms import require_linux
from ..support.waiting import until
from .commands import CliResult, Run

ENDPOINTS = {number: f"tcp://h{number}:7411" for number in (1, 2, 3)}
SECOND_NS = 1_000_000_000
COUNTERS = {
    "uptime_us": 3_600_000_000,
    "wall_clock_ms": 1_800_000_000_000,
    "journal_commit_us": 4_000,
    "disk_free_bytes": 20 * 1024**3,
    "descriptors_max": 1_024,
    "connections_open": 9,
}


def status(node: int, *, unseen: Sequence[int] = (), closed: Sequence[int] = (), **changes: Any) -> StatusResponse:
    """Return a healthy node's status with overrides. `closed` lists the nodes whose acceptor it cannot reach."""
    counters = COUNTERS | {name: value for name, value in changes.items() if name in COUNTERS}
    fields = {name: value for name, value in changes.items() if name not in COUNTERS}
    members = tuple(
        MemberStatus(member, endpoint, member not in unseen, (2,) if member in closed else ())
        for member, endpoint in ENDPOINTS.items()
    )
    role = "leader" if node == 1 else "follower"
    healthy = StatusResponse(
        1, node, "lessor", "0.2.0", role, Ballot(3, 1), 1, ENDPOINTS[1], 70, 70, 0, 0, 0, 0, 0,
        tuple(Counter(name, value) for name, value in counters.items()),
        state_version=BASELINE, identity=77, members=members,
    )  # fmt: skip
    changed = dataclasses.replace(healthy, **fields)
    return dataclasses.replace(changed, conditions=changed.conditions or tuple(diagnose_capacity(changed)))


FAILURES = {
    UNREACHABLE_ERROR: Failure.UNREACHABLE,
    CLOSED_ERROR: Failure.CLOSED,
    "no response in 2 s": Failure.TIMED_OUT,
    "tcp://h3:7411 has a different service key": Failure.SERVICE_KEY_MISSING,
}


def failed(endpoint: str, error: str) -> NodeStatus:
    return NodeStatus(endpoint, None, error, failure=FAILURES.get(error))


def probe(*responses: StatusResponse | str, **changes: Any) -> ProbeResult:
    """Return a probe result with these responses or errors from h1, h2, ..., received instantly at one hour."""
    nodes = tuple(
        failed(endpoint, response)
        if isinstance(response, str)
        else NodeStatus(endpoint, response, "", 3_600 * SECOND_NS, 3_600 * SECOND_NS)
        for endpoint, response in zip(ENDPOINTS.values(), responses, strict=False)
    )
    result = ProbeResult(tuple(node.endpoint for node in nodes), nodes, feeds=tuple(ENDPOINTS.values()))
    wall_ns = COUNTERS["wall_clock_ms"] * 1_000_000 - 3_600 * SECOND_NS
    return dataclasses.replace(result, wall_ns=wall_ns, **changes)


def problems(result: ProbeResult) -> list[Finding]:
    return [finding for finding in run_checks(result) if finding.level != GOOD]


def expect_problem(result: ProbeResult, level: str, check: str, *fragments: str) -> Finding:
    """Return the only problem, after checking its level, its text, and that it has a remedy."""
    (finding,) = problems(result)
    assert (finding.level, finding.check) == (level, check)
    assert finding.remedy
    for fragment in fragments:
        assert fragment in f"{finding.text}; {finding.remedy}"
    return finding


def test_an_address_that_only_a_removed_node_lists_is_not_reported() -> None:
    healthy = probe(status(1), status(2), status(3))
    former = failed("tcp://h5:7411", UNREACHABLE_ERROR)
    assert not problems(dataclasses.replace(healthy, nodes=(*healthy.nodes, former)))


@pytest.mark.parametrize("order", [(2, 3, 1), (2, 1, 3)])
def test_nodes_on_each_others_addresses_are_named(order: tuple[int, ...]) -> None:
    findings = problems(probe(*[status(node, unseen=[1 if node == 2 else 2], leader=0) for node in order]))
    for owner, node in enumerate(order, 1):
        assert (f"node {node} responds at {ENDPOINTS[owner]}, the address of node {owner}" in findings[0].text) == (
            node != owner
        )
    assert "--cluster-name" not in str(findings)


def test_addresses_that_lead_elsewhere_only_from_here_are_no_fault() -> None:
    assert not problems(probe(status(2), status(1), status(3)))


def test_withheld_addresses_come_before_their_symptoms() -> None:
    nodes = [NodeStatus(f"tcp://stored{node}:1", withholding(node)) for node in (1, 2)]
    result = ProbeResult(tuple(node.endpoint for node in nodes), (*nodes, failed("tcp://h3:1", UNREACHABLE_ERROR)))
    first, *others = problems(result)
    assert CURE in first.remedy
    assert "--cluster-name" not in str(others)
    assert CURE in explain_unhealthy(ClusterStatus(result.nodes))


def test_a_healthy_cluster_has_a_good_line_for_each_check() -> None:
    reported = run_checks(probe(status(1), status(2), status(3)))
    assert {finding.level for finding in reported} == {GOOD}
    assert {finding.check for finding in reported} == set(
        "endpoints identity leader peers feed releases clocks disks descriptors".split()
    )


def test_a_node_that_is_down_leaves_no_spare_node() -> None:
    down, spare = problems(probe(status(1, unseen=[3], closed=[3]), status(2, unseen=[3]), UNREACHABLE_ERROR))
    assert (down.level, down.node, down.endpoint) == (FAULT, 3, ENDPOINTS[3])
    assert "start the node (or restart it if it is hung), open port 7411" in down.remedy
    assert spare.level == WARNING
    assert "only 2 of 3 nodes are running" in spare.text


def test_an_unresponsive_endpoint_may_be_the_wrong_port() -> None:
    result = probe(status(1, unseen=[3], closed=[3]), status(2, unseen=[3]), "no response in 2 s")
    unresponsive, _ = problems(result)
    assert "not a client port" in unresponsive.text
    assert "correct the endpoint" in unresponsive.remedy


def test_status_refers_to_doctor_if_only_this_machine_cannot_reach_a_majority() -> None:
    cluster = ClusterStatus(probe(status(1), UNREACHABLE_ERROR, UNREACHABLE_ERROR).nodes)
    assert cluster.leader
    message = explain_unhealthy(cluster)
    assert "`lessor doctor --endpoints " in message
    assert "backup" not in message


def test_a_node_that_only_this_machine_cannot_reach_is_not_down() -> None:
    finding = expect_problem(
        probe(status(1), status(2), "no response in 2 s"), FAULT, "endpoints", "nodes 1 and 2 recently heard from it"
    )
    assert finding.remedy == "allow connections from this machine to port 7411"


def test_an_outdated_service_key_is_not_blamed_on_the_network() -> None:
    result = probe(status(1), status(2), "tcp://h3:7411 has a different service key")
    expect_problem(result, FAULT, "endpoints", "add the new `service` line")


def test_node_that_has_just_exited_may_still_count_as_seen() -> None:
    finding = expect_problem(
        probe(status(1), status(2), UNREACHABLE_ERROR), FAULT, "endpoints", "nodes 1 and 2 recently heard from it"
    )
    assert finding.remedy.startswith("restart the node if it has just exited or hung; otherwise, allow connections")


def test_non_member_endpoint_is_a_fault_if_all_members_respond() -> None:
    healthy = probe(status(1), status(2), status(3))
    wrong = failed("tcp://h9:7411", UNREACHABLE_ERROR)
    result = dataclasses.replace(healthy, user_endpoints=(ENDPOINTS[1], wrong.endpoint), nodes=(*healthy.nodes, wrong))
    expect_problem(result, FAULT, "endpoints", "no member of this cluster has this address", ENDPOINTS[3])


def test_a_member_missing_from_the_endpoints_is_checked_too() -> None:
    result = probe(status(1), status(2), UNREACHABLE_ERROR)
    result = dataclasses.replace(result, user_endpoints=(ENDPOINTS[1],))
    expect_problem(result, FAULT, "endpoints", "node 3 is running but unreachable", "add an endpoint")


def test_an_unresolvable_endpoint_is_reported() -> None:
    result = probe(status(1), status(2), "no response in 2 s", unresolved=("h3",))
    expect_problem(result, FAULT, "endpoints", "the host name 'h3' cannot be resolved", "name server")


def test_another_program_at_an_endpoint_is_reported() -> None:
    result = probe("malformed response: not CBOR")
    expect_problem(result, FAULT, "endpoints", "malformed response", "another program is listening there")


def test_a_feed_port_is_not_mistaken_for_another_program() -> None:
    healthy, feed = probe(status(1), status(2), status(3)), failed("tcp://h1:7415", CLOSED_ERROR)
    alone = ProbeResult((feed.endpoint,), (feed,))
    expect_problem(alone, FAULT, "endpoints", "not a client port", "event feed, use port 7411")
    result = dataclasses.replace(healthy, user_endpoints=(feed.endpoint,), nodes=(*healthy.nodes, feed))
    expect_problem(result, FAULT, "endpoints", "the feed port of node 1", ENDPOINTS[1])


def test_a_closed_connection_may_be_a_balancer_without_a_leader() -> None:
    result, hints = probe(CLOSED_ERROR), ("load balancer", "file descriptors", "the nodes' own addresses")
    expect_problem(result, FAULT, "endpoints", *hints)
    message = explain_unhealthy(ClusterStatus(result.nodes))
    assert [hint for hint in hints if hint not in message] == []


@pytest.mark.parametrize(
    ("error", "remedy"), [(UNREACHABLE_ERROR, "start it"), ("no response in 2 s", "check"), (CLOSED_ERROR, "check")]
)
def test_a_discovered_member_that_may_be_running_is_not_to_be_started(error: str, remedy: str) -> None:
    result = probe(status(1, unseen=[3]), status(2, unseen=[3]), error, user_endpoints=(ENDPOINTS[1],))
    member, _ = problems(result)
    assert member.remedy.startswith(remedy)


@pytest.mark.slow
def test_a_hung_node_whose_backlog_is_full_is_not_reported_as_stopped() -> None:
    require_linux("a full backlog that drops connections instead of refusing them")
    with socket.create_server(("127.0.0.1", 0), backlog=0) as hung, socket.create_connection(hung.getsockname()):
        endpoint = f"tcp://127.0.0.1:{hung.getsockname()[1]}"
        result = ProbeResult((endpoint,), query_status([endpoint], timeout=60).nodes)
        expect_problem(result, FAULT, "endpoints", "timed out", "if it is hung")

        def is_named() -> bool:
            with pytest.raises(lessor.Unavailable) as caught:
                client.ping()
            return "timed out" in str(caught.value).partition(f"{endpoint}: ")[2]

        with lessor.connect(endpoint, request_timeout=3) as client:
            until(is_named, "the client names the timeout")


def test_two_wrong_data_directories_get_consistent_advice() -> None:
    empty: dict[str, Any] = {"joined_as": 9, "incarnation": 9, "applied_upto": 0, "identity": 0, "leader": 0}
    findings = str(run_checks(probe(status(1, leader=0, unseen=(2, 3)), status(2, **empty), status(3, **empty))))
    assert "1 of 3 nodes can vote" in findings
    assert "wrong --data" in findings
    assert [text for text in ("all nodes belong", "member replace", "--from-data") if text in findings] == []


def test_two_endpoints_of_one_node_are_a_warning() -> None:
    healthy = probe(status(1), status(2), status(3))
    duplicate = dataclasses.replace(healthy.nodes[0], endpoint="tcp://again:7411")
    expect_problem(
        dataclasses.replace(healthy, nodes=(*healthy.nodes, duplicate)), WARNING, "endpoints", "same node (node 1)"
    )


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ({"cluster": "tests"}, "another cluster, 'tests'"),
        ({"identity": 78}, "another cluster of the same name, created separately"),
    ],
)
def test_an_endpoint_of_another_cluster_is_reported(other: dict[str, Any], expected: str) -> None:
    others = status(3) if "identity" in other else status(3, identity=5)
    result = probe(status(1), status(2), dataclasses.replace(others, **other))
    reported = problems(result)
    assert reported[0].check == "identity"
    assert expected in reported[0].text
    assert ENDPOINTS[1] in reported[0].remedy


def test_a_node_without_a_cluster_identity_yet_belongs_to_the_cluster() -> None:
    assert not problems(probe(status(1), status(2), status(3, identity=0)))


def test_without_a_majority_the_number_of_needed_nodes_is_reported() -> None:
    alone = status(1, leader=0, role="candidate", unseen=[2, 3])
    reported = problems(probe(alone, UNREACHABLE_ERROR, UNREACHABLE_ERROR))
    assert [finding.check for finding in reported] == ["endpoints", "endpoints", "leader"]
    assert "1 of 3 nodes can vote, and 2 are needed" in reported[2].text


def test_a_majority_without_a_leader_is_a_fault() -> None:
    expect_problem(
        probe(*[status(node, leader=0) for node in ENDPOINTS]), FAULT, "leader", "though 3 of 3 nodes responded"
    )


def test_a_node_that_follows_another_leader_is_reported() -> None:
    late = status(3, leader=2, ballot=Ballot(2, 2))
    finding = expect_problem(
        probe(status(1), status(2), late), WARNING, "leader", "node 1 is the leader, but node 3 follows node 2"
    )
    assert finding.node == 3


def test_closed_ports_between_nodes_are_reported() -> None:
    result = probe(status(1), status(2, closed=[3]), status(3))
    expect_problem(
        result, FAULT, "peers", "node 2 cannot connect to node 3 at tcp://h3:7411, port 7413", "--cluster on node 2"
    )
    result = probe(status(1), status(2, closed=[3], epoch=1), status(3))
    assert (
        "member update 3 ENDPOINT" in expect_problem(result, FAULT, "peers", "node 2 cannot connect to node 3").remedy
    )
    expect_problem(
        probe(status(1, unseen=[2]), status(2), status(3)),
        FAULT,
        "peers",
        "node 1 can connect to node 2 but receives no",
    )


def test_a_broken_connection_between_two_nodes_is_reported_once() -> None:
    expect_problem(
        probe(status(1, unseen=[2]), status(2, closed=[1]), status(3)), FAULT, "peers", "node 2 cannot connect"
    )


def test_missing_connections_right_after_startup_are_not_a_fault() -> None:
    result = probe(status(1, unseen=[3], closed=[3]), status(2), status(3, uptime_us=2_000_000, unseen=[1, 2]))
    expect_problem(result, WARNING, "peers", "node 3 started 2.0s ago", "keeps restarting")


def test_a_closed_feed_is_a_warning() -> None:
    result = probe(status(1), status(2), status(3), feeds=(ENDPOINTS[1], ENDPOINTS[3]))
    expect_problem(result, WARNING, "feed", "watches will be delayed", "open port 7415")


def test_a_node_on_another_release_gets_an_upgrade_warning() -> None:
    result = probe(status(1), status(2, version="0.1.0"), status(3))
    expect_problem(result, WARNING, "releases", "nodes 1 and 3: 0.2.0; node 2: 0.1.0", "finish the upgrade")


def test_a_cluster_below_the_baseline_is_a_fault() -> None:
    result = probe(*[status(node, state_version=BASELINE - 1) for node in ENDPOINTS])
    expect_problem(result, FAULT, "releases", f"state version {BASELINE - 1}", "start or upgrade every member")


def test_a_follower_that_has_yet_to_apply_the_upgrade_is_no_fault() -> None:
    assert problems(probe(status(1), status(2), status(3, state_version=1))) == []


@pytest.mark.parametrize(
    ("counter", "level", "check", "expected"),
    [
        ({"disk_free_bytes": 0}, FAULT, "disks", "0 MiB left; the node exits when the disk is full; free some space"),
        ({"disk_free_bytes": 500 * 1024**2}, WARNING, "disks", "500 MiB left; a snapshot can take 1.0 GiB"),
        ({"journal_commit_us": 80_000}, WARNING, "disks", "journal of node 2 takes 80ms"),
        ({"journal_commit_us": 900_000}, FAULT, "disks", "journal of node 2 takes 900ms"),
        ({"connections_open": 900}, WARNING, "descriptors", "900 connections and a limit of 1024 open files; raise"),
        ({"wall_clock_ms": COUNTERS["wall_clock_ms"] - 90_000}, WARNING, "clocks", "of node 2 is 1m30s slow"),
    ],
)
def test_problems_of_a_nodes_machine_are_reported(
    counter: dict[str, int], level: str, check: str, expected: str
) -> None:
    assert expect_problem(probe(status(1), status(2, **counter), status(3)), level, check, expected).node == 2


def test_a_descriptor_shortage_and_a_full_state_are_reported() -> None:
    counters = (*status(2).counters, Counter("descriptors_short", 1))
    expect_problem(
        probe(status(1), status(2, counters=counters), status(3)), FAULT, "descriptors", "no file descriptors for"
    )
    counters = (*status(2).counters, Counter("state_bytes", limits.STATE_BYTES_MAX - 1))
    expect_problem(
        probe(*[status(node, counters=counters) for node in ENDPOINTS]), FAULT, "progress", "511 MiB of 512 MiB"
    )


def test_a_node_that_is_far_behind_is_reported() -> None:
    result = probe(status(1, chosen_upto=9_000, applied_upto=9_000), status(2, applied_upto=8_990), status(3))
    expect_problem(result, WARNING, "progress", "node 3 is 8930 log entries behind")


def test_replacement_gets_the_admit_command_and_its_peers_are_not_blamed() -> None:
    new = status(2, unseen=[1, 3], joined_as=99, incarnation=99, applied_upto=0, identity=0, leader=0)
    waiting, spare = problems(probe(status(1, unseen=[2]), new, status(3, unseen=[2])))
    assert (waiting.level, waiting.check, waiting.condition) == (FAULT, "members", "waiting_for_admission")
    assert "`lessor member replace 2`" in waiting.text
    assert spare.condition == "no_fault_tolerance"


def test_unknown_condition_from_a_newer_release_is_shown_verbatim() -> None:
    later = status(2, incarnation=5, conditions=(Condition("on_fire", "alarming", 2, "node 2 is on fire", "run"),))
    expect_problem(probe(status(1), later, status(3)), WARNING, "nodes", "node 2 is on fire; run")


def with_rates(*rates: float, took_ns: int = 1_000_000) -> ProbeResult:
    """Return two probes, 2 s apart, of nodes with these clock rates. The first responses took `took_ns`."""
    now = probe(*[status(node) for node, _ in zip(ENDPOINTS, rates, strict=False)])
    before = tuple(
        dataclasses.replace(
            node,
            response=status(number, uptime_us=COUNTERS["uptime_us"] - round(2_000_000 * rate)),
            sent_ns=node.sent_ns - 2 * SECOND_NS - took_ns,
            received_ns=node.sent_ns - 2 * SECOND_NS,
        )
        for number, (node, rate) in enumerate(zip(now.nodes, rates, strict=False), 1)
    )
    return dataclasses.replace(now, earlier=before)


def test_a_clock_at_a_wrong_rate_is_a_fault() -> None:
    assert not problems(with_rates(1.0003, 1.0, 0.9995))
    expect_problem(with_rates(1.0, 1.03, 1.0), FAULT, "clocks", "the clock of node 2 runs 2.9% too fast")
    expect_problem(with_rates(1.0, 1.0, 0.98), FAULT, "clocks", "the clock of node 3 runs 2% too slow")


def test_if_all_clocks_differ_in_the_same_way_the_clock_of_this_machine_is_wrong() -> None:
    expect_problem(with_rates(1.02, 1.02, 1.02), FAULT, "clocks", "the clock of this machine runs 1.9% too slow")
    result = probe(status(1), status(2), status(3))
    result = dataclasses.replace(result, wall_ns=result.wall_ns + 5 * SECOND_NS)
    expect_problem(result, WARNING, "clocks", "the wall clock of this machine is 5.0s fast")


def test_tokens_that_are_ahead_of_the_clock_call_for_a_new_backup() -> None:
    now = COUNTERS["wall_clock_ms"] * limits.RESTORE_COUNTER_PER_MS
    for last_token in (5, now + 500_000, 2**60):  # small, from a correct clock, and from --tokens-above
        assert not problems(probe(*[status(node, last_token=last_token) for node in ENDPOINTS]))
    ahead = probe(*[status(node, last_token=now + 3_600 * 10**6) for node in ENDPOINTS])
    finding = expect_problem(ahead, WARNING, "tokens", "1h00m ahead", "take a new backup")
    assert finding.check in ADVISORY_CHECKS, "nothing that the operator does can end the warning"


def test_a_single_server_is_warned_before_its_fast_clock_pushes_the_tokens_ahead() -> None:
    members = (MemberStatus(1, ENDPOINTS[1], heard=True),)
    server = status(1, members=members, wall_clock_ms=COUNTERS["wall_clock_ms"] + 60_000)
    expect_problem(probe(server), WARNING, "clocks", "node 1 is 1m00s fast", "fencing tokens jump ahead")


def test_slow_responses_are_not_used_to_check_clocks() -> None:
    assert not problems(with_rates(1.0, 1.03, 1.0, took_ns=SECOND_NS))


def test_the_clock_of_a_node_restarted_between_the_queries_is_not_checked() -> None:
    result = with_rates(1.0, 1.0, 1.0)
    restarted = dataclasses.replace(result.nodes[1], response=status(2, uptime_us=consensus.SETTLED_US))
    assert not problems(dataclasses.replace(result, nodes=(result.nodes[0], restarted, result.nodes[2])))


# --- real nodes ------------------------------------------------------------------------------------------------------


@pytest.fixture
def doctor(run: Run, monkeypatch: pytest.MonkeyPatch) -> Callable[..., CliResult]:
    """Run `lessor doctor`, without waiting for nodes to settle, and without judging the disks of this machine."""
    monkeypatch.setattr(consensus, "SETTLED_US", 0)
    monkeypatch.setattr(
        "lessor.client.ops.doctor.model.diagnose_cluster",
        lambda responses: tuple(
            condition for condition in diagnose_cluster(responses) if not condition.name.startswith("disk_")
        ),
    )
    return lambda endpoints, *args: run("doctor", "--endpoints", endpoints, *args)


@contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.deep
def test_real_clusters_with_all_nodes_one_down_and_no_majority(doctor: Callable[..., CliResult]) -> None:
    with LocalCluster(3) as cluster, closing(ReservedPorts(1)) as ports:
        cluster.start()

        def expect_output(endpoints: str, code: int, *fragments: str) -> None:
            """Retry until the output matches: responses may be late, and nodes take a moment to notice failures."""

            def try_doctor() -> CliResult | None:
                result = doctor(endpoints, "--strict", "--request-timeout", "5")
                return result if result.code == code and all(fragment in result.out for fragment in fragments) else None

            until(try_doctor, f"the output to contain {fragments}", timeout=120)

        expect_output(cluster.endpoints, exit_codes.OK, "is the leader, and nodes 1, 2 and 3 agree", "all is well")
        expect_output(cluster.endpoint_of[1], exit_codes.OK, "3 nodes can be reached", "all is well")
        wrong = f"tcp://127.0.0.1:{ports.bases[0]}"
        expect_output(f"{cluster.endpoint_of[1]},{wrong}", exit_codes.FAILED, f"{wrong} is not responding", "no member")
        cluster.kill(3)
        expect_output(cluster.endpoints, exit_codes.FAILED, "node 3 is not responding", "only 2 of 3 nodes are running")
        expect_output(cluster.endpoints, exit_codes.FAILED, " [no_fault_tolerance]\n")
        with paused(cluster.pid(2)):
            expect_output(cluster.endpoints, exit_codes.FAILED, "no leader is known: 1 of 3 nodes can vote", "3 faults")


def test_json_has_the_findings_and_the_nodes(service: str, doctor: Callable[..., CliResult]) -> None:
    result = until(lambda: attempt if (attempt := doctor(service, "--json")).code == 0 else None, "a healthy report")
    assert set(result.json) == {"healthy", "faults", "warnings", "findings", "nodes"}
    assert result.json["healthy"] is True
    assert set(result.json["findings"][0]) == {"level", "check", "text", "remedy", "node", "endpoint", "condition"}
    (node,) = result.json["nodes"]
    member = {"node": 1, "endpoint": service, "heard": True, "unreached": [], "joined_as": 0}
    assert [{key: entry[key] for key in member} for entry in node["members"]] == [member]


@pytest.mark.slow
def test_doctor_changes_nothing(service: str, client: lessor.Client, doctor: Callable[..., CliResult]) -> None:
    before = client.revision()
    doctor(service)
    assert client.revision() == before


def test_a_mismatch_in_strict_namespaces_is_a_fault() -> None:
    def reporting(node: int, strict: int) -> StatusResponse:
        return status(node, counters=(*status(node).counters, Counter("strict_namespaces", strict)))

    mixed = probe(reporting(1, 0), reporting(2, 1), reporting(3, 0))
    expect_problem(mixed, FAULT, "settings", "set on node 2 but not on nodes 1 and 3")
    assert problems(probe(reporting(1, 1), reporting(2, 1), status(3))) == [], "an older node does not report it"


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.slow
def test_a_node_reports_whether_its_namespaces_are_strict(*, strict: bool) -> None:
    with running_node(strict_namespaces=strict) as node:
        (response,) = query_status([node.endpoints], 60).responses
    assert response.counter("strict_namespaces", -1) == strict


@pytest.mark.slow
def test_two_servers_behind_one_name_are_reported(doctor: Callable[..., CliResult], service: str, monkeypatch) -> None:
    require_linux("a second loopback address")
    port = service.rpartition(":")[2]
    monkeypatch.setattr("lessor.client.ops.status.resolve_hosts", lambda _: {"127.0.0.1": ["127.0.0.1", "127.0.0.2"]})
    with lessor.embedded(node_id=1, cluster=f"1=127.0.0.2:{port}") as replica:
        until(lambda: any(it.identity for it in query_status([replica.endpoints]).responses), "it has an identity")
        result = doctor(service)
    assert (result.code, "stop all but one" in result.out) == (exit_codes.FAILED, True), result.out


@pytest.mark.parametrize(
    ("listening", "is_anonymous", "is_open"),
    [("0.0.0.0:7411", True, True), ("0.0.0.0:7411", False, False), ("127.0.0.1:7411, [::1]:7411", True, False)],
)
def test_an_open_cluster_is_reported_without_failing(
    run: Run, monkeypatch: pytest.MonkeyPatch, listening: str, *, is_anonymous: bool, is_open: bool
) -> None:
    found = probe(*[status(node, listening=listening) for node in ENDPOINTS], is_anonymous=is_anonymous)
    monkeypatch.setattr("lessor.cli.commands.doctor.probe_cluster", lambda *_, **__: found)
    result = run("doctor", "--strict")
    assert (result.code, "anyone" in result.out, "all is well" in result.out) == (exit_codes.OK, is_open, not is_open)


def test_warnings_about_work_are_few_and_do_not_fail_even_with_strict(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = tuple(JobStatus("default", (f"job-{number}",), JobRecord(1, 1), now_ms=9) for number in range(30))
    found = dataclasses.replace(probe(*map(status, ENDPOINTS)), work=Reading(jobs, ("a gap",)))
    monkeypatch.setattr("lessor.cli.commands.doctor.probe_cluster", lambda *_, **__: found)
    result = run("doctor", "--strict")
    assert (result.code, result.out.splitlines()[-1].partition(";")[0]) == (exit_codes.OK, "0 faults, 12 warnings")
