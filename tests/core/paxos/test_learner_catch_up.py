"""Learner catch-up: when and from which node it fetches, and snapshot transfer (P1, P2, P10, P11)."""

from dataclasses import replace
from itertools import count, islice, product

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.catch_up import SOURCE_TIMEOUT_MS
from lessor.core.paxos.learner import Learner
from lessor.core.wire.codec import INT_MAX, encode
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import (
    HOLD_LOG,
    CatchUpFrom,
    CheckFetch,
    Chosen,
    Fetch,
    FetchSnapshot,
    Installed,
    Leadership,
    Learn,
    Membership,
    ReplaceState,
    ServeFetch,
    SnapshotChunk,
    SnapshotNeeded,
    Summary,
    Tick,
    Vote,
    Watermark,
)

from ...support.tiers import mostly_slow
from ..support.learners import ME, MEMBERS, TERM, CheckedLearner, run_until_quiet, snapshot_after, state_after, vote
from ..support.snapshots import PEER, make_chunk

RETRY = limits.FETCH_RETRY_MS
OF_ME = Ballot(5, ME)
OF_THREE = Ballot(5, 3)


def chunk_request(slot: int, offset: int, sender: int = PEER) -> list[Send]:
    return [Send(Address(sender, Role.LEARNER), FetchSnapshot(ME, slot, offset))]


def needing_snapshot(upto: int = 9, now_ms: int = 1000) -> CheckedLearner:
    """Return a learner that was just instructed to fetch a snapshot from `PEER`."""
    learner = CheckedLearner.at()
    learner.step(Watermark(TERM, upto))
    learner.step(Tick(now_ms))
    assert learner.step(SnapshotNeeded(PEER)) == chunk_request(0, 0)
    return learner


def installed(slot: int) -> Effects:
    """Return the effects of installing a snapshot."""
    members = Membership(0, (1, 2, 3), is_voter=True)
    sends = [Send(Address(ME, role), Installed(slot, members)) for role in (Role.ACCEPTOR, Role.PROPOSER)]
    summary = replace(CheckedLearner.at(slot).core.summary(), chosen_upto=9)  # as announced in `needing_snapshot`
    sends += [Send(Address(ME, Role.GATEWAY), message) for message in (summary, members)]
    return Effects([ReplaceState()], sends)


# --- gaps ------------------------------------------------------------------------------------------------------------


def test_a_gap_is_fetched_after_a_delay_and_retried_until_it_is_closed() -> None:
    """The vote may still arrive through this node's own journal; a request may be lost."""
    for applied, upto, ballot in product(range(3), range(6), (TERM, OF_THREE, OF_ME)):
        learner, since = CheckedLearner.at(applied), 1000
        learner.step(Watermark(ballot, upto))
        gap = upto > applied and ballot != OF_ME  # a leader knows its own proposals without fetching
        leader, other = (1, 3) if ballot == TERM else (3, 1)
        due = {RETRY: leader, 2 * RETRY: other, 5 * RETRY: leader} if gap else {}
        for after in (0, 1, RETRY - 1, RETRY, RETRY + 1, 2 * RETRY - 1, 2 * RETRY, 5 * RETRY, 5 * RETRY + 1):
            sends = learner.step_without_summary(Tick(since + after)).sends
            fetch = [Send(Address(due[after], Role.ACCEPTOR), Fetch(ME, applied + 1))] if after in due else []
            assert sends == fetch, (applied, upto, ballot, after)


def test_a_successful_fetch_is_followed_by_the_next_one_at_once() -> None:
    """Catch-up continues page by page at full speed and ends when nothing is missing."""
    for upto, page in product(range(1, 9), range(1, 4)):
        learner = CheckedLearner.at()
        learner.step(Watermark(TERM, upto))
        learner.step(Tick(0))
        fetched = learner.step_and_collect(Tick(RETRY), Fetch)
        while learner.applied_upto < upto:
            assert fetched == [Fetch(ME, learner.applied_upto + 1)]
            for slot in range(learner.applied_upto + 1, min(learner.applied_upto + page, upto) + 1):
                learner.step(Chosen(vote(slot)))
            fetched = learner.step_and_collect(Tick(RETRY + 1), Fetch)
        assert fetched == []


def test_a_gap_long_after_a_catch_up_is_also_fetched_only_after_a_wait() -> None:
    """An earlier fetch is no reason to fetch at once: the vote may be in transit."""
    for pages in (1, 2):
        learner = CheckedLearner.at()
        learner.step(Watermark(TERM, pages))
        learner.step(Tick(0))
        for slot in range(1, pages + 1):
            learner.step(Chosen(vote(slot)))
        assert learner.step_and_collect(Tick(RETRY), Fetch) == []
        learner.step(Tick(20 * RETRY))
        learner.step(Watermark(TERM, pages + 1))
        assert learner.step_and_collect(Tick(30 * RETRY), Fetch) == [], "fetched at once"
        assert learner.step_and_collect(Tick(31 * RETRY), Fetch) == [Fetch(ME, pages + 1)]


def test_a_gap_that_closes_by_itself_is_never_fetched() -> None:
    for upto in range(1, 5):
        learner = CheckedLearner.at()
        learner.step(Watermark(TERM, upto))
        learner.step(Tick(0))
        for slot in range(1, upto + 1):
            learner.step(Learn(vote(slot)))
        assert learner.step_and_collect(Tick(RETRY), Fetch) == []
        learner.step(Watermark(TERM, upto + 1))
        assert learner.step_and_collect(Tick(5 * RETRY), Fetch) == [], "a new gap begins when it is noticed"


@pytest.mark.parametrize("watermark", [NO_BALLOT, TERM, OF_ME], ids=["no mark", "the mark of a peer", "its own mark"])
def test_a_lagging_candidate_catches_up_from_the_peer_that_revealed_the_gap(watermark: Ballot) -> None:
    """It must catch up before it leads. The sender of the last watermark may be dead, or may be this node."""
    for applied, upto, behind in product(range(3), range(6), range(7)):
        learner, requested = CheckedLearner.at(applied), []
        if watermark != NO_BALLOT:
            learner.step(Watermark(watermark, upto))
        learner.step(CatchUpFrom(3, behind))
        for retry in range(5):
            learner.step(Tick(1000 + retry * RETRY))
            requested += [send.to for send in learner.effects.sends if isinstance(send.message, Fetch)]
        assert (requested[:1] == [Address(3, Role.ACCEPTOR)]) == (behind > applied), (upto, applied, behind, requested)


def test_a_learner_catches_up_from_the_new_leader() -> None:
    """The new leader has, or will have, every chosen slot, and it is alive."""
    for upto, behind in product(range(1, 6), range(7)):
        learner = CheckedLearner.at()
        learner.step(CatchUpFrom(3, behind))
        learner.step(Watermark(TERM, upto))
        learner.step(Tick(1000))
        sends = learner.step_without_summary(Tick(1000 + RETRY)).sends
        assert sends == [Send(Address(1, Role.ACCEPTOR), Fetch(ME, 1))], (upto, behind)


def fetched_from(learner: CheckedLearner, now_ms: int, times: int) -> list[int]:
    """Return the nodes that the learner asks for votes or for a snapshot."""
    requested = []
    for turn in range(times):
        learner.step(Tick(now_ms + turn * limits.RETRY_MS_MAX))
        requested += [send.to.node for send in learner.effects.sends if isinstance(send.message, Fetch | FetchSnapshot)]
    return requested


def retries(learner: CheckedLearner, times: int) -> list[tuple[int, list[Send]]]:
    """End the current turn at 1000 ms. Return when the learner repeats its request, and what it sends."""
    assert learner.step_without_summary(Tick(1000)).sends == []
    repeated = []
    for _ in range(times):
        at_ms = learner.core._catch_up.wake_at_ms
        assert learner.step_without_summary(Tick(at_ms - 1)).sends == []
        repeated.append((at_ms - 1000, learner.step_without_summary(Tick(at_ms)).sends))
    return repeated


def test_each_member_is_queried_in_turn_until_one_responds() -> None:
    """If the leader has died, this node should catch up before it campaigns."""
    learner = CheckedLearner.at(members=(1, 2, 3, 4, 5))
    learner.step(Watermark(OF_THREE, 9))
    assert fetched_from(learner, 1000, 7) == [3, 1, 4, 5, 3, 1]
    learner.step(Chosen(vote(1)))
    assert fetched_from(learner, 20_000, 2) == [1, 4], "the one that responds is queried again"
    learner.step(Watermark(Ballot(9, 5), 9))
    assert fetched_from(learner, 26_000, 2) == [5, 1], "the new leader comes first"
    for slot in range(2, 10):
        learner.step(Chosen(vote(slot)))
    learner.step(Tick(30_000))
    learner.step(Watermark(Ballot(9, 5), 10))
    assert fetched_from(learner, 40_000, 3) == [5, 1], "the next time, the leader comes first again"


@pytest.mark.parametrize(("leader", "requested"), [(NO_BALLOT, [3, 1, 3]), (Ballot(9, 4), [3, 4, 1])])
def test_the_only_non_member_queried_is_a_known_leader(leader: Ballot, requested: list[int]) -> None:
    """The members may have changed in the slots that this node is missing."""
    learner = CheckedLearner.at()
    learner.step(Watermark(leader, 5 if leader != NO_BALLOT else 0))
    learner.step(CatchUpFrom(3, INT_MAX))
    assert fetched_from(learner, 1000, 4) == requested


def test_an_unresponsive_peer_is_queried_alternately_with_the_leader() -> None:
    """Seed 8000003770 kept querying a former member forever; in seed 8100000893 that peer was the only one left."""
    learner = CheckedLearner.at()
    learner.step(Watermark(TERM, 5))
    learner.step(CatchUpFrom(3, INT_MAX))
    assert fetched_from(learner, 1000, 6) == [3, 1, 3, 1, 3]
    learner.step(CatchUpFrom(3, INT_MAX))
    learner.step(SnapshotNeeded(3))
    assert set(fetched_from(learner, 20_000, 8)) == {1, 3}


def test_a_slot_is_served_as_soon_as_it_is_applied_and_costs_no_message_until_then() -> None:
    learner = CheckedLearner.at(2)
    learner.step(Chosen(vote(3)))
    learner.step(Learn(vote(4)))
    assert Address(ME, Role.ACCEPTOR) not in [send.to for send in learner.step(Tick(1))]
    assert learner.step(CheckFetch(Fetch(PEER, 3))) == [Send(Address(ME, Role.ACCEPTOR), ServeFetch(Fetch(PEER, 3), 3))]
    for open_slot in (4, HOLD_LOG):
        assert learner.step(CheckFetch(Fetch(PEER, open_slot))) == []


# --- serving a snapshot ----------------------------------------------------------------------------------------------


def test_a_snapshot_is_served_in_chunks_that_add_up_to_its_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """P11: an offset beyond the end restarts the transfer."""
    for size in (1, 7, 100, len(snapshot_after(2)) - 1, len(snapshot_after(2)), 10_000):
        monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", size)
        learner, total = CheckedLearner.at(2), len(snapshot_after(2))
        for requester in (0, ME):
            assert learner.step(FetchSnapshot(requester, 0, 0)) == []
        for slot, offset in product((0, 1, 2, 3, 10**9), (0, 1, size, total - 1, total, total + 1, 10**9)):
            learner.step(FetchSnapshot(PEER, 0, 0))
            start = offset if slot == 2 and offset < total else 0
            expected = Send(Address(PEER, Role.LEARNER), make_chunk(2, start, size - start % size, ME))
            assert learner.step(FetchSnapshot(PEER, slot, offset)) == [expected], (size, slot, offset)


def test_a_snapshot_that_is_being_fetched_stays_the_same_while_the_state_moves_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", 50)
    learner, offset = CheckedLearner.at(2), 0
    learner.step(FetchSnapshot(PEER, 0, 0))
    while offset < len(snapshot_after(2)):
        learner.step(Chosen(vote(learner.applied_upto + 1)))
        learner.step(Tick(offset))
        expected = Send(Address(PEER, Role.LEARNER), make_chunk(2, offset, 50, ME))
        assert learner.step(FetchSnapshot(PEER, 2, offset)) == [expected]
        offset += 50


@pytest.mark.parametrize("size", [10, 10_000])
def test_a_snapshot_that_no_peer_fetches_is_dropped(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """P10: it may be large. The learner wakes for it even without other messages."""
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", size)
    learner = CheckedLearner.at(2)
    learner.step(FetchSnapshot(PEER, 0, 0))
    learner.step(Tick(50_000))
    done = (limits.SNAPSHOT_LINGER_MS, limits.JOURNAL_HOLD_MS)
    for retention_ms in (limits.SNAPSHOT_RETENTION_MS,) if size == 10 else done:
        assert learner.core.wake_at_ms == 50_001 + retention_ms
        learner.step(Tick(50_000 + retention_ms))
        assert learner.core._snapshot_sender
        learner.step(Tick(50_001 + retention_ms))
        assert not learner.core._snapshot_sender or not learner.core._snapshot_sender.retained
    assert learner.core._snapshot_sender is None
    assert learner.core.wake_at_ms is None


@pytest.mark.slow
def test_the_journal_retains_the_slots_that_a_peer_needs_after_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the peer would need another snapshot for the slots it missed meanwhile. P10: retention is bounded."""
    for maximum, held in ((10**9, True), (100, False)):
        monkeypatch.setattr(limits, "JOURNAL_HOLD_BYTES_MAX", maximum)
        learner, now, sent = CheckedLearner.at(2), 50_000, []
        learner.step(FetchSnapshot(PEER, 0, 0))
        learner.step(Tick(now))
        while now <= 50_000 + limits.JOURNAL_HOLD_MS + limits.SAVE_EVERY_MS:
            now += limits.SAVE_EVERY_MS
            learner.step(Chosen(vote(learner.applied_upto + 1)))
            progress = [send.message for send in learner.step(Tick(now)) if send.to == Address(ME, Role.ACCEPTOR)]
            sent += [item.saved_upto for item in progress]
        assert (sent[-2] == 2) == held
        assert sent[-1] == learner.applied_upto


def test_the_log_after_a_snapshot_is_retained_until_the_peer_has_caught_up() -> None:
    source, learner = CheckedLearner.at(2, PEER), needing_snapshot(upto=3)
    learner.step(*source.step_and_collect(FetchSnapshot(ME, 0, 0), SnapshotChunk))
    clock = count(1_000, 1_000)

    def outlast_the_hold() -> int:
        for now_ms in islice(clock, limits.JOURNAL_HOLD_MS // 1_000 + 5):
            for send in learner.step(Tick(now_ms)):
                if send.to == Address(PEER, Role.ACCEPTOR):
                    source.step(CheckFetch(send.message))
            source.step(Tick(now_ms))
        sender = source.core._snapshot_sender
        assert not (sender and sender.retained), "the snapshot itself is released (P10)"
        return sender.log_needed_after if sender else 0

    assert outlast_the_hold() == 2
    learner.step(Chosen(vote(3)))
    assert outlast_the_hold() == 0


def test_a_peer_that_keeps_restarting_its_fetch_eventually_gets_a_newer_snapshot() -> None:
    """An outdated snapshot must not be served forever to a peer that needs a newer one."""
    for start in range(3):
        learner = CheckedLearner.at(start)
        learner.step(FetchSnapshot(PEER, 0, 0))
        for slot in range(start + 1, start + 4):
            learner.step(Chosen(vote(slot)))
        served = []
        for retry in range(1, 30):
            learner.step(Tick(retry * RETRY))
            served += learner.step_and_collect(FetchSnapshot(PEER, 0, 0), SnapshotChunk)
        assert served[-1].slot == start + 3, f"still the one of slot {served[-1].slot}"


def test_two_followers_that_fetch_snapshots_at_once_both_get_them_while_the_state_moves_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Neither follower's requests may evict the other's snapshot, or neither would finish."""
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", 100)
    sender = CheckedLearner.at(5, node=PEER)
    followers = {node: CheckedLearner.at(0, node=node) for node in (2, 3)}
    requests: list[Send] = []
    for follower in followers.values():
        follower.step(Watermark(TERM, 9))
        requests += follower.step(SnapshotNeeded(PEER))
        sender.step(Chosen(vote(sender.applied_upto + 1)))
    for _ in range(100):
        responses = []
        for send in requests:
            responses += sender.step(send.message)
            sender.step(Chosen(vote(sender.applied_upto + 1)))
        requests = []
        for send in responses:
            assert isinstance(send.to, Address)
            requests += followers[send.to.node].step(send.message)
        requests = [send for send in requests if isinstance(send.message, FetchSnapshot)]
    for node, follower in followers.items():
        assert follower.applied_upto >= 5, f"node {node} is still at {follower.applied_upto} after a hundred rounds"
        assert follower.core.state.snapshot() == snapshot_after(follower.applied_upto)


# --- receiving a snapshot --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [1, 40, 100, 10_000])
def test_a_snapshot_is_installed_after_its_last_chunk_and_reported_to_the_other_roles(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P1: the state is identical byte for byte. Acceptor and proposer are notified after the write (P2)."""
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", size)
    learner, total = needing_snapshot(), len(snapshot_after(4))
    for offset in range(0, total, size):
        learner.step(make_chunk(4, offset, size))
        if offset + size < total:
            assert learner.effects == Effects([], chunk_request(4, offset + size))
            assert learner.applied_upto == 0
    assert learner.effects == installed(4)
    assert learner.core.state.snapshot() == snapshot_after(4) == learner.tables
    assert learner.core.saved_upto == 4
    assert learner.step_and_collect(Tick(1001), Fetch) == [Fetch(ME, 5)], "later slots are fetched at once"


@pytest.mark.parametrize("source", [1, 3])
@pytest.mark.parametrize("timeouts", range(3))
def test_the_slots_after_a_snapshot_are_fetched_from_its_source_first(source: int, timeouts: int) -> None:
    """Only that node retains them, and the first request leaves only once the snapshot is saved, which takes long."""
    learner, now_ms = CheckedLearner.at(), 0
    learner.step(Watermark(TERM, 9))
    for _ in range(1 + timeouts):
        learner.step(Tick(now_ms := now_ms + limits.RETRY_MS_MAX))
    learner.step(SnapshotNeeded(source))
    learner.step(make_chunk(3, 0, 10_000, source))
    assert learner.applied_upto == 3
    sends = [send for minutes in range(4) for send in learner.step(Tick(now_ms + minutes * 60_000))]
    assert [send.to.node for send in sends if send.message == Fetch(ME, 4)] == [source] * 3 + [4 - source]


def test_a_new_leader_is_preferred_to_the_source_of_a_snapshot() -> None:
    """The source has probably died. If every new leader restarted its attempts, no other peer would ever be asked."""
    learner = CheckedLearner.at()
    learner.step(Watermark(Ballot(TERM.counter, 1), 9))
    learner.step(SnapshotNeeded(1))
    learner.step(make_chunk(3, 0, 10_000, 1))
    learner.step(Tick(0))
    learner.step(Watermark(Ballot(TERM.counter + 1, 3), 9))
    assert [send.to.node for send in learner.step(Tick(60_000)) if isinstance(send.message, Fetch)] == [3]


def test_installing_a_snapshot_applies_later_votes_and_drops_earlier_ones() -> None:
    """P1, for every set of slots known as chosen before the snapshot arrives."""
    for known in product((False, True), repeat=5):
        learner = needing_snapshot()
        slots = [slot for slot, is_known in enumerate(known, 2) if is_known]
        for slot in slots:
            learner.step(Chosen(vote(slot)))
        learner.step(make_chunk(3, 0, 10_000))
        upto = 3
        while upto + 1 in slots:
            upto += 1
        assert learner.applied_upto == upto, slots
        assert learner.core.state.snapshot() == snapshot_after(upto)
        assert sorted(learner.core._chosen) == [slot for slot in slots if slot > upto]
        assert learner.effects.writes == [ReplaceState()]
        assert learner.effects.sends[:4] == installed(3).sends


@pytest.mark.parametrize(
    "fault", mostly_slow(["none", "lost request", "lost piece", "repeated request", "repeated piece", "moved on"])
)
@pytest.mark.parametrize("size", mostly_slow([60, 150]))
def test_a_snapshot_transfer_survives_the_loss_or_duplication_of_any_one_message(
    fault: str, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P1, for each message of the transfer; in the worst case, it restarts after a while."""
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", size)
    for index in range(2 * len(snapshot_after(3)) // size + 2):
        learners = {PEER: CheckedLearner.at(3, node=PEER), ME: needing_snapshot()}
        count = 0

        def intercept(send: Send, index: int = index, learners: dict[int, CheckedLearner] = learners) -> list[Send]:
            nonlocal count
            count += 1
            faulted = count == index + 1
            is_request = isinstance(send.message, FetchSnapshot)
            if faulted and fault == "moved on":  # restarted with a newer state and without a snapshot
                learners[PEER] = CheckedLearner.at(6, node=PEER)
            if faulted and fault == ("lost request" if is_request else "lost piece"):
                return []
            return (
                [send, send]
                if faulted and fault == ("repeated request" if is_request else "repeated piece")
                else [send]
            )

        sends = chunk_request(0, 0)
        for retry in range(1, 6):
            run_until_quiet(learners, sends, intercept)
            if learners[ME].applied_upto:
                break
            sends = learners[ME].step(Tick(1000 + retry * RETRY))
        learner = learners[ME]
        assert learner.applied_upto in ((3, 6) if fault == "moved on" else (3,)), (index, learner.applied_upto)
        assert learner.core.state.snapshot() == snapshot_after(learner.applied_upto)


@pytest.mark.deep
def test_a_wrong_chunk_is_ignored_or_ends_the_transfer_and_the_next_transfer_succeeds() -> None:
    """P11: from another node, of an old slot, out of order, empty, or too large; none of these is installed."""
    good, total, maximum = snapshot_after(4), len(snapshot_after(4)), limits.SNAPSHOT_BYTES_MAX
    offsets = (0, 1, 99, 100, 101, total, 10**12)
    for sender, slot, offset, whole in product(
        (0, ME, 3, 99, PEER), (0, 4, 5), offsets, (1, total, maximum, maximum + 1)
    ):
        for data in (b"", b"\xff", good[offset : offset + 9]):
            learner, chunk = needing_snapshot(), SnapshotChunk(sender, slot, offset, whole, data)
            learner.step(make_chunk(4, 0, 100))
            learner.step(chunk)
            assert learner.applied_upto == 0, chunk
            assert learner.effects.writes == [], chunk
            fits = (slot, offset) in {(4, 100), (5, 0)}  # the next chunk of this snapshot, or the first of another
            absurd = slot == 0 or not data or whole > maximum
            if sender != PEER or absurd or not fits:
                assert learner.effects == Effects(), chunk
            if sender != PEER or not (fits or absurd):
                assert learner.step(make_chunk(4, 100, 1)) == chunk_request(4, 101), chunk
            for retry in range(1, 6):  # the transfer still succeeds, if necessary from the start
                sends = learner.step(Tick(1000 + retry * RETRY))
                if any(isinstance(send.message, Fetch) for send in sends):
                    sends = learner.step(SnapshotNeeded(PEER))
                for requested in [send.message for send in sends if isinstance(send.message, FetchSnapshot)]:
                    learner.step(make_chunk(4, requested.offset if requested.slot == 4 else 0, 10_000))
            assert learner.applied_upto == 4, chunk


def test_the_log_explains_why_a_node_cannot_catch_up() -> None:
    """P10: an oversized or unreadable snapshot is otherwise retried forever."""
    learner = needing_snapshot()
    learner.step(SnapshotChunk(PEER, 4, 0, limits.SNAPSHOT_BYTES_MAX + 1, b"\xff"))
    assert str(limits.SNAPSHOT_BYTES_MAX + 1) in learner.core.warning
    learner = needing_snapshot()
    learner.step(SnapshotChunk(PEER, 4, 0, 1, b"\xff"))
    assert "cannot be read" in learner.core.warning
    learner = needing_snapshot()
    learner.step(make_chunk(4, 0, 10_000))
    assert (learner.applied_upto, learner.core.warning) == (4, "")


def test_an_unrequested_chunk_is_ignored() -> None:
    """P11: an unrequested message must not replace the state."""
    for applied, slot, sender in product(range(4), range(6), MEMBERS):
        learner = CheckedLearner.at(applied)
        assert learner.step(make_chunk(slot, 0, 10_000, sender)) == []
        assert learner.core.state.snapshot() == snapshot_after(applied)


def test_the_gateway_hears_of_a_snapshot_before_it_hears_of_its_members() -> None:
    """Otherwise, the node would report that it is a member and yet empty, until the next summary is due."""
    learner, data = needing_snapshot(), snapshot_after(5)
    sends = learner.step(SnapshotChunk(PEER, 5, 0, len(data), data))
    summary, membership = [send.message for send in sends if send.to == Address(ME, Role.GATEWAY)]
    assert (type(summary), summary.applied_upto, type(membership)) == (Summary, 5, Membership)


def test_a_stale_or_mislabelled_snapshot_is_not_installed() -> None:
    """P1: the state never regresses, and is always at the slot it claims."""
    for applied, slot, text in product(range(4), range(6), range(6)):
        learner = CheckedLearner.at(applied)
        learner.step(Watermark(TERM, 9))
        learner.step(SnapshotNeeded(PEER))
        data = snapshot_after(slot)
        learner.step(SnapshotChunk(PEER, text, 0, len(data), data))
        if text == slot > applied:
            assert learner.effects == installed(slot)
        else:
            assert learner.effects == Effects(), (applied, slot, text)
        assert learner.core.state.snapshot() == snapshot_after(slot if text == slot > applied else applied)


def test_a_corrupt_snapshot_never_stops_the_node() -> None:
    """P11, for every corrupted byte and every length. A snapshot that is installed anyway is at the slot it claims."""
    good = snapshot_after(3)
    damaged = [good[:index] for index in range(1, len(good))]
    for index, byte in enumerate(good):
        damaged += [good[:index] + bytes([byte ^ mask]) + good[index + 1 :] for mask in (1, 0x20, 0x80, 0xFF)]
    refused = 0
    for data in damaged:
        learner = CheckedLearner.at()
        learner.step(Watermark(TERM, 9))
        learner.step(SnapshotNeeded(PEER))
        learner.step(SnapshotChunk(PEER, 3, 0, len(data), data))
        assert learner.applied_upto in {0, 3}
        refused += learner.applied_upto == 0
    assert refused > len(damaged) // 2


def test_a_transfer_ends_when_the_node_leads_or_lacks_nothing() -> None:
    """A late `SnapshotNeeded` costs at most one request."""
    for watermark, applied in product(((NO_BALLOT, 0), (TERM, 2), (OF_ME, 9)), (2, 3)):
        learner = CheckedLearner.at(applied)
        learner.step(Leadership("follower", TERM, PEER))
        learner.step(Watermark(*watermark))
        learner.step(SnapshotNeeded(PEER))
        assert learner.step_and_collect(Tick(1000), FetchSnapshot) == []
        assert learner.step_and_collect(Tick(1000 + 5 * RETRY), FetchSnapshot) == []
        assert learner.step(make_chunk(5, 0, 10_000)) == []


def test_an_unanswered_chunk_request_is_repeated() -> None:
    """This holds even after a leader change: only the former leader has the rest of the snapshot."""
    for leader in (PEER, 3):
        learner = needing_snapshot()
        learner.step(make_chunk(4, 0, 100))
        learner.step(Watermark(Ballot(6, leader), 12))
        assert retries(learner, 2) == [(RETRY, chunk_request(4, 100, PEER)), (3 * RETRY, chunk_request(4, 100, PEER))]
        learner.step(make_chunk(4, 100, 10_000))
        assert learner.applied_upto == 4


def test_a_snapshot_is_fetched_from_the_new_leader_at_once_if_nothing_has_arrived_yet() -> None:
    learner = needing_snapshot()
    learner.step(Watermark(Ballot(6, 3), 12))
    assert [sends for _, sends in retries(learner, 2)] == 2 * [chunk_request(0, 0, 3)]
    learner.step(make_chunk(4, 0, 10_000, 3))
    assert learner.applied_upto == 4


@pytest.mark.parametrize("lost", [False, True], ids=["it takes long", "its first piece is lost"])
def test_a_snapshot_is_fetched_from_another_member_if_the_leader_never_responds(*, lost: bool) -> None:
    """Regression: with a one-way link from the leader, the node queried it forever and refused other snapshots."""
    learner = CheckedLearner.at()
    learner.step(Watermark(TERM, 9))
    learner.step(Tick(1000))
    assert learner.step(SnapshotNeeded(3)) == chunk_request(0, 0, 3)
    if lost:
        assert retries(learner, 3)[-1][1] == chunk_request(0, 0, 3) + chunk_request(0, 0)
    else:
        assert retries(learner, 1) == [(RETRY, chunk_request(0, 0))]
    learner.step(make_chunk(4, 0, 10_000, 3))
    assert learner.applied_upto == 4


def test_a_node_stops_fetching_once_it_reaches_the_announced_epoch() -> None:
    learner = CheckedLearner.at()
    learner.step(CatchUpFrom(3, INT_MAX, 1))
    assert fetched_from(learner, 1000, 3) == [3, 1]
    learner.step(Chosen(Vote(1, TERM, encode(Members(1, tuple(Voter(node, f"tcp://n{node}:1") for node in MEMBERS))))))
    assert fetched_from(learner, 10_000, 5) == []


@pytest.mark.parametrize("returns", [False, True], ids=["the old source stays away", "the old source returns"])
def test_an_interrupted_transfer_resumes_unless_the_new_leader_responds_first(*, returns: bool) -> None:
    """Received chunks are retained until another node has a snapshot ready."""
    learner = needing_snapshot()
    learner.step(make_chunk(4, 0, 50))
    learner.step(Watermark(Ballot(6, 3), 12))
    for after_ms, sends in retries(learner, 4):
        assert sends == chunk_request(0, 0, 3) * (after_ms >= SOURCE_TIMEOUT_MS) + chunk_request(4, 50, PEER)
    if returns:
        assert learner.step(make_chunk(4, 50, 50)) == chunk_request(4, 100, PEER)
        assert learner.step(make_chunk(5, 0, 50, 3)) == [], "it is not needed any more"
        learner.step(make_chunk(4, 100, 10_000))
        assert learner.applied_upto == 4
    else:
        assert learner.step(make_chunk(5, 0, 50, 3)) == chunk_request(5, 50, 3)
        assert learner.step(make_chunk(4, 50, 50)) == [], "a chunk of the abandoned transfer"
        learner.step(make_chunk(5, 50, 10_000, 3))
        assert learner.applied_upto == 5


def test_a_download_is_not_restarted_by_a_second_node_that_has_the_same_id() -> None:
    """A node that has missed a replacement sends its requests to both nodes, and would otherwise switch forever."""
    learner = needing_snapshot()
    for offset in (0, 50):
        assert learner.step(make_chunk(4, offset, 50)) == chunk_request(4, offset + 50)
        learner.step(Tick(1000))
        assert learner.step(make_chunk(5, 0, 50)) == []
        assert learner.core.copy_progress[1:3] == (offset + 50, len(snapshot_after(4)))
    retries(learner, 1)
    assert learner.step(make_chunk(5, 0, 50)) == chunk_request(5, 50), "the first snapshot is gone"


def test_a_large_snapshot_arrives_while_the_state_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """P1: the snapshot is built in slices while entries are applied, and sent once it is complete."""
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_RECORDS", 3)
    sender, follower, now = CheckedLearner.at(40, node=PEER), needing_snapshot(), 1000
    assert sender.step(FetchSnapshot(ME, 0, 0)) == []
    while not follower.applied_upto:
        now += limits.SNAPSHOT_SLICE_INTERVAL_MS
        assert now < 2000
        sender.step(Chosen(vote(sender.applied_upto + 1)))
        for chunk in sender.step_and_collect(Tick(now), SnapshotChunk):
            follower.step(chunk)
    assert follower.applied_upto > 50
    assert follower.core.state.snapshot() == snapshot_after(follower.applied_upto)


def test_a_learner_must_be_a_member_of_its_cluster() -> None:
    with pytest.raises(AssertionError):
        Learner(9, MEMBERS, state_after(0))


def test_a_source_whose_chunks_are_always_slow_is_not_replaced() -> None:
    """Another source would start from the beginning, and share the slow link with the first."""
    learner = needing_snapshot()
    learner.step(make_chunk(4, 0, 10))
    learner.step(Tick(1_000))
    for now_ms in range(1_100, 3_000, 100):
        learner.step(Tick(now_ms))
    learner.step(make_chunk(4, 10, 10))
    sends = [send for now_ms in range(3_000, 8_000, 100) for send in learner.step(Tick(now_ms))]
    assert {send.to.node for send in sends if isinstance(send.message, FetchSnapshot)} == {PEER}
