"""Conditions diagnosed from the status of one node or of several."""

import re
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.diagnostics.conditions import ConditionKind, find_outage, prevents_readiness
from lessor.core.diagnostics.diagnosis import (
    RIVAL_CLUSTER_HINT,
    Observations,
    Vitals,
    diagnose_cluster,
    diagnose_node,
    find_empty_replica,
    has_confirmed_leader,
)
from lessor.core.diagnostics.maintenance import find_stop_blocker
from lessor.core.diagnostics.releases import STATE_VERSIONS, describe_old_release
from lessor.core.effects import Role
from lessor.core.errors import LessorError
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.requests import Counter, MemberStatus, StatusResponse

from ...docs.manual import manual_text
from ...support.tiers import mostly_slow

MIB = 1024 * 1024
HUNG = Vitals(unresponsive=((Role.ACCEPTOR, 7),))
EMPTY: dict[str, Any] = {"joined_as": 99, "incarnation": 99, "applied_upto": 0, "identity": 0, "epoch": 0, "leader": 0}
EMPTY["state_version"] = versions.FIRST


def status(node: int = 1, *, size: int = 3, unheard: tuple[int, ...] = (), **changes: Any) -> StatusResponse:
    """Return the status of a healthy member, with overrides for fields, observations and counters."""
    members = tuple(MemberStatus(n, f"tcp://h{n}:1", n not in unheard, (), 10 + n, 10 + n) for n in range(1, size + 1))
    fields = {name: changes.pop(name) for name in list(changes) if hasattr(StatusResponse, name)}
    observed = Observations(**{name: changes.pop(name) for name in list(changes) if hasattr(Observations, name)})
    counters = tuple(Counter(*item) for item in ({"uptime_us": 60_000_000} | changes).items())
    healthy = StatusResponse(
        1, node, "lessor", "0", "follower", Ballot(3, 1), 1, "", 70, 70, 1_000, 0, 0, 0, 0, counters,
        identity=77, members=members, joined_as=10 + node, incarnation=10 + node, epoch=1,
        state_version=versions.LATEST,
    )  # fmt: skip
    changed = replace(healthy, **fields)
    return replace(changed, conditions=diagnose_node(changed, observed))


def cluster_conditions(*statuses: StatusResponse | None) -> list[tuple[str, int]]:
    responses = {f"tcp://h{number}:1": each for number, each in enumerate(statuses, 1)}
    return [(condition.name, condition.node) for condition in diagnose_cluster(responses)]


NODE_CASES = [
    ({"vitals": Vitals(starting=True), "leader": 0}, "starting", "node 1 is starting"),
    ({"vitals": HUNG, "size": 5}, "role_unresponsive", "for 7 s: the disk or database holding its journal is hung"),
    ({"vitals": Vitals(new_leader=True)}, "new_leader", "node 1 has only just become the leader"),
    ({"busiest_clients": ("batch (900)",)}, "overloaded", "batch"),
    ({"vitals": Vitals(expiry_lag_ms=200)}, "expiry_lagging", "200 ms/s"),
    ({"reached_quotas": (("shop", "claims"),)}, "quota_reached", "key 'shop' has reached its --claims quota"),
    ({"reached_quotas": (("shop", "claims"),)}, "quota_reached", "`lessor doctor` to see whether marks"),
    ({"backlog_ms": 3_500}, "expiry_lagging", "ending them for 3 s"),
    ({"vitals": Vitals(behind=True), "applied_upto": 60}, "catching_up", "60 of 70 slots"),
    (
        {"vitals": Vitals(behind=True), "snapshot_received_bytes": 10**6, "snapshot_total_bytes": 4 * 10**6},
        "catching_up",
        "has received 25% (1.0 of 4.0 MB) of a snapshot",
    ),
    (
        {"vitals": Vitals(behind=True), "leases_wal_bytes": 200 * MIB}
        | {"snapshot_installed_slices": 9, "snapshot_installed_percent": 60},
        "installing",
        "node 1 is installing a snapshot: 60% done",
    ),
    (EMPTY | {"is_being_admitted": True, "snapshot_total_bytes": 10**6}, "joining", "has received 0%"),
    (EMPTY, "waiting_for_init", "`lessor init`"),
    (EMPTY | {"members": (MemberStatus(1, "", True, (), 0, 0),)}, "waiting_for_init", "locks may still be held"),
    (EMPTY | {"contacted": True}, "waiting_for_admission", "`lessor member replace 1`"),
    (EMPTY | {"contacted": True}, "waiting_for_admission", "`lessor member add 1 ENDPOINT`"),
    ({"node": 4, "is_removed": True}, "removed", "`lessor member add 4 ENDPOINT`"),
    ({"mismatch_reported_by": 2}, "incarnation_mismatch", "node 2 has a different data directory on record for node 1"),
    ({"configured": ((2, "tcp://new:1"),)}, "address_mismatch", "`lessor member update 2 tcp://new:1`"),
    ({"configured": ((1, ""),)}, "address_mismatch", "restart it with --node-id 1 --cluster 1=tcp://h1:1,2="),
    ({"leader": 0}, "no_leader", "though 3 of 3 nodes were seen in the last few seconds"),
    ({"unheard": (5,), "size": 5}, "member_down", "member node 5 is unreachable at tcp://h5:1"),
    ({"closed_until_ms": 3_500}, "paused_after_restore", "for up to 3 s"),
    ({"state_bytes": limits.STATE_BYTES_MAX - 1_000}, "state_full", "511 MiB of 512 MiB"),
    ({"state_bytes": 450 * MIB}, "state_nearly_full", "450 MiB"),
    ({"state_bytes": 450 * MIB, "mark_bytes": 400 * MIB}, "state_nearly_full", "mostly marks"),
    ({"marks": limits.MARKS_MAX, "permits": 900}, "state_full", "including 900 permits of rate limits"),
    ({"disk_free_bytes": 0}, "disk_full", "0 MiB left"),
    ({"disk_free_inodes": 0}, "disk_full", "0 inodes left"),
    ({"disk_free_bytes": 500 * MIB}, "disk_low", "500 MiB left"),
    ({"journal_commit_us": 900_000}, "disk_too_slow", "900ms"),
    ({"journal_commit_us": 80_000}, "disk_slow", "80ms"),
    ({"leases_wal_bytes": 25 * MIB, "state_bytes": 2 * MIB}, "wal_growing", "leases.db-wal of node 1 is 25 MiB"),
    ({"descriptors_short": 1}, "descriptors_exhausted", "LimitNOFILE"),
    ({"descriptors_max": 100, "connections_open": 90}, "descriptors_low", "90 connections"),
]


@pytest.mark.parametrize(("changes", "name", "fragment"), mostly_slow(NODE_CASES))
def test_a_node_reports_exactly_its_condition(changes: dict[str, Any], name: str, fragment: str) -> None:
    reported = status(**changes)
    (condition,) = reported.conditions
    assert condition.name == name
    assert fragment in str(condition)
    assert decode(encode(reported)) == reported


def test_healthy_nodes_have_no_conditions() -> None:
    assert status(leases_wal_bytes=300 * MIB, state_bytes=200 * MIB).conditions == ()
    assert cluster_conditions(status(1), status(2), status(3)) == []
    assert cluster_conditions(status(size=1)) == []


@pytest.mark.parametrize(("epoch", "remedy"), [(1, "keep it running"), (2, "stop it")])
def test_a_removed_node_may_be_stopped_only_once_a_member_knows_of_the_change(epoch: int, remedy: str) -> None:
    responses = {
        "tcp://h1:1": status(1, size=3 - epoch, epoch=epoch),
        "tcp://h2:1": status(2, size=1, epoch=2, is_removed=True),
    }
    (removed,) = [condition for condition in diagnose_cluster(responses) if condition.name == "removed"]
    assert removed.remedy.startswith(remedy)


@pytest.mark.parametrize("copied", [{}, {"applied_upto": 60, "identity": 77, "epoch": 1}])
def test_a_node_that_is_being_admitted_is_not_to_be_stopped(copied: dict[str, int]) -> None:
    new = status(3, **EMPTY | copied, is_being_admitted=True)
    assert all(map(prevents_readiness, new.conditions))
    assert cluster_conditions(new) == [("joining", 3)]
    members = status(1, unheard=(3,)), status(2, unheard=(3,))
    assert cluster_conditions(*members, new) == [("joining", 3), ("no_fault_tolerance", 0)]


@pytest.mark.parametrize("starting", [False, True])
@pytest.mark.parametrize(("node", "command"), [(3, "replace 3"), (4, "add 4 ENDPOINT")])
def test_a_failed_admission_is_to_be_repeated(node: int, command: str, *, starting: bool) -> None:
    new = status(node, joined_as=99, incarnation=99, vitals=Vitals(starting=starting))
    conditions = diagnose_cluster({"a": status(1, unheard=(node,)), "b": status(2, unheard=(node,)), "c": new})
    assert f"keep it running and run `lessor member {command}` again" in conditions[0].remedy
    assert starting or new.conditions == conditions[:1]
    assert not {"removed", "member_down"} & {condition.name for condition in conditions}


def test_a_replaced_node_that_still_lists_itself_can_be_stopped() -> None:
    assert cluster_conditions(status(1, epoch=2), status(4, size=4)) == [("removed", 4)]


def test_peers_are_not_reported_missing_before_they_have_had_time_to_connect() -> None:
    new = status(unheard=(2, 3), uptime_us=500_000)
    assert cluster_conditions(new) == []
    assert cluster_conditions(new, None) == [("member_down", 2), ("no_fault_tolerance", 0)]


def test_nodes_that_have_just_died_are_not_reported_as_seen() -> None:
    (condition,) = diagnose_cluster({"tcp://h1:1": status(leader=0), "tcp://h2:1": None, "tcp://h3:1": None})
    assert condition.name == "no_leader"
    assert str(condition).startswith("no leader is known, and there is no response from tcp://h2:1, tcp://h3:1;")


def test_only_a_long_outage_comes_with_a_recovery_hint() -> None:
    restarting = status(leader=0, unheard=(2, 3))
    assert "`lessor" not in str([restarting.conditions, diagnose_cluster({"a": restarting, "b": None})])
    alone = status(leader=0, unheard=(2, 3), vitals=Vitals(long_outage=True))
    assert "--from-data" in diagnose_cluster({"a": alone, "b": None})[0].remedy
    assert cluster_conditions(alone, None, None) == [("no_majority", 0), ("member_down", 2), ("member_down", 3)]
    assert "`lessor backup FILE --from-data DIR`" in alone.conditions[0].remedy


def test_a_wrong_data_directory_is_suggested_before_replacing_a_node() -> None:
    responses = {"tcp://h1:1": status(leader=0, unheard=(2, 3)), "tcp://h2:1": status(2, **EMPTY)}
    waiting = diagnose_cluster(responses)[0]
    assert waiting.name == "waiting_for_admission"
    assert waiting.remedy.startswith("if it has the wrong --data")
    assert "needs a majority" in waiting.remedy
    assert "member replace" not in str(waiting), "it could not succeed"


def test_hung_or_non_voting_nodes_do_not_count_as_spares() -> None:
    assert cluster_conditions(status(1), status(2), status(3, vitals=HUNG)) == [
        ("role_unresponsive", 3),
        ("no_fault_tolerance", 0),
    ]
    waits = status(3, **EMPTY)
    members = [status(node, unheard=(3,)) for node in (1, 2)]
    assert cluster_conditions(*members, waits) == [("waiting_for_admission", 3), ("no_fault_tolerance", 0)]
    assert "only 2 of 3 nodes can vote" in str(diagnose_cluster(dict(zip("abc", [*members, waits], strict=True))))
    assert cluster_conditions(status(leader=0, unheard=(2, 3)), None, waits)[:2] == [
        ("waiting_for_admission", 3),
        ("no_majority", 0),
    ]


def test_a_node_that_missed_its_removal_is_not_mistaken_for_a_lost_majority() -> None:
    stale = status(4, size=4, leader=0, unheard=(1, 2, 3))
    assert stale.conditions[0].name == "no_majority"
    assert cluster_conditions(*[status(node, epoch=2) for node in (1, 2, 3)], stale) == [("removed", 4)]


def test_empty_nodes_are_not_advised_to_found_a_cluster_if_one_has_contacted_them() -> None:
    assert cluster_conditions(status(1, **EMPTY), status(2, **EMPTY)) == [("waiting_for_init", 0)]
    assert cluster_conditions(status(1, **EMPTY), status(2, **EMPTY, contacted=True)) == [("waiting_for_admission", 2)]


def test_init_is_suggested_only_if_every_node_is_known_to_be_empty() -> None:
    responses = {f"tcp://h{node}:1": status(node, **EMPTY) for node in (1, 2, 3)}
    assert "`lessor init`" in diagnose_cluster(responses)[0].remedy
    assert "`lessor init`" not in diagnose_cluster(responses | {"tcp://h3:1": None})[0].remedy
    assert "`lessor init`" not in diagnose_cluster({"tcp://h1:1": responses["tcp://h1:1"]})[0].remedy


@pytest.mark.parametrize(("revision", "is_restored"), [(limits.RESTORE_COUNTER_GAP, True), (5, False)])
def test_separate_restores_are_recognized(revision: int, *, is_restored: bool) -> None:
    nodes = {str(n): status(n, identity=n, revision=revision, leader=0, mismatch_reported_by=3) for n in (1, 2)}
    assert ("separate runs of `lessor restore`" in diagnose_cluster(nodes)[0].remedy) == is_restored
    assert ("`lessor restore`" in nodes["1"].conditions[0].remedy) == is_restored


STOP_CASES = [
    ({}, ""),
    (None, "node 3 is down, has no vote or cannot be reached from here"),
    (EMPTY, "node 3 is down, has no vote or cannot be reached from here"),
    ({"vitals": HUNG}, "node 3 is not ready (role_unresponsive)"),
    ({"uptime_us": 1}, "node 3 has only just started"),
    ({"leader": 2, "ballot": Ballot(2, 2)}, "node 3 does not follow the leader"),
    ({"applied_upto": 69}, "node 3 is catching up"),
    ({"epoch": 0}, "node 3 is catching up"),
    ({"unheard": (2,)}, "the other nodes cannot reach each other; run `lessor doctor`"),
]


@pytest.mark.parametrize(("third", "reason"), STOP_CASES)
def test_a_node_can_be_stopped_only_if_a_majority_works_without_it(third: dict[str, Any] | None, reason: str) -> None:
    responses = {"a": status(1), "b": status(2), "c": None if third is None else status(3, **third)}
    assert find_stop_blocker(1, responses, 70) == (reason and f"2 other nodes are needed, but {reason}")
    assert find_stop_blocker(3, responses, 70) == ""


def test_five_nodes_can_spare_two_but_not_three() -> None:
    responses: dict[str, StatusResponse | None] = {str(node): status(node, size=5) for node in range(1, 5)}
    assert find_stop_blocker(1, responses, 70) == ""
    assert "3 other nodes are needed" in find_stop_blocker(1, responses | {"4": None}, 70)
    assert find_stop_blocker(1, {"a": None}, 0) == "no node is responding"


def test_every_pair_in_the_remaining_majority_must_be_connected() -> None:  # P12 promises nothing for less
    responses = {str(node): status(node, size=5) for node in range(1, 4)} | {"4": status(4, size=5, unheard=(3,))}
    assert "cannot reach each other" in find_stop_blocker(1, responses, 70)
    assert find_stop_blocker(1, responses | {"5": status(5, size=5)}, 70) == ""


@pytest.mark.parametrize(
    ("node", "changes", "error"),
    [
        (7, {}, "not a member"),
        (1, {"size": 2, "epoch": 2}, "needs every node"),
        (1, {"identity": 5}, "different clusters"),
        (1, {"revision": 5}, "different changes"),
    ],
)
def test_waiting_to_stop_a_node_fails_if_it_cannot_help(node: int, changes: dict[str, Any], error: str) -> None:
    with pytest.raises(LessorError, match=error):
        find_stop_blocker(node, {"a": status(1), "b": status(2, **changes)}, 70)


def test_a_cluster_wide_condition_is_reported_once_from_the_most_advanced_member() -> None:
    closed = [status(node, closed_until_ms=9_000, clock_ms=1_000 * node) for node in (1, 2, 3)]
    assert cluster_conditions(*closed) == [("paused_after_restore", 0)]
    assert cluster_conditions(status(1, applied_upto=71), *closed[1:]) == []


def test_conditions_that_only_show_across_several_nodes() -> None:
    assert cluster_conditions(None, None) == [("no_response", 0)]
    assert cluster_conditions(status(1), status(2, identity=78)) == [("two_clusters", 0)]
    assert cluster_conditions(status(1), status(2), status(3, leader=0)) == [("leader_mismatch", 3)]


def test_a_waiting_node_explains_an_outage_only_if_no_member_responds() -> None:
    waits = status(2, **EMPTY, contacted=True)
    assert find_outage(diagnose_cluster({"a": waits}), leader=0) == waits.conditions[0]
    assert find_outage(diagnose_cluster({"a": waits, "b": status(unheard=(2,))}), leader=1) is None


def test_every_condition_is_documented_with_its_level_and_readiness() -> None:
    text = manual_text()
    rows = re.findall(r"^\| `(\w+)` \| (fault|warning) \| (\w*) ?\|", text, re.MULTILINE)
    documented = {name: (level, ready == "no") for name, level, ready in rows}
    assert documented == {kind: (kind.level, prevents_readiness(kind.create(1, "", ""))) for kind in ConditionKind}


def test_a_node_that_a_restore_has_missed_is_recognized() -> None:
    nodes = {"1": status(1, identity=1, revision=limits.RESTORE_COUNTER_GAP), "2": status(2, identity=2, revision=5)}
    assert "install its part" in diagnose_cluster(nodes)[0].remedy


def test_two_single_servers_are_not_taken_for_restored_nodes() -> None:
    alone = {"members": (MemberStatus(1, "", True, (), 0, 11),), "revision": 18 * 10**14, "epoch": 0}
    (condition,) = diagnose_cluster({f"tcp://h{n}:1": status(identity=n, **alone) for n in (1, 2)})
    assert condition.name == "two_clusters"
    assert condition.remedy == f"correct --endpoints, or stop the wrong node. {RIVAL_CLUSTER_HINT}"


def test_an_empty_server_behind_the_same_name_as_one_with_data_is_a_second_cluster() -> None:
    single = (MemberStatus(1, "", True, (), 11, 11),)
    serving, empty = status(members=single), status(members=single, **EMPTY)
    found = find_empty_replica({"first": empty, "second": serving, "third": None})
    assert found is not None
    assert found.name == "two_clusters"
    assert "to second, which has the data, and to a second, empty server at first" in str(found)
    assert find_empty_replica({"first": empty, "second": empty}) is None
    assert find_empty_replica({"first": status(2, **EMPTY), "second": status()}) is None, "it is about to join"


@pytest.mark.parametrize("revision", [5, limits.RESTORE_COUNTER_GAP], ids=["original", "restored earlier"])
@pytest.mark.parametrize(("queried", "leader"), [((1, 2), 1), ((1, 2), 0), ((2,), 1)])
def test_a_majority_is_never_advised_to_give_up_its_state(revision: int, queried: tuple[int, ...], leader: int) -> None:
    nodes = {"3": status(3, identity=3, revision=limits.RESTORE_COUNTER_GAP, leader=0, unheard=(1, 2))}
    nodes |= {str(n): status(n, revision=revision, leader=leader, unheard=(3,)) for n in queried}
    (condition,) = diagnose_cluster(nodes)
    assert "`lessor member replace 3`" in condition.remedy
    assert "restore" not in condition.remedy


def test_a_member_of_another_working_cluster_is_not_advised_to_give_up_its_state() -> None:
    (condition,) = diagnose_cluster({"1": status(1), "2": status(2), "3": status(3, identity=3)})
    assert condition.remedy.startswith("correct --endpoints")


@pytest.mark.parametrize(("release", "is_old"), [("0.8.0", True), ("0.9.1", True), ("0.10.0", False), ("1.0", False)])
def test_a_new_node_whose_release_cannot_read_the_state_is_advised_to_upgrade(release: str, *, is_old: bool) -> None:
    nodes = {str(n): status(n, version="0.10.1", state_version=11) for n in (1, 2)}
    conditions = diagnose_cluster(nodes | {"3": status(3, **EMPTY, version=release)})
    assert ("upgrade" in conditions[0].remedy) == is_old


@pytest.mark.parametrize(("older", "newer"), list(pairwise(STATE_VERSIONS)))
def test_releases_are_not_ordered_as_text(older: str, newer: str) -> None:
    """As text, 0.10 comes before 0.9, and starts with 0.1."""
    for joining, running in ((older, newer), (newer, older)):
        member = status(1, version=f"{running}.0", state_version=STATE_VERSIONS[running])
        reason = describe_old_release(status(2, **EMPTY, version=f"{joining}.0"), member)
        assert bool(reason) == (joining == older and newer not in ("0.11", "0.12", "0.13", "0.14"))  # same version


def test_every_superseded_state_version_has_a_release() -> None:
    assert max(STATE_VERSIONS.values()) >= versions.LATEST - 1


def test_separate_servers_with_one_id_are_neither_initialized_nor_admitted() -> None:
    alone = {"members": (MemberStatus(1, "", True, (), 11, 11),)}
    empty = status(**EMPTY, **alone)
    for other in (status(**alone), status(**EMPTY | {"incarnation": 98}, **alone)):
        assert "separate server" in diagnose_cluster({"a": other, "b": empty})[0].cause
    assert "separate server" not in diagnose_cluster({"a": empty, "alias": empty})[0].cause


@pytest.mark.parametrize("total", ["revision", "last_token", "sessions", "held"])
@pytest.mark.parametrize("slot", [69, 70, 71])
def test_totals_that_no_single_log_explains_are_a_divergence(total: str, slot: int) -> None:
    nodes = [status(1, **{total: 5}), status(2, **{total: 5}), status(3, applied_upto=slot, **{total: 6})]
    has_diverged = slot == 70 or (slot == 69 and total in ("revision", "last_token"))
    assert cluster_conditions(*nodes) == [("diverged", 0)] * has_diverged


@pytest.mark.parametrize(("slot", "term"), [(slot, term) for slot in (69, 70, 71) for term in (4, 5, 6)])
def test_terms_that_do_not_rise_with_the_log_are_a_divergence(slot: int, term: int) -> None:
    counters = {"term_counter": term, "term_node": 1}
    nodes = [status(node, term_counter=5, term_node=1) for node in (1, 2)] + [status(3, applied_upto=slot, **counters)]
    has_diverged = (term == 4 and slot >= 70) or (term == 6 and slot <= 70)
    assert cluster_conditions(*nodes) == [("diverged", 0)] * has_diverged


NEXT_TERM = {"ballot": Ballot(4, 2), "leader": 2}


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        pytest.param([status(1), status(2)], True, id="a majority"),
        pytest.param([status(1, size=1)], True, id="one server"),
        pytest.param([status(1), status(2, **NEXT_TERM), status(3, **NEXT_TERM)], True, id="beside a deposed leader"),
        pytest.param([status(1)], False, id="the leader alone"),
        pytest.param([status(1), status(1)], False, id="the leader at two addresses"),
        pytest.param([status(2), status(3)], False, id="without the leader"),
        pytest.param([status(1, size=5), status(2, size=5)], False, id="two of five"),
        pytest.param([status(1), status(3, **NEXT_TERM)], False, id="a deposed leader"),
        pytest.param([status(1), status(3, leader=0)], False, id="an election"),
        pytest.param([status(1), status(3, ballot=Ballot(2, 1))], False, id="an earlier term"),
        pytest.param([status(1), status(2, identity=78)], False, id="another cluster"),
        pytest.param([status(1), status(4)], False, id="a non-member"),
        pytest.param([status(1), status(2, incarnation=99)], False, id="a replaced node"),
        pytest.param([status(1, members=())], False, id="unknown members"),
    ],
)
def test_a_leader_is_confirmed_only_by_a_majority_of_its_members(statuses, expected):
    assert has_confirmed_leader(statuses) is expected
