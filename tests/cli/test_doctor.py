"""`lessor doctor`: its findings for given answers, and for real clusters."""

import dataclasses
import os
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.doctor import consensus
from lessor.cli.commands.doctor.findings import findings
from lessor.cli.commands.doctor.model import GOOD, Finding, Seen
from lessor.client.status import UNREACHED, NodeStatus
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.diagnostics.conditions import FAULT, WARNING
from lessor.core.diagnostics.diagnosis import diagnose_cluster
from lessor.core.wire.compat import as_first_release
from lessor.core.wire.requests import Condition, Counter, Member, StatusAnswer
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.ports import ReservedPorts

from ..support.waiting import until
from .commands import Done, Run

PLACES = {number: f"tcp://h{number}:7411" for number in (1, 2, 3)}
S = 1_000_000_000
COUNTERS = {
    "uptime_us": 3_600_000_000,
    "wall_clock_ms": 1_800_000_000_000,
    "journal_commit_us": 4_000,
    "disk_free_bytes": 20 * 1024**3,
    "descriptors_max": 1_024,
    "connections_open": 9,
}


def answer(node: int, *, unheard: Sequence[int] = (), closed: Sequence[int] = (), **changes: Any) -> StatusAnswer:
    """The answer of a healthy node, with these changes. `closed`: nodes whose acceptor it cannot reach."""
    counters = COUNTERS | {name: value for name, value in changes.items() if name in COUNTERS}
    fields = {name: value for name, value in changes.items() if name not in COUNTERS}
    members = tuple(
        Member(each, place, each not in unheard, (2,) if each in closed else ()) for each, place in PLACES.items()
    )
    role = "leader" if node == 1 else "follower"
    healthy = StatusAnswer(
        1, node, "lessor", "0.2.0", role, Ballot(3, 1), 1, PLACES[1], 70, 70, 0, 0, 0, 0, 0,
        tuple(Counter(name, value) for name, value in counters.items()),
        state_version=2, identity=77, members=members,
    )  # fmt: skip
    return dataclasses.replace(healthy, **fields)


def seen(*answers: StatusAnswer | str, **changes: Any) -> Seen:
    """The answers, or errors, of h1, h2 and so on, received without delay an hour after the start of this process."""
    nodes = tuple(
        NodeStatus(place, None, each) if isinstance(each, str) else NodeStatus(place, each, "", 3_600 * S, 3_600 * S)
        for place, each in zip(PLACES.values(), answers, strict=False)
    )
    found = Seen(tuple(node.endpoint for node in nodes), nodes, feeds=tuple(PLACES.values()))
    wall_ns = COUNTERS["wall_clock_ms"] * 1_000_000 - 3_600 * S
    return dataclasses.replace(found, wall_ns=wall_ns, **changes)


def bad(what: Seen) -> list[Finding]:
    return [finding for finding in findings(what) if finding.level != GOOD]


def only(what: Seen, level: str, check: str, *words: str) -> Finding:
    """Return the only finding that is not good, after checking its words, and that it has a remedy."""
    (finding,) = bad(what)
    assert (finding.level, finding.check) == (level, check)
    assert finding.remedy
    for word in words:
        assert word in f"{finding.text}; {finding.remedy}"
    return finding


def test_a_healthy_cluster_has_a_good_line_for_each_check() -> None:
    found = findings(seen(answer(1), answer(2), answer(3)))
    assert {finding.level for finding in found} == {GOOD}
    assert {finding.check for finding in found} == set(
        "endpoints identity leader peers feed releases clocks disks descriptors".split()
    )


def test_a_node_that_is_down_leaves_no_spare_node() -> None:
    down, spare = bad(seen(answer(1, unheard=[3], closed=[3]), answer(2, unheard=[3]), UNREACHED))
    assert (down.level, down.node, down.endpoint) == (FAULT, 3, PLACES[3])
    assert "start the node, open port 7411" in down.remedy
    assert spare.level == WARNING
    assert "only 2 of 3 nodes run" in spare.text


def test_a_node_that_only_this_machine_cannot_reach_is_not_down() -> None:
    finding = only(seen(answer(1), answer(2), "no answer in 2 s"), FAULT, "endpoints", "nodes 1 and 2 hear it")
    assert finding.remedy == "open port 7411 there to this machine"


def test_a_node_that_has_just_ended_may_still_count_as_heard() -> None:
    finding = only(seen(answer(1), answer(2), UNREACHED), FAULT, "endpoints", "nodes 1 and 2 hear it")
    assert finding.remedy.endswith(" to this machine, or start the node if it has ended just now")


def test_an_endpoint_that_is_no_member_is_a_fault_if_all_members_answer() -> None:
    whole = seen(answer(1), answer(2), answer(3))
    wrong = NodeStatus("tcp://h9:7411", None, UNREACHED)
    what = dataclasses.replace(whole, given=(PLACES[1], wrong.endpoint), nodes=(*whole.nodes, wrong))
    only(what, FAULT, "endpoints", "no member of this cluster has this address", PLACES[3])


def test_a_member_missing_from_the_endpoints_is_checked_too() -> None:
    what = seen(answer(1), answer(2), UNREACHED)
    what = dataclasses.replace(what, given=(PLACES[1],))
    only(what, FAULT, "endpoints", "node 3 runs, but cannot be reached", "add an endpoint")


def test_an_unresolvable_endpoint_is_reported() -> None:
    what = seen(answer(1), answer(2), "no answer in 2 s", unresolved=("h3",))
    only(what, FAULT, "endpoints", "the host name 'h3' cannot be resolved", "name server")


def test_another_program_at_an_endpoint_is_reported() -> None:
    what = seen("it answers in another language: not CBOR")
    only(what, FAULT, "endpoints", "another language", "something else listens there")


def test_two_endpoints_of_one_node_are_a_warning() -> None:
    whole = seen(answer(1), answer(2), answer(3))
    again = dataclasses.replace(whole.nodes[0], endpoint="tcp://again:7411")
    only(dataclasses.replace(whole, nodes=(*whole.nodes, again)), WARNING, "endpoints", "same node 1")


@pytest.mark.parametrize(
    ("other", "words"),
    [
        ({"cluster": "tests"}, "another cluster, 'tests'"),
        ({"identity": 78}, "another cluster of the same name, created separately"),
    ],
)
def test_an_endpoint_of_another_cluster_is_reported(other: dict[str, Any], words: str) -> None:
    others = answer(3) if "identity" in other else answer(3, identity=5)
    what = seen(answer(1), answer(2), dataclasses.replace(others, **other))
    found = bad(what)
    assert found[0].check == "identity"
    assert words in found[0].text
    assert PLACES[1] in found[0].remedy


def test_a_node_without_a_cluster_identity_yet_belongs_to_the_cluster() -> None:
    assert not bad(seen(answer(1), answer(2), answer(3, identity=0)))


def test_without_a_majority_the_number_of_needed_nodes_is_reported() -> None:
    alone = answer(1, leader=0, role="candidate", unheard=[2, 3])
    found = bad(seen(alone, UNREACHED, UNREACHED))
    assert [finding.check for finding in found] == ["endpoints", "endpoints", "leader"]
    assert "1 of 3 nodes answer, and 2 are needed" in found[2].text


def test_a_majority_without_a_leader_is_a_fault() -> None:
    only(seen(*[answer(node, leader=0) for node in PLACES]), FAULT, "leader", "though 3 of 3 nodes answer")


def test_a_node_that_follows_another_leader_is_reported() -> None:
    late = answer(3, leader=2, ballot=Ballot(2, 2))
    finding = only(seen(answer(1), answer(2), late), WARNING, "leader", "node 1 leads, but node 3 follows node 2")
    assert finding.node == 3


def test_closed_ports_between_nodes_are_reported() -> None:
    what = seen(answer(1), answer(2, closed=[3]), answer(3))
    only(what, FAULT, "peers", "node 2 cannot connect to node 3 at tcp://h3:7411, port 7413", "--cluster of node 2")
    what = seen(answer(1), answer(2, closed=[3], epoch=1), answer(3))
    assert "member update 3 ENDPOINT" in only(what, FAULT, "peers", "node 2 cannot connect to node 3").remedy
    only(seen(answer(1, unheard=[2]), answer(2), answer(3)), FAULT, "peers", "node 1 does not hear node 2")


def test_a_broken_connection_between_two_nodes_is_reported_once() -> None:
    only(seen(answer(1, unheard=[2]), answer(2, closed=[1]), answer(3)), FAULT, "peers", "node 2 cannot connect")


def test_missing_connections_of_a_node_that_has_just_started_are_no_fault() -> None:
    what = seen(answer(1, unheard=[3], closed=[3]), answer(2), answer(3, uptime_us=2_000_000, unheard=[1, 2]))
    only(what, WARNING, "peers", "node 3 started 2.0s ago", "restarts again and again")


def test_a_closed_feed_is_a_warning() -> None:
    what = seen(answer(1), answer(2), answer(3), feeds=(PLACES[1], PLACES[3]))
    only(what, WARNING, "feed", "watches notice changes late", "open port 7415")


def test_a_node_of_the_former_release_gets_a_warning_to_upgrade_it() -> None:
    old = dataclasses.replace(as_first_release(answer(2, version="0.1.0")), counters=(Counter("journal_commits", 5),))
    found = bad(seen(answer(1), old, answer(3)))
    assert [(finding.level, finding.check) for finding in found] == [(WARNING, "releases")] * 2
    assert "node 2 runs release 0.1.0, which does not report" in found[0].text
    assert "nodes 1 and 3: 0.2.0; node 2: 0.1.0" in found[1].text


def test_a_whole_cluster_of_the_former_release_gets_only_warnings() -> None:
    old = [dataclasses.replace(as_first_release(answer(node, version="0.1.0")), counters=()) for node in PLACES]
    assert {(finding.level, finding.check) for finding in bad(seen(*old))} == {(WARNING, "releases")}


@pytest.mark.parametrize(
    ("counter", "level", "check", "words"),
    [
        ({"disk_free_bytes": 0}, FAULT, "disks", "0 MiB left; the node ends when it is full; free some space"),
        ({"disk_free_bytes": 500 * 1024**2}, WARNING, "disks", "500 MiB left; a snapshot can take 1.0 GiB"),
        ({"journal_commit_us": 80_000}, WARNING, "disks", "journal of node 2 takes 80ms"),
        ({"journal_commit_us": 900_000}, FAULT, "disks", "journal of node 2 takes 900ms"),
        ({"connections_open": 900}, WARNING, "descriptors", "900 connections, and may open 1024 files; raise"),
        ({"wall_clock_ms": COUNTERS["wall_clock_ms"] - 90_000}, WARNING, "clocks", "of node 2 is 1m30s slow"),
    ],
)
def test_problems_of_a_nodes_machine_are_reported(counter: dict[str, int], level: str, check: str, words: str) -> None:
    assert only(seen(answer(1), answer(2, **counter), answer(3)), level, check, words).node == 2


def test_a_descriptor_shortage_and_a_full_state_are_reported() -> None:
    counters = (*answer(2).counters, Counter("descriptors_short", 1))
    only(seen(answer(1), answer(2, counters=counters), answer(3)), FAULT, "descriptors", "no file descriptors for")
    counters = (*answer(2).counters, Counter("state_bytes", limits.STATE_BYTES_MAX - 1))
    only(seen(*[answer(node, counters=counters) for node in PLACES]), FAULT, "progress", "511 MiB of at most 512 MiB")


def test_a_node_that_is_far_behind_is_reported() -> None:
    what = seen(answer(1, chosen_upto=9_000, applied_upto=9_000), answer(2, applied_upto=8_990), answer(3))
    only(what, WARNING, "progress", "node 3 is 8930 log entries behind")


def test_a_replacement_is_told_its_command_and_its_peers_are_not_blamed() -> None:
    new = answer(2, unheard=[1, 3], joined_as=99, incarnation=99, applied_upto=0, identity=0, leader=0)
    waits, spare = bad(seen(answer(1, unheard=[2]), new, answer(3, unheard=[2])))
    assert (waits.level, waits.check, waits.condition) == (FAULT, "members", "waiting_for_admission")
    assert "`lessor member replace 2`" in waits.text
    assert spare.condition == "no_spare"


def test_a_condition_of_a_later_release_is_shown_in_its_own_words() -> None:
    later = answer(2, incarnation=5, conditions=(Condition("on_fire", "alarming", 2, "node 2 is on fire", "run"),))
    only(seen(answer(1), later, answer(3)), WARNING, "nodes", "node 2 is on fire; run")


def with_rates(*rates: float, took_ns: int = 1_000_000) -> Seen:
    """Two status queries, two seconds apart, of nodes with these clock rates. The first answers took `took_ns`."""
    now = seen(*[answer(node) for node, _ in zip(PLACES, rates, strict=False)])
    before = tuple(
        dataclasses.replace(
            node,
            answer=answer(number, uptime_us=COUNTERS["uptime_us"] - round(2_000_000 * rate)),
            asked_ns=node.asked_ns - 2 * S - took_ns,
            answered_ns=node.asked_ns - 2 * S,
        )
        for number, (node, rate) in enumerate(zip(now.nodes, rates, strict=False), 1)
    )
    return dataclasses.replace(now, earlier=before)


def test_a_clock_at_a_wrong_rate_is_a_fault() -> None:
    assert not bad(with_rates(1.0003, 1.0, 0.9995))
    only(with_rates(1.0, 1.03, 1.0), FAULT, "clocks", "the clock of node 2 runs 2.9 % too fast")
    only(with_rates(1.0, 1.0, 0.98), FAULT, "clocks", "the clock of node 3 runs 2 % too slow")


def test_if_all_clocks_differ_in_the_same_way_the_clock_of_this_machine_is_wrong() -> None:
    only(with_rates(1.02, 1.02, 1.02), FAULT, "clocks", "the clock of this machine runs 1.9 % too slow")
    what = seen(answer(1), answer(2), answer(3))
    what = dataclasses.replace(what, wall_ns=what.wall_ns + 5 * S)
    only(what, WARNING, "clocks", "the wall clock of this machine is 5.0s fast")


def test_slow_answers_are_not_used_to_check_clocks() -> None:
    assert not bad(with_rates(1.0, 1.03, 1.0, took_ns=S))


def test_the_clock_of_a_node_restarted_between_the_queries_is_not_checked() -> None:
    what = with_rates(1.0, 1.0, 1.0)
    again = dataclasses.replace(what.nodes[1], answer=answer(2, uptime_us=consensus.SETTLED_US))
    assert not bad(dataclasses.replace(what, nodes=(what.nodes[0], again, what.nodes[2])))


# --- real nodes ------------------------------------------------------------------------------------------------------


@pytest.fixture
def ask(run: Run, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Done]:
    """Run `lessor doctor`, without waiting for nodes to settle, and without judging the disks of this machine."""
    monkeypatch.setattr(consensus, "SETTLED_US", 0)
    monkeypatch.setattr(
        "lessor.cli.commands.doctor.model.diagnose_cluster",
        lambda responses: tuple(each for each in diagnose_cluster(responses) if not each.name.startswith("disk_")),
    )
    return lambda endpoints, *words: run("doctor", "--endpoints", endpoints, *words)


@contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.deep
@pytest.mark.system
def test_real_clusters_with_all_nodes_one_down_and_no_majority(ask: Callable[..., Done]) -> None:
    with LocalCluster(3) as cluster, closing(ReservedPorts(1)) as ports:
        cluster.start()

        def told(endpoints: str, code: int, *words: str) -> None:
            """Wait until the output has these words: answers may be late, and nodes notice failures after a moment."""

            def said() -> Done | None:
                done = ask(endpoints, "--strict", "--request-timeout", "5")
                return done if done.code == code and all(word in done.out for word in words) else None

            until(said, f"it says {words}", timeout=120)

        told(cluster.endpoints, exit_codes.OK, "leads, and nodes 1, 2 and 3 agree", "all is well")
        told(cluster.endpoint_of[1], exit_codes.OK, "3 nodes can be reached", "all is well")
        wrong = f"tcp://127.0.0.1:{ports.bases[0]}"
        told(f"{cluster.endpoint_of[1]},{wrong}", exit_codes.FAILED, f"{wrong} does not answer", "no member")
        cluster.kill(3)
        told(cluster.endpoints, exit_codes.FAILED, "node 3 does not answer", "only 2 of 3 nodes run")
        with paused(cluster.pid_of(2)):
            told(cluster.endpoints, exit_codes.FAILED, "no leader is known: 1 of 3 nodes answer", "3 faults")


def test_json_has_the_findings_and_the_nodes(service: str, ask: Callable[..., Done]) -> None:
    done = until(lambda: found if (found := ask(service, "--json")).code == 0 else None, "it is well")
    assert set(done.json) == {"healthy", "faults", "warnings", "findings", "nodes"}
    assert done.json["healthy"] is True
    assert set(done.json["findings"][0]) == {"level", "check", "text", "remedy", "node", "endpoint", "condition"}
    (node,) = done.json["nodes"]
    member = {"node": 1, "endpoint": service, "heard": True, "unreached": [], "joined_as": 0}
    assert [{key: each[key] for key in member} for each in node["members"]] == [member]


def test_doctor_changes_nothing(service: str, client: lessor.Client, ask: Callable[..., Done]) -> None:
    before = client.revision()
    ask(service)
    assert client.revision() == before
