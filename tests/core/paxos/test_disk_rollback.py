"""Disk rollback detection in virtual time: a node must not vote if a peer has seen a later journal position."""

import random
from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import EPOCH_STEP, NO_BALLOT, Ballot, first_ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.paxos.rollback import (
    RANDOM_RANGE,
    UNKNOWN_POSITION,
    JournalRolledBack,
    PeerJournals,
    RollbackCheckingAcceptor,
    next_boot_id,
)
from lessor.core.wire import versions
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import (
    Accept,
    ExpiryDue,
    Heartbeat,
    InboundPositionQuery,
    JournalPosition,
    LaterEpoch,
    Membership,
    PeerLost,
    PositionQuery,
    PositionReport,
    Prepare,
    PreVote,
    Progress,
    Promise,
    Tick,
    Vote,
)

from ...sim.disk import Disk

STEP_MS = 5


class Node:
    """A node's disk, plus its cores while it is running."""

    def __init__(self) -> None:
        self.disk = Disk()
        self.up = False
        self.peer_journals = PeerJournals()
        self.cores: dict[Role, Any] = {}
        self.inboxes: dict[Role, list[Any]] = {}
        self.stopped: JournalRolledBack | None = None


class Cluster:
    """Nodes that step the production cores every 5 ms. Messages carry the sender's journal position."""

    def __init__(self, size: int = 3, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.now_ms = 0
        self.nodes = {number: Node() for number in range(1, size + 1)}
        self.in_flight: list[tuple[int, JournalPosition, Address, Any]] = []
        self.partitioned: set[int] = set()  # disconnected from all others
        self.stalled: set[int] = set()  # stalled processes
        self.chosen: dict[int, bytes] = {}
        self.conflicts: list[int] = []
        for number in self.nodes:
            self.start(number)

    def start(self, number: int) -> None:
        node, members, disk = self.nodes[number], tuple(self.nodes), self.nodes[number].disk
        state = disk.lease_state()
        disk.boot = 0
        node.peer_journals = PeerJournals()
        for peer, journal_position in disk.heard:
            node.peer_journals.observe(peer, journal_position)
        acceptor = RollbackCheckingAcceptor(
            number,
            members,
            disk.promised,
            list(disk.votes.values()),
            disk.truncated_upto,
            disk.watermark,
            state.applied_upto,
            boot_id=next_boot_id(disk.boots, self.rng.random()),
            boot_history=disk.boots,
            position=disk.position,
            peers=node.peer_journals,
            version=state.header.version,
        )
        learner = Learner(number, members, state)
        apply = learner._apply

        def checked_apply(vote: Vote, effects: Effects) -> None:
            if self.chosen.setdefault(vote.slot, vote.entry) != vote.entry:
                self.conflicts.append(vote.slot)
            apply(vote, effects)

        learner._apply = checked_apply  # type: ignore[method-assign]
        proposer = Proposer(number, members, acceptor.promised, state.applied_upto, state.header.version)
        node.cores = {Role.PROPOSER: proposer, Role.ACCEPTOR: acceptor, Role.LEARNER: learner}
        node.inboxes = {role: [] for role in node.cores}
        node.up, node.stopped = True, None
        recovered = acceptor.recover()
        disk.commit(recovered.writes)
        self.send(number, recovered.sends)

    def kill(self, number: int) -> None:
        """Kill a node; reachable peers notice at once."""
        self.nodes[number].up = False
        for other, node in self.nodes.items():
            if other != number and node.up:
                node.inboxes[Role.PROPOSER].append(PeerLost(number))

    def send(self, number: int, sends: list[Send]) -> None:
        """Queue a node's outgoing messages."""
        disk = self.nodes[number].disk
        for send in sends:
            to = send.to
            if isinstance(to, Address) and to.role in self.nodes[number].cores:
                votes = disk.boot and not self.core(number, Role.ACCEPTOR).is_checking
                journal_position = JournalPosition(disk.boot, disk.position) if votes else UNKNOWN_POSITION
                self.in_flight.append((number, journal_position, to, send.message))

    def run(self, for_ms: int, until: Callable[[], bool] = lambda: False) -> int:
        """Advance time until the condition holds, for at most `for_ms`; return the elapsed time."""
        start_ms = self.now_ms
        while self.now_ms < start_ms + for_ms and not until():
            self.now_ms += STEP_MS
            in_flight, self.in_flight = self.in_flight, []
            for sender, journal_position, to, message in in_flight:
                node = self.nodes[to.node]
                if not node.up or (sender != to.node and {sender, to.node} & self.partitioned):
                    continue
                current = sender == to.node or node.peer_journals.observe((sender, 0), journal_position)
                if isinstance(message, PositionQuery):
                    node.inboxes[to.role].append(InboundPositionQuery(sender, 0, message.boot))
                elif current:
                    node.inboxes[to.role].append(message)
            for number, node in self.nodes.items():
                for role in node.cores:
                    if node.up and number not in self.stalled:
                        self.step_role(number, role)
        return self.now_ms - start_ms

    def step_role(self, number: int, role: Role) -> None:
        """Step a role through its inbox, then commit and send."""
        node = self.nodes[number]
        batch, node.inboxes[role] = node.inboxes[role], []
        if role is Role.ACCEPTOR:
            cut = self.partitioned if number not in self.partitioned else self.nodes.keys()
            node.cores[role].connected = [other for other, peer in self.nodes.items() if peer.up and other not in cut]
        if role is Role.PROPOSER and self.now_ms % 50 == 0:
            batch.append(ExpiryDue())
        writes, sends = [], []
        try:
            for message in (*batch, Tick(self.now_ms, self.rng.random())):
                effects = node.cores[role].step(message)
                writes += effects.writes
                sends += effects.sends
        except JournalRolledBack as error:
            node.stopped = error
            self.kill(number)
            return
        if role is Role.LEARNER and writes:
            node.disk.save(node.cores[role].state, replaced=False)
        elif writes:
            node.disk.commit(writes)
        self.send(number, sends)

    def leaders(self) -> list[int]:
        return [number for number, node in self.nodes.items() if node.up and self.core(number).stage is Stage.LEADER]

    def core(self, number: int, role: Role = Role.PROPOSER) -> Any:
        return self.nodes[number].cores[role]

    def is_serving(self) -> bool:
        """Return whether a leader has had an entry of its own term chosen."""
        return any(self.core(number).applied_upto >= self.core(number).term.lead_slot > 0 for number in self.leaders())


@pytest.fixture(params=range(3))
def cluster(request: pytest.FixtureRequest) -> Cluster:
    """A cluster that has run for a while."""
    cluster = Cluster(seed=request.param)
    cluster.run(3_000)
    return cluster


def restore_older_copy(cluster: Cluster) -> tuple[int, int, int]:
    """Copy one node's disk, let it form a majority with the leader alone, then kill it and restore the copy.

    Return the leader, the restored node, and the third node, which was disconnected and has missed those votes.
    """
    (leader,) = cluster.leaders()
    other, third = (number for number in cluster.nodes if number != leader)
    copy = deepcopy(cluster.nodes[other].disk)
    cluster.partitioned = {third}
    cluster.run(2_000)
    cluster.kill(other)
    cluster.in_flight.clear()
    cluster.nodes[other].disk = copy
    return leader, other, third


@pytest.mark.slow
def test_a_node_with_an_older_copy_of_its_disk_stops_before_it_votes(cluster: Cluster) -> None:  # P1
    leader, other, _ = restore_older_copy(cluster)
    cluster.start(other)
    cluster.run(100)
    stopped = cluster.nodes[other].stopped
    assert stopped is not None
    assert stopped.peer == leader
    cluster.kill(leader)
    cluster.partitioned = set()
    cluster.run(4_000)
    cluster.start(leader)
    cluster.run(3_000)
    assert not cluster.conflicts
    assert cluster.is_serving()
    cluster.start(other)
    cluster.run(100)
    assert cluster.nodes[other].stopped, "it stays stopped"


@pytest.mark.slow
def test_the_node_can_restart_with_its_newest_disk(cluster: Cluster) -> None:
    """Messages that it sent while running on the older copy have no effect."""
    (leader,) = cluster.leaders()
    other = leader % 3 + 1
    copy = deepcopy(cluster.nodes[other].disk)
    cluster.run(1_000)
    cluster.kill(other)
    newest, cluster.nodes[other].disk = cluster.nodes[other].disk, copy
    cluster.start(other)
    cluster.run(100)
    assert cluster.nodes[other].stopped
    cluster.nodes[other].disk = newest
    cluster.start(other)
    cluster.run(1_000)
    assert cluster.nodes[other].up
    cluster.kill(leader)
    cluster.run(3_000, cluster.is_serving)
    assert cluster.is_serving()


@pytest.mark.deep
def test_without_the_comparison_two_values_are_chosen(monkeypatch: pytest.MonkeyPatch) -> None:
    """Demonstrate the failure that the tests above guard against."""
    monkeypatch.setattr(RollbackCheckingAcceptor, "_on_position_report", lambda *_: None)
    monkeypatch.setattr(limits, "POSITION_QUERY_TIMEOUT_MS", 0)
    monkeypatch.setattr(
        RollbackCheckingAcceptor, "is_checking", property(lambda _: False, lambda *_: None), raising=False
    )
    conflicts = 0
    for seed in range(2):
        cluster = Cluster(seed=seed)
        cluster.run(3_000)
        leader, other, _ = restore_older_copy(cluster)
        cluster.start(other)
        cluster.run(100)
        cluster.kill(leader)
        cluster.partitioned = set()
        cluster.run(4_000)
        cluster.start(leader)
        cluster.run(3_000)
        conflicts += bool(cluster.conflicts)
    assert conflicts == 2


@pytest.mark.slow
def test_a_peer_remembers_the_journal_after_its_own_restart(cluster: Cluster) -> None:  # P1
    leader, other, _ = restore_older_copy(cluster)
    cluster.kill(leader)
    cluster.start(leader)
    cluster.start(other)
    cluster.run(200)
    assert cluster.nodes[other].stopped


@pytest.mark.slow
def test_a_node_waits_for_a_briefly_stalled_peer(cluster: Cluster) -> None:  # P1
    leader, other, _ = restore_older_copy(cluster)
    cluster.partitioned = set()
    cluster.stalled = {leader}
    cluster.start(other)
    cluster.run(limits.POSITION_QUERY_CONNECTED_TIMEOUT_MS - 100)
    assert cluster.core(other, Role.ACCEPTOR).is_checking
    cluster.stalled = set()
    cluster.run(100)
    assert cluster.nodes[other].stopped
    assert not cluster.conflicts


@pytest.mark.slow
def test_a_node_does_not_wait_forever_for_a_peer_that_hangs(cluster: Cluster) -> None:
    (leader,) = cluster.leaders()
    other = leader % 3 + 1
    cluster.kill(other)
    cluster.stalled = {leader}
    cluster.start(other)
    assert cluster.run(10_000, lambda: not cluster.core(other, Role.ACCEPTOR).is_checking) < 1_500
    cluster.run(5_000, lambda: any(number != leader for number in cluster.leaders()))
    assert any(number != leader for number in cluster.leaders())


@pytest.mark.slow
def test_a_copy_from_before_the_upgrade_is_also_detected() -> None:
    cluster = Cluster()
    cluster.run(200)
    copies = {number: deepcopy(node.disk) for number, node in cluster.nodes.items()}
    cluster.run(4_000)
    other = cluster.leaders()[0] % 3 + 1
    cluster.kill(other)
    assert not copies[other].boots
    cluster.nodes[other].disk = copies[other]
    cluster.start(other)
    cluster.run(3_000)
    assert cluster.nodes[other].stopped


@pytest.mark.slow
def test_a_cluster_can_restart_from_simultaneous_copies_of_all_disks(cluster: Cluster) -> None:
    copies = {number: deepcopy(node.disk) for number, node in cluster.nodes.items()}
    cluster.run(2_000)
    for number, copy in copies.items():
        cluster.kill(number)
        cluster.nodes[number].disk = copy
    cluster.in_flight.clear()
    cluster.chosen.clear()
    for number in copies:
        cluster.start(number)
    cluster.run(3_000, cluster.is_serving)
    assert cluster.is_serving()
    assert all(node.up for node in cluster.nodes.values())


@pytest.mark.slow
def test_a_peer_that_responds_late_still_stops_the_node(cluster: Cluster) -> None:
    leader, other, _ = restore_older_copy(cluster)
    cluster.kill(leader)
    cluster.partitioned = set()
    cluster.start(other)
    cluster.run(3_000, cluster.is_serving)
    assert cluster.nodes[other].up, "no running node could know"
    cluster.kill(other)
    cluster.start(other)
    cluster.run(300)
    assert cluster.nodes[other].up
    cluster.start(leader)
    cluster.run(limits.POSITION_QUERY_RETRY_MS + 100)
    assert cluster.nodes[other].stopped


@pytest.mark.parametrize(("size", "down"), [(1, 0), (2, 0), (3, 0), (3, 1), (5, 2)])
@pytest.mark.deep
def test_comparing_does_not_delay_nodes_that_start_together(
    size: int, down: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stopped node delays nobody for longer than the first election."""

    def start_all(seed: int) -> int:
        cluster = Cluster(size, seed)
        cluster.run(1_500)
        for number in cluster.nodes:
            cluster.kill(number)
        cluster.in_flight.clear()
        for number in list(cluster.nodes)[down:]:
            cluster.start(number)
        return cluster.run(5_000, cluster.is_serving)

    took = [start_all(seed) for seed in range(4)]
    monkeypatch.setattr(
        RollbackCheckingAcceptor, "is_checking", property(lambda _: False, lambda *_: None), raising=False
    )
    before = [start_all(seed) for seed in range(4)]
    assert max(took) < 5_000
    assert sum(took) <= sum(before) + 4 * 3 * STEP_MS


# --- one acceptor ----------------------------------------------------------------------------------------------------


def acceptor(*boots: JournalPosition, version: int = versions.LATEST, members: tuple[int, ...] = (1, 2, 3)) -> Any:
    """Return the acceptor of node 1 after the given earlier boots."""
    boot = next_boot_id(boots, 0.5)
    return RollbackCheckingAcceptor(
        1, members, boot_id=boot, boot_history=boots, position=9, peers=PeerJournals(), version=version
    )


def queried_nodes(effects: Effects) -> list[int]:
    """Return the nodes that are sent a position query."""
    return [
        send.to.node
        for send in effects.sends
        if isinstance(send.message, PositionQuery) and isinstance(send.to, Address)
    ]


def test_requests_deferred_during_the_comparison_get_a_response_afterwards() -> None:
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    assert one.recover().writes
    assert queried_nodes(one.step(Tick(0))) == [2, 3]
    assert not one.step(Prepare(Ballot(5, 2), 1)).sends
    assert not one.step(Accept(Ballot(5, 2), 1, b"x", 0)).writes
    assert not one.step(PositionReport(2, one.boot_id, (JournalPosition(RANDOM_RANGE, 9),))).sends
    effects = one.step(PositionReport(3, one.boot_id, ()))
    assert effects.writes
    assert {type(send.message).__name__ for send in effects.sends} >= {"Promise", "Accepted"}
    assert one.wake_at_ms is None


def test_a_response_for_an_earlier_boot_is_ignored() -> None:  # a forged or late message must not stop a node
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(Tick(0))
    one.step(PositionReport(2, one.boot_id + 1, (JournalPosition(99 * RANDOM_RANGE, 9),)))
    one.step(PositionReport(7, one.boot_id, (JournalPosition(99 * RANDOM_RANGE, 9),)))
    assert one.is_checking
    with pytest.raises(JournalRolledBack, match="node 2 has observed commits"):
        one.step(PositionReport(2, one.boot_id, (JournalPosition(99 * RANDOM_RANGE, 9),)))


@pytest.mark.parametrize(
    ("accepts", "is_known"),
    [([], False), ([(1, 1, 0)], False), ([(1, 1, 0), (1, 2, 1)], True), ([(1, 1, 0), (2, 2, 1)], False)],
    ids=["no vote", "not chosen yet", "chosen", "chosen in another ballot"],
)
def test_a_rolled_back_node_says_whether_it_knows_that_its_vote_has_counted(accepts: list, *, is_known: bool) -> None:
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(PositionReport(2, one.boot_id, ()))
    one.step(Tick(0))
    one.step(Tick(60_000))
    for counter, slot, chosen_upto in accepts:
        assert one.step(Accept(Ballot(counter, 2), slot, b"x", chosen_upto)).writes
    with pytest.raises(JournalRolledBack) as caught:
        one.step(PositionReport(3, one.boot_id, (JournalPosition(99 * RANDOM_RANGE, 9),)))
    assert caught.value.was_in_majority is is_known


def membership(epoch: int, *voters: tuple[int, int], votes: bool = True) -> Membership:
    """Return a membership from pairs of a node and the epoch in which it joined."""
    members = tuple([Voter(node, f"tcp://n{node}:1", 10 * since, since) for node, since in voters])
    return Membership(epoch, tuple([node for node, _ in voters]), votes, members)


def test_a_starting_node_queries_the_current_members() -> None:  # P1
    """Its `--cluster` option may be long out of date."""
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.promised = first_ballot(3)  # its journal knows the last change
    one.step(membership(3, (1, 0), (4, 1), (5, 3)))
    one.recover()
    assert one.is_checking
    assert queried_nodes(one.step(Tick(0))) == [4, 5]


def test_a_newly_admitted_node_queries_all_members_before_it_votes() -> None:  # P1
    """Its disk may have been restored from a copy that predates its admission, and so lack the votes it cast since."""
    one = acceptor(version=versions.FIRST)
    one.step(membership(0, votes=False))
    one.recover()
    one.step(membership(1, (2, 0), (3, 0), votes=False))
    assert not queried_nodes(one.step(Tick(0)))
    assert not one.publishes_position
    assert one.step(membership(2, (1, 2), (2, 0), (3, 0))).writes
    assert queried_nodes(one.step(Tick(5))) == [2, 3]
    assert not one.step(Accept(Ballot(2 * EPOCH_STEP + 1, 2), 1, b"x", 0)).writes
    one.step(PositionReport(2, one.boot_id, ()))
    assert not one.publishes_position
    with pytest.raises(JournalRolledBack, match="node 3 has observed commits"):
        one.step(PositionReport(3, one.boot_id, (JournalPosition(2 * RANDOM_RANGE, 9),)))
    assert one.step(PositionReport(3, one.boot_id, ())).writes
    assert one.publishes_position


def test_a_node_queries_new_members_before_it_votes_with_them() -> None:  # P1
    """They may have joined before its disk was restored."""
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(Tick(0))
    one.step(PositionReport(2, one.boot_id, ()))
    one.step(PositionReport(3, one.boot_id, ()))
    assert one.publishes_position
    one.step(membership(1, (1, 0), (2, 0), (3, 1)))
    assert queried_nodes(one.step(Tick(5_000))) == [3]
    assert not one.step(Prepare(Ballot(EPOCH_STEP + 1, 2), 1)).sends
    assert one.step(PositionReport(3, one.boot_id, ())).sends


def test_a_node_that_is_no_voter_is_not_stopped_by_a_position_report() -> None:
    """It has no votes to lose."""
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(membership(1, (2, 0), (3, 0), votes=False))
    assert one.step(PositionReport(2, one.boot_id, (JournalPosition(99 * RANDOM_RANGE, 9),))) == Effects()
    assert not one.publishes_position


@pytest.mark.parametrize(("incarnation", "is_known"), [(20, True), (21, False)])
def test_a_removed_node_still_reports_what_it_has_observed(incarnation: int, *, is_known: bool) -> None:  # P1
    """An older copy of a disk names former members, and would take an empty report for permission to vote."""
    one, seen = acceptor(JournalPosition(RANDOM_RANGE, 0)), JournalPosition(RANDOM_RANGE, 9)
    one.recover()
    one.peer_journals.observe((2, 20), seen)
    one.step(membership(3, (2, 2), votes=False))
    [send] = one.step(InboundPositionQuery(2, incarnation, 2 * RANDOM_RANGE)).sends
    assert send.message.positions == ((seen,) if is_known else ())
    assert not one.peer_journals.is_stale((2, incarnation), seen.boot), "the query may have come from the copy"


def test_a_node_votes_as_soon_as_the_last_member_that_it_waits_for_is_removed() -> None:
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(PositionReport(2, one.boot_id, ()))
    assert not one.step(Prepare(Ballot(EPOCH_STEP + 1, 2), 1)).sends
    sends = one.step(membership(1, (1, 0), (2, 0))).sends
    assert [send.message.ballot for send in sends if isinstance(send.message, Promise)] == [Ballot(EPOCH_STEP + 1, 2)]
    assert one.publishes_position


def test_an_unreachable_new_member_delays_the_others_only_briefly() -> None:
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    one.step(Tick(0))
    one.step(PositionReport(2, one.boot_id, ()))
    one.step(Tick(1))  # a majority has responded
    one.step(PositionReport(3, one.boot_id, ()))
    one.step(membership(1, (1, 0), (2, 0), (3, 0), (4, 1)))
    one.step(Tick(5_000))
    one.step(Tick(4_999 + limits.POSITION_QUERY_TIMEOUT_MS))
    assert one.is_checking
    one.step(Tick(5_000 + limits.POSITION_QUERY_TIMEOUT_MS))
    assert not one.is_checking


def test_a_single_node_votes_without_comparing() -> None:
    one = acceptor(JournalPosition(RANDOM_RANGE, 0), members=(1,))
    one.recover()
    assert one.step(Prepare(Ballot(5, 1), 1)).sends
    assert not queried_nodes(one.step(Tick(0)))
    assert one.wake_at_ms is None


def test_with_nodes_of_older_releases_a_node_votes_without_comparing() -> None:
    one = acceptor(version=versions.FIRST)
    assert not one.recover().writes
    assert one.step(Prepare(Ballot(5, 2), 1)).sends
    assert not queried_nodes(one.step(Tick(0)))
    started = one.step(Progress(1, 1, version=versions.LATEST))
    assert started.writes, "from now on its commits count"
    assert queried_nodes(one.step(Tick(5))) == [2, 3]
    assert one.step(Prepare(Ballot(6, 2), 1)).sends, "it has voted all along"


def test_the_number_of_deferred_messages_is_bounded() -> None:  # P10
    one = acceptor(JournalPosition(RANDOM_RANGE, 0))
    one.recover()
    for slot in range(1, 1_000):
        one.step(Accept(Ballot(5, 2), slot, b"x", 0))
    assert len(one._deferred) == limits.DEFERRED_MESSAGES_MAX


@pytest.mark.parametrize(
    "news", [None, LaterEpoch(5, 3), PreVote(Ballot(3 * EPOCH_STEP, 5), 5), Heartbeat(Ballot(3 * EPOCH_STEP, 2), 70)]
)
def test_p1_a_node_does_not_lead_alone_in_an_epoch_that_has_ended(news: object) -> None:
    """A rolled-back node may catch up through an epoch in which it was the only member, and has no peer to stop it."""
    proposer = Proposer(1, (1, 2), NO_BALLOT, 8)
    if news is not None:
        proposer.step(news)
    proposer.step(Membership(2, (1,), is_voter=True))
    sends = [send for now_ms in range(0, 10_000, 100) for send in proposer.step(Tick(now_ms)).sends]
    assert any(isinstance(send.message, Prepare) for send in sends) == (news is None)


def test_a_node_that_catches_up_to_being_alone_publishes_no_position_until_it_campaigns() -> None:
    """A peer that saw the boot of a stale copy would afterwards refuse the up-to-date disk."""
    acceptor = RollbackCheckingAcceptor(
        *(1, (1, 2), NO_BALLOT, [], 0, (NO_BALLOT, 0), 0),
        boot_id=RANDOM_RANGE,
        boot_history=(),
        position=0,
        peers=PeerJournals(),
        version=versions.LATEST,
    )
    acceptor.recover()
    acceptor.step(Progress(0, 0, NO_BALLOT, versions.LATEST, Membership(2, (1,), is_voter=True)))
    acceptor.step(Prepare(Ballot(1, 1), 1))  # from before the change
    assert not acceptor.publishes_position
    sends = acceptor.step(Prepare(Ballot(2 * EPOCH_STEP + 1, 1), 1)).sends
    assert isinstance(sends[-1].message, Promise)
    assert acceptor.publishes_position
