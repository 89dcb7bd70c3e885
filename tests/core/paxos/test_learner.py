"""What the learner may treat as chosen under every message order, and what it reports (P1, P2, P6, P10)."""

from collections.abc import Iterator
from itertools import permutations, product
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.errors import Corrupt
from lessor.core.paxos.entry_failure import EntryFailed
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes, take_changes
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, OpenSession
from lessor.core.wire.entries import Batch, Lead, NoOp
from lessor.core.wire.messages import (
    Accepted,
    Applied,
    Chosen,
    Events,
    Leadership,
    Learn,
    NextDeadline,
    Progress,
    SaveSlice,
    SaveState,
    Summary,
    Tick,
    Vote,
    Watermark,
)

from ...support.leases import sample_history
from ..support.learners import (
    ME,
    MEMBERS,
    TERM,
    CheckedLearner,
    entry,
    outcome_sends,
    snapshot_after,
    vote,
)

LOWER, HIGHER = Ballot(4, 3), Ballot(6, 1)
BALLOTS = (LOWER, Ballot(5, 1), Ballot(5, 2), Ballot(5, 3), HIGHER)


def assert_applied_upto(learner: CheckedLearner, slot: int, reason: Any) -> None:
    """Assert that the learner has applied the log exactly up to `slot`."""
    assert learner.applied_upto == slot, reason
    assert learner.core.state.snapshot() == snapshot_after(slot), reason


# --- the quorum rule -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_a_slot_is_applied_once_this_node_and_a_majority_accepted_it_under_one_ballot(size: int) -> None:
    """P1, for every set of voters under two ballots and every node. Non-members and duplicates do not count."""
    members = tuple(range(1, size + 1))
    for me, voted in product({1, size}, product((None, TERM, HIGHER), repeat=size)):
        messages: list[Any] = []
        for node, ballot in zip(members, voted, strict=True):
            if ballot is not None:
                messages.append(Learn(vote(1, ballot)) if node == me else Accepted(ballot, node, 1))
        non_members = [Accepted(ballot, node, 1) for ballot in (TERM, HIGHER) for node in (0, size + 1, 99)]
        mine = voted[me - 1]
        majority = mine is not None and 2 * voted.count(mine) > size
        for order in (messages, messages[::-1]):
            learner = CheckedLearner.at(node=me, members=members)
            for message in (*non_members, *order, *order):
                learner.step(message)
            assert_applied_upto(learner, int(majority), (me, voted))


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_the_order_of_votes_does_not_matter(size: int) -> None:
    """P1: a slot is applied exactly with the vote that completes the majority, and reported once."""
    members = tuple(range(1, size + 1))
    votes: list[Any] = [Learn(vote(1)), *(Accepted(TERM, node, 1) for node in members[1:])]
    for order in permutations(votes):
        learner = CheckedLearner.at(node=1, members=members)
        for count, message in enumerate(order, 1):
            learner.step(message)
            enough = 2 * count > size and votes[0] in order[:count]
            assert_applied_upto(learner, int(enough), order)


def test_votes_count_only_for_the_ballot_that_this_node_accepted_last() -> None:
    """P1: this node holds the value of its last vote, so only a majority for that ballot counts."""
    members = (1, 2, 3, 4, 5)
    for first, second in product(BALLOTS, BALLOTS):
        if first >= second:
            continue
        for others in product((first, second, None), repeat=4):
            if others.count(first) >= 2:
                continue  # together with this node's first vote, that would be a majority
            learner = CheckedLearner.at(node=1, members=members)
            learner.step(Learn(Vote(1, first, encode(NoOp()))))
            learner.step(Learn(vote(1, second)))
            for node, ballot in zip(members[1:], others, strict=True):
                if ballot is not None:
                    learner.step(Accepted(ballot, node, 1))
            assert_applied_upto(learner, int(others.count(second) >= 2), (first, second, others))


def test_votes_are_counted_only_within_the_window_ahead() -> None:
    """P10: votes for slots far ahead must not exhaust memory."""
    for applied, slot in product(
        (0, 3), (-1, 0, 1, limits.SLOTS_COUNTED_AHEAD_MAX, limits.SLOTS_COUNTED_AHEAD_MAX + 1, 10**12)
    ):
        learner = CheckedLearner.at(applied)
        learner.step(Accepted(TERM, 1, applied + slot))
        assert (applied + slot in learner.core._accepted_by) == (1 <= slot <= limits.SLOTS_COUNTED_AHEAD_MAX), (
            applied,
            slot,
        )


# --- the watermark rule ----------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_a_watermark_applies_only_what_this_node_accepted_under_exactly_its_ballot() -> None:
    """P1 (decision 6), for every order of vote and watermarks. The highest watermark of the highest ballot wins."""
    watermarks = [Watermark(ballot, upto) for ballot in BALLOTS for upto in (0, 1)]
    for mine, first, second in product(BALLOTS, watermarks, watermarks):
        for order in permutations((Learn(vote(1, mine)), first, second)):
            learner, received, voted, applied = CheckedLearner.at(), (NO_BALLOT, 0), False, False
            for message in order:
                learner.step(message)
                if isinstance(message, Watermark):
                    received = max(received, (message.ballot, message.chosen_upto))
                else:
                    voted = True
                applied = applied or (voted and received[0] == mine and received[1] >= 1)
                assert_applied_upto(learner, int(applied), order)


@pytest.mark.slow
def test_a_watermark_over_many_slots_stops_at_the_first_vote_of_another_ballot() -> None:
    """P1, for every assignment of ballots to four slots, including one without a vote."""
    for ballots in product((None, LOWER, TERM, HIGHER), repeat=4):
        for upto in range(6):
            learner = CheckedLearner.at()
            for slot, ballot in enumerate(ballots, 1):
                if ballot is not None:
                    learner.step(Learn(vote(slot, ballot)))
            assert learner.applied_upto == 0
            learner.step(Watermark(TERM, upto))
            run = 0
            while run < min(upto, 4) and ballots[run] == TERM:
                run += 1
            assert learner.applied_upto == run, (ballots, upto)


# --- any order of slots ----------------------------------------------------------------------------------------------


def arrivals() -> Iterator[tuple[list[Any], dict[int, list[set[int]]]]]:
    """Yield sets of messages, with the subsets that prove each slot chosen."""
    quorums: list[Any] = []
    for slot in (1, 2, 3):
        quorums += [Learn(vote(slot)), Accepted(TERM, 3, slot)]
    yield quorums, {slot: [{2 * slot - 2, 2 * slot - 1}] for slot in (1, 2, 3)}
    learns: list[Any] = [Learn(vote(slot)) for slot in (1, 2, 3, 4)]
    yield [*learns, Watermark(TERM, 4)], {slot: [{slot - 1, 4}] for slot in (1, 2, 3, 4)}
    yield [Chosen(vote(slot, LOWER)) for slot in (1, 2, 3, 4)], {slot: [{slot - 1}] for slot in (1, 2, 3, 4)}
    mixed = [learns[0], Accepted(TERM, 1, 1), learns[1], Watermark(TERM, 2), Chosen(vote(3, LOWER)), learns[3]]
    yield [*mixed, Accepted(TERM, 3, 4)], {1: [{0, 1}, {0, 3}], 2: [{2, 3}], 3: [{4}], 4: [{5, 6}]}


@pytest.mark.deep
@pytest.mark.parametrize(("messages", "proofs"), list(arrivals()), ids=["quorums", "watermark", "chosen", "mixed"])
def test_slots_are_applied_in_order_without_a_gap_however_their_messages_arrive(
    messages: list[Any], proofs: dict[int, list[set[int]]]
) -> None:
    """P1: after each message, exactly the longest run of known slots is applied and reported."""
    learner = CheckedLearner.at()
    runs: dict[frozenset[int], int] = {}
    expected: dict[tuple[int, int], Effects] = {}
    for order in permutations(range(len(messages))):
        learner, applied = CheckedLearner.at(), 0
        for count, index in enumerate(order, 1):
            received = frozenset(order[:count])
            if received not in runs:
                known = [slot for slot in proofs if any(need <= received for need in proofs[slot])]
                runs[received] = next(slot - 1 for slot in range(1, 6) if slot not in known)
            learner.step(messages[index])
            now = (applied, runs[received])
            if now not in expected:
                expected[now] = Effects([], outcome_sends(range(applied + 1, now[1] + 1), applied))
            assert learner.applied_upto == now[1], (order, count)
            assert learner.effects == expected[now], (order, count)
            applied = now[1]
        assert applied == len(proofs)
    for message in messages:  # late duplicates, after the last permutation
        assert learner.step(message) == []
        assert learner.effects == Effects()
    assert_applied_upto(learner, len(proofs), "the last order")


def test_a_chosen_value_is_applied_whatever_this_node_voted_for() -> None:
    """P1: it comes from the journal of a peer that has applied the slot."""
    for mine, ballot in product((None, *BALLOTS), BALLOTS):
        learner = CheckedLearner.at()
        if mine is not None:
            learner.step(Learn(Vote(1, mine, encode(NoOp()))))
        learner.step(Chosen(vote(1, ballot)))
        assert_applied_upto(learner, 1, (mine, ballot))


def test_slots_already_in_the_state_are_never_applied_again() -> None:
    """P1 and P6: a late message about an applied slot has no effect."""
    for applied, slot, ballot in product(range(1, 4), range(4), BALLOTS):
        learner = CheckedLearner.at(applied)
        if slot <= applied:
            old = Vote(slot, ballot, encode(NoOp()))
            for message in (Learn(old), Chosen(old), Accepted(ballot, 1, slot), Watermark(ballot, slot)):
                learner.step(message)
                assert learner.effects == Effects(), (applied, message)
            assert_applied_upto(learner, applied, (applied, slot))


@pytest.mark.parametrize("data", [b"", b"\xff", b"\x80", encode(vote(1)), encode(Accepted(TERM, 1, 1))], ids=repr)
def test_a_chosen_entry_that_cannot_be_read_stops_the_node(data: bytes) -> None:
    """Guessing is unsafe, because all nodes would have to guess the same way."""
    learner = Learner(ME, MEMBERS, StateMachine())
    with pytest.raises(Corrupt, match="slot 1"):
        learner.step(Chosen(Vote(1, TERM, data)))


# --- responses, events, deadlines ------------------------------------------------------------------------------------


def test_commands_get_a_response_only_while_this_node_leads_under_their_term() -> None:
    """P6 and P9, for every possible leader and ballot, before and after the batch is known."""
    for leader, ballot in product((0, *MEMBERS), (NO_BALLOT, *BALLOTS)):
        learner = CheckedLearner.at()
        for role in ("candidate", "follower", "leader"):
            learner.step(Leadership(role, ballot, leader))
        learner.step(Chosen(vote(1)))
        sends = learner.step(Chosen(vote(2, HIGHER)))
        leading = ballot if leader == ME else NO_BALLOT
        assert sends == outcome_sends([2], 1, leading=leading), (leader, ballot)
        assert any(isinstance(send.message, Applied) for send in sends) == (leader == ME and ballot == TERM)


def test_a_deposed_leader_responds_to_no_more_commands() -> None:
    for after in (NO_BALLOT, LOWER, HIGHER):
        for leader in (0, 1, 3, ME):
            learner = CheckedLearner.at(1)
            learner.step(Leadership("leader", TERM, ME))
            learner.step(Leadership("follower", after, leader))
            assert learner.step_and_collect(Chosen(vote(2)), Applied) == [], (after, leader)


def test_leader_and_follower_publish_the_same_events() -> None:
    """P1: all nodes must agree on the events."""
    history = sample_history().log
    feeds = []
    for leading in (NO_BALLOT, *sorted({item.term for item in history if isinstance(item, Batch)})):
        learner = CheckedLearner.at()
        learner.step(Leadership("leader", leading, ME if leading != NO_BALLOT else 0))
        for slot, item in enumerate(history, 1):
            learner.step(Chosen(Vote(slot, TERM, encode(item))))
        feeds += learner.step_and_collect(Tick(1), Events)
    assert feeds[0].events
    assert all(feed == feeds[0] for feed in feeds)


def test_events_after_the_first_are_batched_and_published_once_in_order() -> None:
    """P11 for the feed: no event is lost or duplicated, and none is delayed beyond the limit."""
    history = sample_history().log
    learner, published, revision = CheckedLearner.at(), [], 0
    for now, item in enumerate(history, 1):
        learner.step(Chosen(Vote(now, TERM, encode(item))))
        sent = learner.step_and_collect(Tick(now), Events)
        assert len(sent) <= 1
        published += [(now, event.revision) for events in sent for event in events.events]
        if learner.core.state.revision > revision == 0:
            assert sent, "a lone event does not wait"
        revision = learner.core.state.revision
        if not sent and published and published[-1][1] < revision:
            wake = learner.core.wake_at_ms
            assert wake is not None
            assert wake <= published[-1][0] + limits.EVENT_BATCH_MS
    published += [
        (0, event.revision) for events in learner.step_and_collect(Tick(10_000), Events) for event in events.events
    ]
    assert [number for _, number in published] == list(range(1, revision + 1))


@pytest.mark.slow
def test_the_timer_of_a_leader_is_never_set_later_than_the_next_deadline() -> None:
    """P4 holds without the timer, but no lease would ever expire. The timer gets no redundant messages."""
    history = sample_history().log
    for start in range(len(history)):
        learner, sent = CheckedLearner.at(), 0
        for slot, item in enumerate(history, 1):
            if slot == start + 1:
                learner.last_deadline = None
                learner.step(Leadership("leader", Ballot(99, ME), ME))
            learner.step(Chosen(Vote(slot, TERM, encode(item))))
            before, deadlines = learner.last_deadline, learner.step_and_collect(Tick(slot), NextDeadline)
            sent += len(deadlines)
            state = learner.core.state
            clock, deadline = state.clock_ms, min(state.next_deadline_ms(), state.clock_ms + limits.CLOCK_RECORD_MS)
            if slot <= start:
                assert deadlines == [], "a follower has no deadlines to keep"
                continue
            known = before.deadline_ms if before is not None else 0
            due = (deadline and (not known or deadline < known)) or 0 < known <= clock
            assert deadlines == ([NextDeadline(clock, deadline)] if due else []), (start, slot)
            received = learner.last_deadline
            assert deadline == 0 or (received is not None and 0 < received.deadline_ms <= deadline), (start, slot)
            assert learner.step_and_collect(Tick(slot), NextDeadline) == [], "reported twice"
        learner.step(Leadership("leader", Ballot(100, ME), ME))
        assert bool(learner.step_and_collect(Tick(10**6), NextDeadline)) == bool(learner.core.state.next_deadline_ms())
        assert start or sent


def test_p13_a_quiet_leader_asks_for_entries_until_the_last_deadline_has_passed() -> None:
    learner = CheckedLearner.at(2)  # one session, which times out at 60,020 ms
    learner.step(Leadership("leader", Ballot(99, ME), ME))
    asked_ms: list[int] = []
    while deadline_ms := learner.step_and_collect(Tick(len(asked_ms)), NextDeadline)[0].deadline_ms:
        asked_ms.append(deadline_ms)
        learner.step(Chosen(Vote(learner.applied_upto + 1, TERM, encode(Batch(TERM, deadline_ms, ())))))
    assert asked_ms == [10_020, 20_020, 30_020, 40_020, 50_020, 60_020]


# --- progress and saving ---------------------------------------------------------------------------------------------


def test_progress_carries_the_highest_ballot_under_which_anything_was_applied() -> None:
    """P1 (decision 6): a leader with a lower ballot must find out. It is reported once, at the end of the batch."""
    for ballots in product(BALLOTS, repeat=3):
        learner = CheckedLearner.at()
        for slot, ballot in enumerate(ballots, 1):
            learner.step(Chosen(vote(slot, ballot)))
            progress = Progress(slot, 0, max(ballots[:slot]))
            expected = Effects([], [Send(Address(ME, Role.PROPOSER), progress)])
            assert learner.step_without_summary(Tick(1)) == expected, ballots
            assert learner.step_without_summary(Tick(1)) == Effects(), "nothing new"


def test_the_state_is_saved_regularly_and_then_the_journal_may_be_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    """P2: the acceptor is notified in the step that requests the write, once the write is done."""
    monkeypatch.setattr(limits, "SAVE_EVERY_SLOTS", 3)
    every = limits.SAVE_EVERY_MS
    for first, second in product(range(5), range(5)):
        for elapsed in (0, 1, every - 1, every, every + 1, 10 * every):
            learner, applied, saved, saved_at, sent = CheckedLearner.at(), 0, 0, 0, 0
            for more, now in ((first, every), (second, every + elapsed), (0, every + elapsed)):
                for _ in range(more):
                    applied += 1
                    learner.step(Chosen(vote(applied)))
                effects, expected = learner.step_without_summary(Tick(now)), Effects()
                if applied - saved >= 3 or (applied > saved and now - saved_at >= every):
                    saved, saved_at = applied, now
                    expected.write(SaveState())
                progress = Progress(applied, saved, TERM if applied else NO_BALLOT)
                if expected.writes:
                    expected.send(Address(ME, Role.ACCEPTOR), progress)
                if applied != sent:
                    sent = applied
                    expected.send(Address(ME, Role.PROPOSER), progress)
                assert effects == expected, (first, second, elapsed, now)
                wake = learner.core.wake_at_ms
                assert applied == saved or (wake is not None and wake <= saved_at + every), "saved too late"


def test_many_changes_are_saved_in_slices_and_reported_only_when_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    """P2: the acceptor may delete only what a complete save covers, however long it takes."""
    monkeypatch.setattr(limits, "SAVE_SLICE_RECORDS", 2)
    monkeypatch.setattr(limits, "SAVE_EVERY_SLOTS", 10)
    learner = Learner(ME, MEMBERS, StateMachine())
    now, slots, saved_upto = limits.SAVE_EVERY_MS, 0, 0
    written: list[type] = []

    def choose(count: int) -> None:
        nonlocal slots
        for slot in range(slots + 1, slots + count + 1):
            command = Command(1, 0, 0, 0, OpenSession(slot.to_bytes(16, "big"), 60_000, ""))
            value = Batch(TERM, slot, (encode(command),)) if slot > 1 else Lead(TERM)
            learner.step(Chosen(Vote(slot, TERM, encode(value))))
        slots += count

    def tick() -> bool:
        """Return whether a save is complete."""
        effects = learner.step(Tick(now))
        for write in effects.writes:
            written.append(type(write))
            if isinstance(write, SaveSlice):
                take_changes(learner.state, write.count)
        saved = SaveState in map(type, effects.writes)
        sent = [send for send in effects.sends if send.to.role is Role.ACCEPTOR and isinstance(send.message, Progress)]
        assert bool(sent) == saved
        assert learner.saved_upto == (slots if saved else saved_upto)
        return saved

    choose(8)  # seven sessions
    while not tick():
        assert learner.wake_at_ms is not None
        assert learner.wake_at_ms > now, "the learner can do other work between two slices"
        now = learner.wake_at_ms
    assert written == [SaveSlice] * 3 + [SaveState]
    clear_changes(learner.state)
    written.clear()
    saved_upto = slots
    while True:  # repeatedly more changes than fit in a slice; the save must still finish
        choose(5)
        now += limits.SAVE_SLICE_INTERVAL_MS
        if tick():
            break
    assert slots - saved_upto <= limits.SAVE_LAG_FACTOR * limits.SAVE_EVERY_SLOTS + 5
    assert SaveSlice in written


def test_the_summary_reports_the_chosen_and_the_applied_slot() -> None:
    for applied, upto in product(range(4), range(7)):
        learner = CheckedLearner.at(applied)
        learner.step(Watermark(TERM, upto))
        summary, state = learner.core.summary(), learner.core.state
        assert (summary.chosen_upto, summary.applied_upto) == (max(applied, upto), applied)
        assert (summary.clock_ms, summary.revision) == (state.clock_ms, state.revision)
        assert (summary.sessions, summary.held, summary.waiting) == (max(applied - 1, 0), 0, 0)


@pytest.mark.slow
def test_summary_updates_to_the_gateway_are_rate_limited() -> None:
    """P10, for every pattern and interval of changes. A delayed summary is sent once it is due."""
    every = limits.SUMMARY_INTERVAL_MS
    for changes, pause in product(product((None, "mark", "slot"), repeat=4), (0, 1, every - 1, every, 3 * every)):
        learner, now, sent, sent_at = CheckedLearner.at(), 1000, (0, 0), -every
        for change in changes:
            now += pause
            if change == "mark":
                ballot, upto = learner.core.watermark
                learner.step(Watermark(max(ballot, LOWER), upto + 1))
            elif change == "slot":
                learner.step(Chosen(vote(learner.applied_upto + 1)))
            deadlines = learner.step_and_collect(Tick(now), Summary)
            figures = (learner.applied_upto, max(learner.applied_upto, learner.core.watermark[1]))
            if figures != sent and now - sent_at >= every:
                assert deadlines == [learner.core.summary()], (changes, pause)
                sent, sent_at = figures, now
            else:
                assert deadlines == [], (changes, pause)
            wake = learner.core.wake_at_ms
            assert figures == sent or (wake is not None and wake <= sent_at + every), "reported too late"


def test_a_batch_of_a_deposed_leader_is_applied_in_its_slot_and_has_no_effect() -> None:
    """P4: a straggler adopted by a later leader affects neither the clock nor anything else."""
    for term in BALLOTS:
        learner = CheckedLearner.at(2)
        before = learner.core.state.clock_ms
        item = entry(3, term)
        learner.step(Chosen(Vote(3, HIGHER, encode(item))))
        assert learner.applied_upto == 3
        assert (learner.core.state.clock_ms == before) == (term != TERM), term


def test_the_gateway_learns_the_term_and_the_state_version() -> None:
    learner = Learner(ME, MEMBERS, StateMachine(StateHeader(version=4)))
    messages = (Leadership("leader", TERM, ME), Chosen(vote(1)), Chosen(vote(2)), Tick(1_000))
    sent = {type(send.message): send.message for message in messages for send in learner.step(message).sends}
    assert (sent[Applied].version, sent[Summary].term) == (4, TERM)


@pytest.mark.parametrize("error", [Corrupt("a damaged row"), MemoryError(), KeyError("a bug")], ids=repr)
def test_only_an_error_without_a_remedy_of_its_own_is_reported_as_a_bug(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise error

    learner = Learner(ME, MEMBERS, StateMachine())
    monkeypatch.setattr(StateMachine, "apply", fail)
    with pytest.raises(EntryFailed if isinstance(error, KeyError) else type(error)) as caught:
        learner.step(Chosen(vote(1)))
    assert error in (caught.value, caught.value.__cause__)


def test_a_failed_entry_names_the_key_that_sent_its_command() -> None:
    command = Command(1, 0, 0, 0, OpenSession(bytes(16), 60_000, ""), key_name="shop")
    assert "OpenSession command of the key shop in slot 7" in EntryFailed(7, command, KeyError()).problem


@pytest.mark.parametrize("is_leading", [False, True])
def test_only_a_busy_follower_puts_off_its_slots_and_only_briefly(*, is_leading: bool) -> None:
    learner = CheckedLearner.at(1)
    if is_leading:
        learner.step(Leadership("leader", TERM, ME))
    for message in (Tick(1_000), Learn(vote(2)), Watermark(TERM, 2), Tick(1_001)):
        learner.step(message)
    assert (learner.applied_upto, Watermark in learner.core.deferrable) == (2, not is_leading)
    assert is_leading or learner.core.wake_at_ms <= 1_001 + limits.ACCEPT_DELAY_MS
    learner.step(Tick(1_001 + limits.ACCEPT_DELAY_MS))
    assert Watermark not in learner.core.deferrable
