"""Leader behaviour: re-proposals, the `Lead` entry, batching, and stepping down (P1, P4)."""

from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot, quorum
from lessor.core.effects import Address, Role
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.codec import encode
from lessor.core.wire.entries import Batch, Entry, Lead, NoOp
from lessor.core.wire.messages import (
    Accept,
    ExpiryDue,
    Heartbeat,
    HeartbeatResponse,
    Installed,
    Nack,
    Prepare,
    PreVote,
    PreVoteResponse,
    Progress,
    Submit,
    Tick,
    Vote,
)

from ...support.tiers import mostly_slow
from ..support.proposers import (
    APPLIED,
    NODE,
    START_MS,
    CheckedProposer,
    accepts,
    announcements,
    apply,
    entries,
    establish,
    lead,
    leader,
    prepare,
    promise,
    resignations,
    to_acceptor,
    to_proposer,
)

LOW, HIGH = Ballot(1, 1), Ballot(2, 3)
FIRST = APPLIED + 1
SIZES = (1, 2, 3, 4, 5)
STALL = limits.LEADER_STALL_MS


def value(name: str) -> Batch:
    return Batch(LOW, 5, (name.encode(),))


def vote(slot: int, ballot: Ballot, name: str) -> Vote:
    return Vote(slot, ballot, encode(value(name)))


def drain(proposer: CheckedProposer) -> list[tuple[int, Entry]]:
    """Choose each slot as soon as it is proposed until the leader is idle; return the entries in order."""
    sent: list[tuple[int, Entry]] = []
    while found := entries(proposer.tick()):
        sent += found.items()
        apply(proposer, max(found))
    return sent


# --- results of phase 1 ----------------------------------------------------------------------------------------------


def adopted(ballot: Ballot, votes: list[Vote]) -> list[tuple[int, Entry]]:
    """Return the expected log: the highest-ballot value in each slot, a no-op in each gap, and then `Lead`."""
    last = max((item.slot for item in votes), default=APPLIED)
    log: list[tuple[int, Entry]] = []
    for slot in range(FIRST, last + 1):
        slot_votes = [item for item in votes if item.slot == slot]
        best = max(slot_votes, key=lambda each: each.ballot, default=None)
        log.append((slot, value("low" if best.ballot == LOW else "high") if best else NoOp()))
    return [*log, (last + 1, Lead(ballot))]


def test_p1_a_new_leader_adopts_the_value_of_the_highest_ballot_in_each_slot() -> None:
    kinds = (None, (LOW, "low"), (HIGH, "high"))
    for journals in product(product(kinds, repeat=3), repeat=2):  # of two acceptors
        given = [
            [vote(FIRST + at, *kind) for at, kind in enumerate(journal) if kind is not None] for journal in journals
        ]
        for order in ((NODE, 3), (NODE, 1)):
            proposer = CheckedProposer()
            prepare(proposer)
            for node, votes in zip(order, given, strict=True):
                proposer.run(promise(proposer, node, votes))
            assert drain(proposer) == adopted(proposer.core.ballot, given[0] + given[1]), f"{journals}"


def pages(votes: list[Vote]) -> Iterator[list[list[Vote]]]:
    """Yield every way to split a promise into pages."""
    for cuts in product((False, True), repeat=len(votes) - 1):
        cut: list[list[Vote]] = [[votes[0]]]
        for each, from_slot in zip(votes[1:], cuts, strict=True):
            if from_slot:
                cut.append([])
            cut[-1].append(each)
        yield cut


def test_p1_a_promise_counts_only_with_its_last_page() -> None:
    own = [vote(FIRST + at, LOW, "low") for at in (0, 1, 3, 4)]
    peer = [vote(FIRST + at, HIGH, "high") for at in (1, 2, 4)]
    for mine, theirs, repeated in product(pages(own), pages(peer), (1, 2)):
        proposer = CheckedProposer()
        prepare(proposer)
        ballot = proposer.core.ballot
        for node, cut in ((NODE, mine), (3, theirs)):
            for at, page in enumerate(cut):
                more = cut[at + 1][0].slot if at + 1 < len(cut) else 0
                for turn in range(repeated):
                    assert proposer.core.stage is Stage.CANDIDATE
                    sent = proposer.run(promise(proposer, node, page, more, from_slot=page[0].slot if at else 0))
                    if more:
                        requested = to_acceptor(node, Prepare(ballot, more)) in sent
                        assert requested == (turn == 0), "requests the next page, once"
                    elif node == 3:
                        break
        assert proposer.core.stage is Stage.LEADER
        assert drain(proposer) == adopted(ballot, own + peer), f"{mine} {theirs}"


def test_p1_repeated_pages_of_a_promise_change_nothing() -> None:
    own = [vote(FIRST + at, LOW, "low") for at in range(4)]
    proposer = CheckedProposer()
    prepare(proposer)
    proposer.run(promise(proposer, NODE, own))
    proposer.run(promise(proposer, 1, [vote(FIRST, HIGH, "high")], FIRST + 1))
    again = [
        to_acceptor(1, Prepare(proposer.core.ballot, FIRST + 1)),
        to_acceptor(3, Prepare(proposer.core.ballot, FIRST)),
    ]
    assert proposer.tick(30) == again, "a page may have been lost"
    assert proposer.run(promise(proposer, 1, [vote(FIRST, HIGH, "high")], FIRST + 1)) == []
    proposer.run(promise(proposer, 1, [vote(FIRST + 3, HIGH, "high")], from_slot=FIRST + 1))
    expected = ["high", "low", "low", "high"]
    assert [entry for _, entry in drain(proposer)][:4] == [value(name) for name in expected]


@pytest.mark.slow
def test_p4_lead_is_proposed_only_when_every_slot_before_it_is_applied_and_batches_follow() -> None:
    for window, found, steps in product((1, 2, 3), (0, 1, 3), product((0, 1, 2), repeat=4)):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(limits, "WINDOW_SLOTS", window)
            proposer = CheckedProposer()
            lead(proposer, [vote(FIRST + at, LOW, "low") for at in range(found)])
            ballot = proposer.core.ballot
            proposer.run(Submit(ballot, (b"x",)))
            sent = entries(proposer.tick())
            for step in steps:
                apply(proposer, min(proposer.applied + step, max(sent)))
                new = entries(proposer.tick())
                for slot, entry in new.items():
                    if entry == Lead(ballot):
                        assert proposer.applied == slot - 1, f"window {window}, {found} found, {steps}"
                sent |= new
            log: list[Entry] = [*[value("low")] * found, Lead(ballot), Batch(ballot, 0, (b"x",))]
            assert list(sent.values()) == log[: len(sent)]
            assert list(sent) == list(range(FIRST, FIRST + len(sent)))


def test_p1_slots_that_are_applied_before_their_turn_are_not_proposed_again() -> None:
    for found, applied in ((count, upto) for count in range(1, 6) for upto in range(count + 1)):
        proposer = CheckedProposer()
        lead(proposer, [vote(FIRST + at, LOW, "low") for at in range(found)])
        proposer.run(Progress(APPLIED + applied, 0, LOW))
        slots = [slot for slot, _ in drain(proposer)]
        assert slots == list(range(FIRST + applied, FIRST + found + 1)), f"{found} found, {applied} of them applied"


# --- window and batches ----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("window", [1, 2, 3])
def test_p10_no_more_slots_are_in_flight_than_the_window_allows(monkeypatch: pytest.MonkeyPatch, window: int) -> None:
    monkeypatch.setattr(limits, "WINDOW_SLOTS", window)
    monkeypatch.setattr(limits, "BATCH_COMMANDS_MAX", 1)
    for steps in product((0, 1, 3), repeat=4):
        proposer = leader()
        ballot, sent = proposer.core.ballot, 0
        proposer.run(Submit(ballot, tuple(bytes([at]) for at in range(20))))
        for step in (0, *steps):
            apply(proposer, min(proposer.applied + step, FIRST + sent))
            sent += len(entries(proposer.tick()))
            assert FIRST + sent - proposer.applied == window, f"{steps}: the window is exactly full"
        assert sent == len(proposer.values) - 1


def test_progress_messages_are_deferrable_unless_proposals_wait_for_a_free_slot() -> None:
    proposer = leader()
    deferrable = [proposer.core.deferrable]
    for _ in range(limits.WINDOW_SLOTS + 1):
        proposer.run(Submit(proposer.core.ballot, (b"x",)))
        proposer.tick()
        deferrable.append(proposer.core.deferrable)
    apply(proposer, FIRST + 1)
    proposer.tick()
    deferrable.append(proposer.core.deferrable)
    can_wait = (Progress,)
    assert deferrable == [can_wait, *[can_wait] * limits.WINDOW_SLOTS, (), can_wait], (
        "something waited only before the end"
    )


@pytest.mark.parametrize("commands_max", mostly_slow([1, 2, 5]))
def test_p10_pending_commands_are_packed_in_order_by_count_and_bytes(
    monkeypatch: pytest.MonkeyPatch, commands_max: int
) -> None:
    monkeypatch.setattr(limits, "BATCH_COMMANDS_MAX", commands_max)
    monkeypatch.setattr(limits, "BATCH_BYTES_MAX", 10)
    monkeypatch.setattr(limits, "RETRANSMIT_MS", 10**9)
    for sizes in product((1, 4, 9, 10), repeat=4):
        commands = [bytes([at]) * size for at, size in enumerate(sizes)]
        packed: list[list[bytes]] = []
        for command in commands:
            full = not packed or len(packed[-1]) == commands_max
            if full or sum(map(len, packed[-1])) + len(command) > 10:
                packed.append([])
            packed[-1].append(command)
        proposer = leader()
        for command in commands:
            proposer.run(Submit(proposer.core.ballot, (command,)))
        found = [entry.commands for _, entry in drain(proposer) if isinstance(entry, Batch)]
        assert found == [tuple(batch) for batch in packed], f"{sizes}"
        assert proposer.core.counters.commands == len(commands)
        assert proposer.core.counters.batches == len(packed)


def test_a_single_command_is_proposed_at_once_to_all_acceptors() -> None:
    for size in SIZES:
        members = tuple(range(1, size + 1))
        proposer = leader(members, node=1)
        ballot = proposer.core.ballot
        assert proposer.run(Submit(ballot, (b"x",))) == [], "only after all arrived messages"
        entry = encode(Batch(ballot, 0, (b"x",)))
        assert proposer.tick(1) == accepts(Accept(ballot, FIRST + 1, entry, FIRST), members, node=1)
        assert proposer.tick(1) == []


def test_a_due_expiry_causes_one_batch_which_also_carries_commands() -> None:
    for before, after, window_full in product((True, False), repeat=3):
        proposer = leader()
        ballot = proposer.core.ballot
        if window_full:
            for _ in range(limits.WINDOW_SLOTS):
                proposer.run(ExpiryDue())
                proposer.tick()
        proposer.run(*[Submit(ballot, (b"x",))] * before, ExpiryDue(), ExpiryDue(), *[Submit(ballot, (b"y",))] * after)
        expected = Batch(ballot, 6, (b"x",) * before + (b"y",) * after)
        sent = list(entries(proposer.tick(7)).values())
        if window_full:
            assert sent == []
            apply(proposer, proposer.applied + 1)
            sent = list(entries(proposer.tick()).values())
        assert sent == [expected]
        apply(proposer, proposer.applied + limits.WINDOW_SLOTS)
        assert entries(proposer.tick()) == {}


def test_p10_more_commands_than_the_gateway_may_submit_break_an_invariant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROPOSER_QUEUE_MAX", 3)
    proposer = leader()
    proposer.run(Submit(proposer.core.ballot, (b"x",) * 3))
    with pytest.raises(AssertionError, match="the gateway bounds"):
        proposer.run(Submit(proposer.core.ballot, (b"x",)))


def test_p9_commands_for_another_ballot_are_dropped() -> None:
    own = leader().core.ballot
    for counter, node in product(range(own.counter + 2), (1, 2, 3)):
        proposer = leader()
        proposer.run(Submit(Ballot(counter, node), (b"x",)))
        assert bool(entries(proposer.tick())) == (Ballot(counter, node) == own)


# --- retransmission --------------------------------------------------------------------------------------------------


def test_p1_an_unchosen_accept_is_retransmitted_unchanged() -> None:
    for gaps in product((1, 100, 149, 250, 399), repeat=3):
        proposer = leader()
        ballot = proposer.core.ballot
        proposer.run(Submit(ballot, (b"x",)))
        first = proposer.tick()
        sent_at_ms, timeout_ms = proposer.now_ms, limits.RETRANSMIT_MS
        for gap in gaps:
            sent = [send for send in proposer.tick(gap) if isinstance(send.message, Accept)]
            due = proposer.now_ms - sent_at_ms >= timeout_ms
            assert sent == (first if due else []), f"{gaps}"
            if due:
                sent_at_ms, timeout_ms = proposer.now_ms, 2 * timeout_ms
        apply(proposer, FIRST + 1)
        assert entries(proposer.tick(399)) == {}, "chosen values are not sent again"


def test_p1_each_slot_in_flight_is_retransmitted_separately_with_the_newest_watermark() -> None:
    proposer = leader()
    ballot = proposer.core.ballot
    for name in (b"x", b"y"):
        proposer.run(Submit(ballot, (name,)))
        proposer.tick(100)
    first, second = encode(Batch(ballot, 99, (b"x",))), encode(Batch(ballot, 199, (b"y",)))
    for after_ms, repeated in (
        (149, []),
        (1, accepts(Accept(ballot, FIRST + 1, first, FIRST))),
        (349, []),  # the timeout has doubled
        (1, accepts(Accept(ballot, FIRST + 2, second, FIRST))),
    ):
        assert [send for send in proposer.tick(after_ms) if isinstance(send.message, Accept)] == repeated
    apply(proposer, FIRST + 1)
    sent = [send for _ in range(2) for send in proposer.tick(250) if isinstance(send.message, Accept)]
    assert sent == accepts(Accept(ballot, FIRST + 2, second, FIRST + 1))


@pytest.mark.parametrize("size", SIZES)
def test_a_leader_sends_a_heartbeat_at_once_and_then_every_hundred_milliseconds(size: int) -> None:
    members = tuple(range(1, size + 1))
    proposer = CheckedProposer(members, node=1)
    lead(proposer)
    ballot = proposer.core.ballot
    since_ms = proposer.now_ms
    for _ in range(301):
        heartbeats = [send for send in proposer.tick() if isinstance(send.message, Heartbeat)]
        due = (proposer.now_ms - since_ms) % 100 == 0
        sent = Heartbeat(ballot, proposer.applied)
        assert heartbeats == [to_proposer(peer, sent) for peer in members[1:] if due], (
            f"after {proposer.now_ms - since_ms} ms"
        )
        apply(proposer, FIRST)
        proposer.run(*[HeartbeatResponse(ballot, peer, APPLIED) for peer in members[1:]])
        proposer.now_ms += 1


# --- stepping down ---------------------------------------------------------------------------------------------------


def endings(ballot: Ballot) -> list[Any]:
    above = Ballot(ballot.counter, 3)
    return [
        Nack(ballot, 1, above),
        Progress(FIRST, 0, above),
        Progress(FIRST, 0, Ballot(ballot.counter + 9, 1)),
        Installed(FIRST),
        Installed(0),
        Heartbeat(above, 0),
    ]


@pytest.mark.parametrize("which", range(6))
def test_p1_a_leader_that_steps_down_sends_nothing_more_under_its_ballot(which: int) -> None:
    proposer = leader()
    ballot = proposer.core.ballot
    ending = endings(ballot)[which]
    proposer.run(Submit(ballot, (b"x",)))
    proposer.tick()
    proposer.run(Submit(ballot, (b"y",)), ExpiryDue())
    successor = ending.ballot if isinstance(ending, Heartbeat) else NO_BALLOT
    assert proposer.run(ending)[:3] == announcements("follower", successor)
    for _ in range(12):
        proposer.run(Submit(ballot, (b"z",)), Progress(FIRST, 0, ballot), HeartbeatResponse(ballot, 1, 0))
        for send in proposer.tick(100):
            assert not isinstance(send.message, Accept | Heartbeat), f"{ending}: {send}"
    establish(proposer)
    assert proposer.core.ballot > ballot
    proposer.tick(limits.RETRANSMIT_MS)
    sent = [entry for (under, _), entry in proposer.values.items() if under == proposer.core.ballot]
    assert sent == [encode(Lead(proposer.core.ballot))], "nothing of the earlier term is proposed"


@pytest.mark.parametrize("which", range(6))
def test_p1_a_candidate_that_gave_up_ignores_later_promises(which: int) -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    ballot = proposer.core.ballot
    late = [promise(proposer, node) for node in (1, NODE, 3)]
    assert proposer.run(endings(ballot)[which])[:1] != []
    assert proposer.run(*late) == []
    assert proposer.core.stage is Stage.FOLLOWER


@pytest.mark.parametrize("size", SIZES)
def test_p1_a_leader_that_loses_contact_with_the_majority_steps_down(size: int) -> None:
    members = tuple(range(1, size + 1))
    for responding in product((False, True), repeat=size - 1):
        proposer = leader(members, node=1)
        ballot = proposer.core.ballot
        since_ms = proposer.now_ms
        received = [peer for peer, responses in zip(members[1:], responding, strict=True) if responses]
        while proposer.now_ms - since_ms < 1_399:
            proposer.tick(min(100, 1_399 - (proposer.now_ms - since_ms)))
            # a response for another ballot, or from a non-member, does not count
            proposer.run(*[HeartbeatResponse(ballot, peer, 0) for peer in received], HeartbeatResponse(ballot, 9, 0))
            proposer.run(*[HeartbeatResponse(Ballot(1, 1), peer, 0) for peer in members])
            assert proposer.core.stage is Stage.LEADER, "the timeout is the longest one of a follower"
        sent = proposer.tick(1, 0.3)
        if 1 + len(received) >= quorum(size):
            assert proposer.core.stage is Stage.LEADER, f"{responding}"
        else:
            assert proposer.core.stage is Stage.FOLLOWER, f"{responding}"
            assert sent == [*resignations(ballot, FIRST, members[1:]), *announcements("follower", node=1)]
            assert proposer.core.wake_at_ms == proposer.now_ms + 700 + 210


def test_p1_after_stepping_down_only_the_next_phase_1_decides_what_is_proposed_again() -> None:
    proposer = CheckedProposer()
    lead(proposer, [vote(FIRST + at, LOW, "low") for at in range(4)])
    proposer.tick()
    proposer.run(Nack(proposer.core.ballot, 1, NO_BALLOT))
    lead(proposer, [vote(FIRST, HIGH, "high")])
    assert drain(proposer) == adopted(proposer.core.ballot, [vote(FIRST, HIGH, "high")])


def test_p1_a_response_counts_from_the_tick_after_it_and_only_once() -> None:
    proposer = leader()
    proposer.tick(300)
    proposer.run(HeartbeatResponse(proposer.core.ballot, 3, 0))
    proposer.tick(1)
    for left_ms in range(1_400, 0, -100):
        assert proposer.core.stage is Stage.LEADER, f"{left_ms} ms before the timeout"
        proposer.tick(100)
    assert proposer.core.stage is Stage.FOLLOWER


def test_time_in_which_a_leader_stalled_does_not_count_against_its_peers() -> None:
    for gap_ms in (STALL, STALL + 1, 60_000):
        proposer = leader()
        proposer.tick(1_399 - STALL)
        proposer.tick(STALL + 1) if gap_ms > STALL else None
        proposer.tick(gap_ms)
        assert proposer.core.stage is Stage.LEADER, f"{gap_ms}"
        for _ in range(13):
            proposer.tick(100)
        assert proposer.core.stage is (Stage.LEADER if gap_ms > STALL else Stage.FOLLOWER), f"{gap_ms}"


def test_a_leader_grants_no_pre_vote_and_refuses_heartbeats_of_a_former_leader() -> None:
    proposer = leader()
    for node, counter in product((1, 3), (0, 99)):
        requested = Ballot(counter, node)
        response = PreVoteResponse(requested, NODE, False, proposer.core.highest_ballot)
        assert proposer.run(PreVote(requested, node)) == [to_proposer(node, response)]
    old = Ballot(1, 1)
    assert proposer.run(Heartbeat(old, 99)) == [to_proposer(1, Nack(old, NODE, proposer.core.highest_ballot))]


# --- time ------------------------------------------------------------------------------------------------------------

GAPS = (0, 1, STALL, STALL + 1, 5_000)


@pytest.mark.slow
def test_p4_timestamps_exclude_stalls_and_never_run_ahead_of_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ELECTION_TIMEOUT_MIN_MS", 10**9)  # no peer responds here
    for gaps in product(GAPS, repeat=4):
        proposer = CheckedProposer()
        lead(proposer)
        ballot = proposer.core.ballot
        proposer.tick(gaps[0])  # includes time before the end of phase 1, so it does not count
        start_ms = proposer.now_ms
        assert proposer.core.term.elapsed_ms == 0, f"{gaps}"
        expected = 0
        for gap in gaps[1:]:
            apply(proposer, max(proposer.core.term.next_slot - 1, APPLIED))
            proposer.run(ExpiryDue())
            stamped = entries([send for send in proposer.tick(gap) if send.to == Address(NODE, Role.ACCEPTOR)])
            expected += gap if gap <= STALL else limits.HEARTBEAT_MS
            stamps = [entry.elapsed_ms for entry in stamped.values() if isinstance(entry, Batch)]
            assert stamps == [max(0, expected - 1)], f"{gaps}: stamped at the tick, not before, less a millisecond"
            assert expected <= proposer.now_ms - start_ms
        assert proposer.core.ballot == ballot


def test_p4_a_reelected_leader_counts_its_time_from_zero() -> None:
    for between_ms in (0, 1, 300, 5_000):
        proposer = leader()
        proposer.tick(250)
        assert proposer.core.term.elapsed_ms == 250
        proposer.run(Nack(proposer.core.ballot, 1, NO_BALLOT))
        proposer.tick(between_ms)
        lead(proposer)
        assert proposer.core.term.elapsed_ms == 0
        proposer.tick(between_ms)
        assert proposer.core.term.elapsed_ms == 0, "the time before the first tick may lie before the end of phase 1"
        proposer.tick(17)
        assert proposer.core.term.elapsed_ms == 17


def test_p4_a_repeated_accept_keeps_its_timestamp() -> None:
    proposer = leader()
    proposer.run(ExpiryDue())
    first = entries(proposer.tick(10))
    assert first == {FIRST + 1: Batch(proposer.core.ballot, 9, ())}
    assert entries(proposer.tick(300)) == first


def test_a_single_node_leads_and_never_steps_down() -> None:
    proposer = CheckedProposer((NODE,))
    proposer.run(Tick(START_MS), promise(proposer, NODE))
    proposer.run(promise(proposer, NODE))
    assert proposer.core.stage is Stage.LEADER
    for gap_ms in (0, 100, STALL, 5_000, 10**7):
        proposer.tick(gap_ms)
        apply(proposer, max(proposer.core.term.next_slot - 1, APPLIED))
        proposer.run(Submit(proposer.core.ballot, (b"x",)))
        sent = proposer.tick()
        assert [send.to for send in sent] == [Address(NODE, Role.ACCEPTOR)]
