"""The peer policy: whose packets a node accepts, where it sends, and when it yields to an older cluster (P1, P11)."""

from dataclasses import replace
from itertools import product

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot, first_ballot
from lessor.core.members.membership import resolve_membership
from lessor.core.members.peer_policy import ESTABLISHED, JOINING, NodeSettings, Origin, PeerPolicy, SenderKind
from lessor.core.state.records import StateHeader
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import (
    Accepted,
    Fetch,
    Fetched,
    FetchSnapshot,
    HeartbeatResponse,
    LaterEpoch,
    PeerHello,
    Promise,
    SnapshotChunk,
)

ENDPOINTS = {1: "tcp://a:1", 2: "tcp://b:1", 3: "tcp://c:1"}
RECORDED = Members(0, tuple(Voter(node, "", 11 * node) for node in ENDPOINTS))
OURS = 5


def node1(members=None, *, roster=None, joined=False, cluster=OURS, endpoints=ENDPOINTS):
    policy = PeerPolicy(NodeSettings(1, "test", "0", endpoints, incarnation=11, joined=joined), roster)
    policy.cluster = cluster
    policy.change_members(resolve_membership(members or Members(), tuple(endpoints), 1, 11, joined=joined))
    return policy


def test_only_the_recorded_data_directory_counts_as_a_member_regardless_of_first_contact():
    policy = node1(RECORDED, roster={2: 23})
    for node, incarnation, cluster, joined, alike in product(
        range(5), (0, 11, 22, 23), (0, OURS, 6), *[(False, True)] * 2
    ):
        verdict = policy.classify(Origin(node, incarnation, cluster, joined, alike))
        assert (verdict is SenderKind.MEMBER) == ((node, incarnation) == (2, 22) and cluster != 6)
        assert verdict in (SenderKind.MEMBER, SenderKind.UNKNOWN_INCARNATION, SenderKind.FOREIGN)


def test_first_contact_counts_only_for_a_founder_that_is_not_on_record():
    roster = {}
    policy = node1(roster=roster, cluster=0)
    assert policy.classify(Origin(2, 22, joined=True)) is SenderKind.UNKNOWN_INCARNATION, "it waits to be admitted"
    assert policy.classify(Origin(2, 22, same_config=False)) is SenderKind.FOREIGN
    assert policy.classify(Origin(2, 0)) is SenderKind.UNKNOWN_INCARNATION
    assert policy.classify(Origin(2, 22)) is SenderKind.FIRST_CONTACT
    roster[2] = 22
    assert [policy.classify(Origin(2, item)) for item in (22, 23)] == [
        SenderKind.MEMBER,
        SenderKind.UNKNOWN_INCARNATION,
    ]


def test_the_new_node_of_a_planned_change_may_copy_the_log_but_not_vote():
    policy, new = node1(RECORDED), Origin(2, 77, joined=True)
    policy.plan(Members(1, (Voter(1, "tcp://a:1", 11), Voter(2, "tcp://d:1", 77, 1))))
    assert policy.classify(new) is SenderKind.NON_VOTER
    assert policy.classify(Origin(2, 22)) is SenderKind.MEMBER
    assert policy.classify(Origin(2, 77, cluster=6, joined=True)) is SenderKind.FOREIGN
    ballot = Ballot(1, 1)
    votes = (Accepted(ballot, 2, 1), Promise(ballot, 2, 1, (), 0, 0), HeartbeatResponse(ballot, 2, 0))
    assert not any(map(SenderKind.NON_VOTER.allows, votes))
    assert all(map(SenderKind.NON_VOTER.allows, (Fetch(2, 1), FetchSnapshot(2, 0, 0))))
    policy.plan(Members())
    assert policy.classify(new) is SenderKind.UNKNOWN_INCARNATION


def test_a_joining_node_stays_bound_to_the_first_cluster_across_a_restart():
    policy = node1(joined=True, cluster=0)
    assert policy.classify(Origin(2, 22)) is SenderKind.UNINITIALIZED
    assert policy.classify(Origin(7, 77, OURS, same_config=False)) is SenderKind.CATCH_UP_SOURCE
    assert policy.classify(Origin(2, 22, 6)) is SenderKind.FOREIGN
    assert node1(joined=True, cluster=0, roster={JOINING: OURS}).classify(Origin(2, 22, 6)) is SenderKind.FOREIGN


def test_packets_go_to_the_stored_and_the_configured_address_of_members_only():
    stored = Members(1, (Voter(1, "tcp://a:1", 11), Voter(2, "tcp://x:1", 22), Voter(4, "tcp://d:1", 44, 1)))
    policy = node1(stored)
    assert policy.routes == {2: ("tcp://x:1", "tcp://b:1"), 4: ("tcp://d:1",)}


def test_an_invalid_address_that_an_earlier_release_has_stored_is_skipped():
    assert node1(Members(1, (Voter(1, "tcp://a:1"), Voter(2, "b:1", 22, 1)))).routes == {2: ("tcp://b:1",)}


def test_a_newly_founded_cluster_yields_only_to_an_older_one():
    policy = node1(Members(0, (Voter(1, "", 11),)), endpoints={1: "tcp://a:1"})
    policy.clock_ms = 900
    assert [policy.must_yield(age_ms) for age_ms in (899, 901, ESTABLISHED)] == [False, True, True]


@pytest.mark.parametrize(
    ("members", "joined", "clock_ms"),
    [
        pytest.param(Members(0, (Voter(1, "", 11),)), False, limits.PROVISIONAL_MS, id="old enough"),
        pytest.param(RECORDED, False, 0, id="three founders have met"),
        pytest.param(Members(1, (Voter(1, "tcp://a:1", 11),)), False, 0, id="changed by an operator"),
        pytest.param(Members(), True, 0, id="waits"),
    ],
)
def test_no_message_from_a_non_member_stops_an_established_cluster(members, joined, clock_ms):
    policy = node1(members, joined=joined)
    policy.clock_ms = clock_ms
    assert not policy.must_yield(ESTABLISHED)


def test_a_removed_node_may_still_copy_the_change_that_removed_it():
    policy = node1(RECORDED)
    policy.change_members(resolve_membership(Members(1, RECORDED.voters[:2]), (), 1, 11, joined=False))
    assert [policy.classify(Origin(3, item, OURS)) for item in (33, 34)] == [
        SenderKind.NON_VOTER,
        SenderKind.FOREIGN,
    ]


@pytest.mark.parametrize(
    ("header", "gives_way"),
    [
        pytest.param(StateHeader(version=4, last_token=2**60), True, id="lessor init"),
        pytest.param(StateHeader(version=4, last_session=limits.RESTORE_COUNTER_GAP), False, id="restored"),
        pytest.param(StateHeader(version=3), False, id="of an earlier release"),
    ],
)
def test_a_newly_initialized_single_node_also_yields(header, gives_way):
    policy = node1(Members(1, (Voter(1, "tcp://a:1", 11, 1),)), joined=True)
    policy.update_cluster(header)
    assert policy.must_yield(ESTABLISHED) is gives_way


def test_a_founder_without_an_identity_accepts_a_known_peer_whose_membership_has_changed():
    policy = node1(roster={2: 22}, cluster=0)
    assert policy.classify(Origin(2, 22, OURS, same_config=False)) is SenderKind.MEMBER
    for other in (
        Origin(2, 22, same_config=False),
        Origin(2, 23, OURS, same_config=False),
        Origin(3, 33, OURS, same_config=False),
    ):
        assert policy.classify(other) is SenderKind.FOREIGN


def test_a_known_founder_without_an_identity_is_accepted_after_this_node_has_updated_its_options():
    """P12: it has missed the upgrade and a change, and cannot take a new member list until it has caught up."""
    policy = node1(roster={2: 22})
    assert policy.classify(Origin(2, 22, same_config=False)) is SenderKind.MEMBER
    for other in (Origin(2, 23), Origin(3, 33), Origin(2, 22, 6)):
        assert policy.classify(replace(other, same_config=False)) is SenderKind.FOREIGN


@pytest.mark.parametrize("node", [3, 4], ids=["a replacement", "an added node"])
def test_chosen_entries_but_no_votes_are_accepted_from_an_unknown_node_in_a_later_epoch(node):
    """P12: it may be the only running node that knows of the change."""
    policy, ballot = node1(RECORDED), first_ballot(1)
    kind = policy.classify(Origin(node, 77, OURS, joined=True, epoch=1))
    assert all(map(kind.allows, (Fetched(node, (), 0), SnapshotChunk(node, 5, 0, 1, b"x"))))
    assert not any(map(kind.allows, (Accepted(ballot, node, 1), Promise(ballot, node, 1, (), 0, 0), Fetch(node, 1))))
    for cluster in (0, 6):
        assert not policy.classify(Origin(node, 77, cluster, joined=True, epoch=1)).allows(Fetched(node, (), 0))


def test_a_node_in_a_later_epoch_is_tried_at_its_announced_address_until_that_epoch_is_reached():
    policy, hello = node1(RECORDED), PeerHello("test", 1)
    for cluster, epoch in ((6, 1), (OURS, 0)):
        assert policy.receive_hello(Origin(4, 44, cluster, epoch=epoch, addresses=("tcp://d:1",)), hello) is None
    assert 4 not in policy.routes
    origin = Origin(4, 44, OURS, epoch=1, addresses=("tcp://d:1", "invalid"))
    assert policy.receive_hello(origin, hello) == LaterEpoch(4, 1)
    assert policy.routes[4] == ("tcp://d:1",)
    policy.change_members(resolve_membership(Members(1, RECORDED.voters), (), 1, 11, joined=False))
    assert 4 not in policy.routes


def test_a_founder_without_an_identity_learns_from_a_cluster_that_knows_its_data_directory():
    policy, origin = node1(cluster=0), Origin(4, 44, OURS, joined=True, same_config=False, epoch=1)
    for incarnation in (0, 12):
        assert policy.receive_hello(origin, PeerHello("test", 1, incarnation)) is None
        assert policy.classify(origin) is SenderKind.FOREIGN
    assert policy.receive_hello(origin, PeerHello("test", 1, 11)) == LaterEpoch(4, 1)
    assert policy.classify(origin) is SenderKind.AHEAD


def test_a_peer_that_has_missed_a_replacement_does_not_make_the_new_node_look_replaced():
    policy = node1(Members(2, RECORDED.voters))
    origins = [Origin(2, 22, cluster, epoch=epoch) for cluster, epoch in ((OURS, 1), (OURS, 2), (OURS, 3), (6, 1))]
    assert [policy.is_incarnation_mismatch(origin, "test", 1, 10) for origin in origins] == [False, True, True, True]
