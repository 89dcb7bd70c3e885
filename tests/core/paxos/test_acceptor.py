"""Acceptor behaviour for every ordering of ballots, slots and votes (P1, P2, P10, P11)."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, combinations, product
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    CheckFetch,
    Chosen,
    Fetch,
    Fetched,
    Installed,
    Learn,
    Nack,
    Prepare,
    Progress,
    Promise,
    ServeFetch,
    SnapshotNeeded,
    Tick,
    Truncate,
    Vote,
    Watermark,
    WritePromise,
    WriteVote,
    WriteWatermark,
)

from ...sim.disk import Disk
from ...support.acceptors import CheckedAcceptor, durable_state

ME = 2
MEMBERS = (1, 2, 3)
NON_MEMBER = 9
NODES = (*MEMBERS, NON_MEMBER)
MY_LEARNER = Address(ME, Role.LEARNER)

OLD = Ballot(4, 1)
PROMISES = (NO_BALLOT, *(Ballot(5, node) for node in MEMBERS))
BALLOTS = tuple(
    Ballot(counter, node) for counter in (4, 5, 6) for node in NODES
)  # below, equal to and above every promise
PROPOSALS = tuple(ballot for ballot in BALLOTS if ballot.node in MEMBERS)

TRUNCATED, APPLIED = 3, 5  # slots 1 to 3 are truncated, 4 and 5 are applied, and the rest are open
WATERMARKS = ((NO_BALLOT, 0), (Ballot(5, 1), 3), (Ballot(5, 2), 4), (Ballot(5, 2), 6), (Ballot(6, 3), 4))


def make_acceptor(
    promised: Ballot,
    votes: tuple[Vote, ...] = (),
    *,
    truncated_upto: int = TRUNCATED,
    applied_upto: int = APPLIED,
    watermark: tuple[Ballot, int] = (NO_BALLOT, 0),
) -> CheckedAcceptor:
    """Return a checked acceptor whose disk holds the given state."""
    disk = Disk(promised, {vote.slot: vote for vote in votes}, truncated_upto, watermark)
    return CheckedAcceptor.from_disk(disk, ME, MEMBERS, applied_upto)


def only_if(*items: tuple[bool, Any]) -> list[Any]:
    """Return the items whose condition is true, in order."""
    return [item for condition, item in items if condition]


def refusal(ballot: Ballot, promised: Ballot) -> Effects:
    """Return the effects of a rejection: no writes, and a nack that reports the promised ballot."""
    return Effects([], [Send(Address(ballot.node, Role.PROPOSER), Nack(ballot, ME, promised))])


def subsets(slots: range) -> Iterator[tuple[int, ...]]:
    return chain.from_iterable(combinations(slots, count) for count in range(len(slots) + 1))


def vote(slot: int, ballot: Ballot = OLD, entry: bytes = b"value") -> Vote:
    return Vote(slot, ballot, entry)


# --- phase 1 ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_prepare_gets_a_promise_and_all_votes_unless_a_higher_ballot_was_promised(
    promised: Ballot,
) -> None:
    """P1 and P2, for every ballot, first slot and set of votes. A non-member gets no response (P11)."""
    for ballot, first, slots in product(BALLOTS, range(9), subsets(range(4, 8))):
        votes = tuple(vote(slot, min(promised, OLD)) for slot in slots)
        acceptor = make_acceptor(promised, votes)
        effects = acceptor.step(Prepare(ballot, first))
        reported = tuple(item for item in votes if item.slot >= first)
        if ballot.node not in MEMBERS:
            expected = Effects()
        elif ballot < promised:
            expected = refusal(ballot, promised)
        else:
            response = Promise(ballot, ME, first, reported, 0, TRUNCATED)
            expected = Effects(
                only_if((ballot > promised, WritePromise(ballot))),
                [Send(Address(ballot.node, Role.PROPOSER), response)],
            )
        assert effects == expected, (ballot, first, slots)
        accepted = ballot.node in MEMBERS
        assert acceptor.core.promised == (max(promised, ballot) if accepted else promised)
        assert acceptor.core.votes == {item.slot: item for item in votes}, "a promise changes no vote"


# --- phase 2 ---------------------------------------------------------------------------------------------------------


def accept_cases(promised: Ballot) -> Iterator[tuple[Ballot, int, Vote | None, bytes]]:
    """Yield every ballot, in truncated, applied and open slots, over every possible vote."""
    for ballot, slot in product(BALLOTS, (TRUNCATED - 1, TRUNCATED, APPLIED, APPLIED + 2)):
        yield ballot, slot, None, b"value"
        if slot > TRUNCATED:
            for before, entry in product(PROPOSALS, (b"value", b"other")):
                if before <= promised:
                    yield ballot, slot, vote(slot, before, entry), b"value"


def expected_accept_effects(
    promised: Ballot, local: Vote | None, accept: Accept, watermark: tuple[Ballot, int]
) -> Effects:
    """Return the effects that phase 2 must produce."""
    ballot, slot = accept.ballot, accept.slot
    if ballot.node not in MEMBERS:
        return Effects()
    if ballot < promised:
        return refusal(ballot, promised)
    from_peer, retained, again = ballot.node != ME, slot > TRUNCATED, local is not None and local.ballot == ballot
    # a ballot has only one value per slot, so an earlier vote under it stays
    held = local if local is not None and again else Vote(slot, ballot, accept.entry)
    new_watermark = (ballot, accept.chosen_upto)
    return Effects(
        only_if(
            (ballot > promised, WritePromise(ballot)),
            (retained and not again, WriteVote(held)),
            (new_watermark > watermark, WriteWatermark(*new_watermark)),
        ),
        only_if(
            (retained, Send(MY_LEARNER, Learn(held))),
            (
                from_peer and slot > accept.chosen_upto,
                Send(Address(ballot.node, Role.LEARNER), Accepted(ballot, ME, slot)),
            ),
            (from_peer, Send(MY_LEARNER, Watermark(*new_watermark))),
        ),
    )


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_an_accept_at_or_above_the_promise_is_written_and_a_lower_one_is_refused(promised: Ballot) -> None:
    """P1 and P2. A truncated slot is chosen, so it is acknowledged unread. Only members have an effect (P11)."""
    for ballot, slot, local, entry in accept_cases(promised):
        acceptor = make_acceptor(promised, (local,) if local else ())
        accept = Accept(ballot, slot, entry, 1)
        assert acceptor.step(accept) == expected_accept_effects(promised, local, accept, (NO_BALLOT, 0)), (
            ballot,
            slot,
            local,
        )
        accepted = ballot.node in MEMBERS and ballot >= promised
        assert acceptor.core.promised == (ballot if accepted else promised)


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_watermark_is_stored_only_if_its_ballot_or_slot_is_higher(promised: Ballot) -> None:
    """Watermarks of different ballots must not be mixed (decision 6), and none is written twice."""
    for ballot, watermark, chosen_upto in product(BALLOTS, WATERMARKS, range(2, 8)):
        if watermark[0] > promised:
            continue  # a watermark arrives with an Accept, which implies a promise
        acceptor = make_acceptor(promised, watermark=watermark)
        accept = Accept(ballot, 6, b"value", chosen_upto)
        assert acceptor.step(accept) == expected_accept_effects(promised, None, accept, watermark), (ballot, watermark)
        assert acceptor.core.watermark >= watermark, "the watermark fell"


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_repeated_message_gets_a_response_again_and_writes_nothing(promised: Ballot) -> None:
    """P2: the first response is on disk, so it may be repeated."""
    for ballot, slot in product(BALLOTS, (2, 3, 5, 7)):
        for message in (Prepare(ballot, slot), Accept(ballot, slot, b"value", 4)):
            acceptor = make_acceptor(promised, (vote(5, min(promised, OLD)),))
            first = acceptor.step(message)
            second = acceptor.step(message)
            if isinstance(message, Accept) or first.writes == []:
                assert second == Effects([], first.sends), message
            else:
                assert second.writes == [], message


# --- catch-up: serving -----------------------------------------------------------------------------------------------


def test_a_large_page_is_not_sent_again_while_it_may_be_on_its_way() -> None:
    large = vote(1, entry=bytes(2 * limits.SMALL_MESSAGE_BYTES))
    acceptor = make_acceptor(OLD, (large,), truncated_upto=0, applied_upto=1)
    first = acceptor.step(Fetch(1, 1))
    assert [send.message for send in first.sends] == [Fetched(ME, (large,), 0)]
    acceptor.step(Tick(0))
    assert acceptor.step(Fetch(1, 1)) == Effects()
    acceptor.step(Tick(limits.RETRY_MS_MAX + limits.TRANSFER_MS_MAX))
    assert acceptor.step(Fetch(1, 1)) == first


def test_a_fetch_returns_applied_votes_without_a_gap_or_the_truncation_point() -> None:
    """P1: only applied votes, up to the first gap; the learner is asked about later slots."""
    for requester, first, applied, truncated in product(NODES, range(9), (0, 3, 4, 5, 7), (0, 3)):
        journals = subsets(range(4, 8)) if truncated else iter([(1, 2, 3, 4, 5, 6, 7), (1, 2, 4, 5), (2, 3)])
        for slots in journals:
            votes = {slot: vote(slot) for slot in slots}
            acceptor = make_acceptor(
                Ballot(5, 1), tuple(votes.values()), truncated_upto=truncated, applied_upto=applied
            )
            effects = acceptor.step(Fetch(requester, first))
            if requester == ME or first > applied:
                asked = [] if requester == ME else [Send(MY_LEARNER, CheckFetch(Fetch(requester, first)))]
                assert effects == Effects([], asked), (requester, first, applied, slots)
                continue
            requested = range(max(first, 1), applied + 1)
            holes = [slot for slot in requested if slot not in votes]
            run = tuple(votes[slot] for slot in requested if not holes or slot < holes[0])
            upto = truncated if run else max(truncated, first)
            expected = Effects([], [Send(Address(requester, Role.ACCEPTOR), Fetched(ME, run, upto))])
            assert effects == expected, (requester, first, applied, slots)


def test_a_checked_fetch_is_served_up_to_the_slot_that_the_learner_has_applied() -> None:
    acceptor = make_acceptor(Ballot(5, 1), (vote(6), vote(7), vote(8)))
    (send,) = acceptor.step(ServeFetch(Fetch(1, 6), 7)).sends
    assert send == Send(Address(1, Role.ACCEPTOR), Fetched(ME, (vote(6), vote(7)), TRUNCATED))


# --- catch-up: receiving ---------------------------------------------------------------------------------------------


def fetched_cases(promised: Ballot) -> Iterator[tuple[Vote | None, Vote]]:
    """Yield a fetched vote in every kind of slot, over every possible vote."""
    for ballot, slot in product(PROPOSALS, (TRUNCATED - 1, TRUNCATED, APPLIED, APPLIED + 2)):
        fetched = vote(slot, ballot)
        yield None, fetched
        if slot > TRUNCATED:
            for before, entry in product(PROPOSALS, (b"value", b"other")):
                if before <= promised and (entry == fetched.entry or before < ballot):
                    yield vote(slot, before, entry), fetched


def expected_fetched_effects(promised: Ballot, local: dict[int, Vote | None], page: tuple[Vote, ...]) -> Effects:
    """Every fetched slot past the truncation point is chosen; a vote newer than the local one is also written."""
    effects = Effects()
    for fetched in page:
        before = local[fetched.slot]
        if fetched.slot <= TRUNCATED:
            continue
        if before is None or before.ballot < fetched.ballot:
            effects.writes += only_if(
                (fetched.ballot > promised, WritePromise(fetched.ballot)), (True, WriteVote(fetched))
            )
            promised = max(promised, fetched.ballot)
        effects.sends.append(Send(MY_LEARNER, Chosen(fetched)))
    return effects


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_fetched_value_replaces_a_lower_vote_and_counts_as_chosen(promised: Ballot) -> None:
    """P1 and P2: it is written to the journal before it is applied (decision 5)."""
    for local, fetched in fetched_cases(promised):
        acceptor = make_acceptor(promised, (local,) if local else ())
        effects = acceptor.step(Fetched(1, (fetched,), 0))
        assert effects == expected_fetched_effects(promised, {fetched.slot: local}, (fetched,)), (local, fetched)


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_fetched_value_implies_a_promise_so_no_lower_ballot_replaces_it(promised: Ballot) -> None:
    """P1: a value that the node serves as chosen survives any late message (decision 6)."""
    for local, fetched in fetched_cases(promised):
        if fetched.slot <= TRUNCATED:
            continue
        acceptor = make_acceptor(promised, (local,) if local else ())
        acceptor.step(Fetched(1, (fetched,), 0))
        held = acceptor.core.votes[fetched.slot]
        assert held.entry == fetched.entry
        for late in PROPOSALS:
            if late < fetched.ballot:
                effects = acceptor.step(Accept(late, fetched.slot, b"late", 0))
                assert effects == refusal(late, acceptor.core.promised), (local, fetched, late)
        assert acceptor.disk.votes[fetched.slot] == held


@pytest.mark.parametrize("promised", PROMISES, ids=str)
def test_a_page_of_two_fetched_values_is_the_same_as_one_after_the_other(promised: Ballot) -> None:
    """P1, for every pair of a truncated, an empty, a lower, an equal and a higher slot."""
    ballots = (Ballot(4, 1), Ballot(5, 3), Ballot(6, 1))
    for first, second in product(
        product(ballots, (None, *ballots), (2, 6)), product(ballots, (None, *ballots), (3, 7))
    ):
        local: dict[int, Vote | None] = {}
        for _, before, slot in (first, second):
            legal = before is not None and before <= promised and slot > TRUNCATED
            local[slot] = vote(slot, before) if legal and before is not None else None
        page = (vote(first[2], first[0]), vote(second[2], second[0]))
        held = tuple(before for before in local.values() if before is not None)
        together, apart = make_acceptor(promised, held), make_acceptor(promised, held)
        effects = together.step(Fetched(3, page, 0))
        assert effects == expected_fetched_effects(promised, local, page), (local, page)
        one, two = (apart.step(Fetched(3, (fetched,), 0)) for fetched in page)
        assert Effects(one.writes + two.writes, one.sends + two.sends) == effects
        assert durable_state(together.core) == durable_state(apart.core)


@pytest.mark.parametrize("upto", [0, 3, 4, 9])
def test_an_empty_page_means_that_a_snapshot_is_needed_from_its_sender(upto: int) -> None:
    for sender in (1, 3):
        effects = make_acceptor(Ballot(5, 1), (vote(4),)).step(Fetched(sender, (), upto))
        assert effects == Effects([], [Send(MY_LEARNER, SnapshotNeeded(sender))])


# --- paging ----------------------------------------------------------------------------------------------------------


def paginate(votes: list[Vote], slots_max: int, bytes_max: int) -> list[tuple[Vote, ...]]:
    """Split votes into pages; a page ends when it reaches either the slot limit or the size limit."""
    pages: list[tuple[Vote, ...]] = [()]
    for item in votes:
        if len(pages[-1]) == slots_max or sum(len(seen.entry) for seen in pages[-1]) >= bytes_max:
            pages.append(())
        pages[-1] += (item,)
    return pages


@pytest.mark.slow
@pytest.mark.parametrize(
    "sizes", [(1,) * 7, (5,) * 7, (0,) * 7, (20, 1, 1, 20, 1, 1, 1), (1, 2, 3, 4, 5, 6, 7)], ids=str
)
def test_pages_of_promises_and_fetches_contain_everything_once(
    sizes: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """P10, for every number of slots and of bytes in a page, with and without holes."""
    for slots_max, bytes_max, hole in product(range(1, 9), range(1, 24), (0, 6)):
        monkeypatch.setattr(limits, "PAGE_SLOTS", slots_max)
        monkeypatch.setattr(limits, "PAGE_BYTES", bytes_max)
        votes = [vote(slot, entry=bytes(size)) for slot, size in enumerate(sizes, 4) if slot != hole]
        acceptor = make_acceptor(Ballot(5, 1), tuple(votes), applied_upto=10)
        first, pages = 1, []
        while first:
            (send,) = acceptor.step(Prepare(Ballot(5, 1), first)).sends
            assert send.message.from_slot == first
            pages.append(send.message.votes)
            first = send.message.next_page
        assert pages == paginate(votes, slots_max, bytes_max), (slots_max, bytes_max, hole)

        first, pages = 4, []
        while first <= 10 and first != hole:
            (send,) = acceptor.step(Fetch(1, first)).sends
            pages.append(send.message.votes)
            first = send.message.votes[-1].slot + 1
        below = [item for item in votes if not hole or item.slot < hole]
        assert pages == paginate(below, slots_max, bytes_max), (slots_max, bytes_max, hole)


# --- truncation ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("retain", [(4, 1000), (1000, 20), (4, 20), (1, 1), (8, 8)], ids=str)
def test_the_journal_is_truncated_to_its_limits_but_never_beyond_the_saved_state(
    retain: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """P1 and P10: by count and by size. Slots not yet in the lease tables are kept, since a restart replays them."""
    slots, size = retain
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_SLOTS", slots)
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_BYTES", size)
    cuts = 0
    for count, saved, behind, sizes in product(
        (0, 1, 2, 4, 5, 6, 9), range(14), (0, 2), ((1, 1), (5, 5), (9, 0), (0, 9))
    ):
        for hole in (0, 4, 6):
            votes = {slot: vote(slot, entry=bytes(sizes[slot % 2])) for slot in range(4, 4 + count) if slot != hole}

            def left(upto: int, votes: dict[int, Vote] = votes) -> tuple[int, int]:
                retained = [item for slot, item in votes.items() if slot > upto]
                return len(retained), sum(len(item.entry) for item in retained)

            acceptor = make_acceptor(Ballot(5, 1), tuple(votes.values()), applied_upto=0)
            effects = acceptor.step(Progress(saved + behind, saved))
            upto = TRUNCATED
            if left(upto)[0] > slots * 5 // 4 or left(upto)[1] > size:
                # truncate only as much as needed, plus headroom so that it does not happen on every step
                while upto < saved and (left(upto)[0] > slots or left(upto)[1] > size * 3 // 4):
                    upto += 1
            assert effects == Effects(only_if((upto > TRUNCATED, Truncate(upto)))), (count, saved, sizes, hole)
            assert acceptor.core.truncated_upto == upto <= max(saved, TRUNCATED)
            assert sorted(acceptor.core.votes) == [slot for slot in votes if slot > upto]
            assert acceptor.core.applied_upto == saved + behind
            cuts += upto > TRUNCATED
    assert cuts > 20, "this bound was hardly reached"


def test_progress_never_lowers_the_applied_slot() -> None:
    """P1: the applied slot determines what is served to peers."""
    for before, after in product(range(8), range(8)):
        acceptor = make_acceptor(Ballot(5, 1), (vote(4), vote(5)), applied_upto=before)
        assert acceptor.step(Progress(after, 0, Ballot(9, 3))) == Effects()
        assert acceptor.core.applied_upto == max(before, after)
        assert acceptor.core.promised == Ballot(5, 1)


def test_an_installed_snapshot_truncates_up_to_its_slot_and_no_slot_beyond() -> None:
    """P1: a vote after the snapshot may be the one that makes its value chosen."""
    for slot, truncated, applied, slots in product(range(9), (0, 3), (0, 3, 5, 7), subsets(range(4, 8))):
        votes = {item: vote(item) for item in slots}
        acceptor = make_acceptor(Ballot(5, 1), tuple(votes.values()), truncated_upto=truncated, applied_upto=applied)
        assert acceptor.step(Installed(slot)) == Effects(only_if((slot > truncated, Truncate(slot))))
        upto = max(truncated, slot)
        assert acceptor.core.truncated_upto == upto
        assert acceptor.core.applied_upto == max(applied, slot)
        assert acceptor.core.votes == {item: votes[item] for item in slots if item > upto or slot <= truncated}
        assert acceptor.core.promised == Ballot(5, 1)


# --- restart and time ------------------------------------------------------------------------------------------------


def test_after_a_restart_the_learner_gets_unapplied_votes_in_order_and_then_the_watermark() -> None:
    """P2: acknowledged votes are learned again; reporting them changes nothing."""
    watermarks = [(NO_BALLOT, 0), *((Ballot(5, node), upto) for node in MEMBERS for upto in range(3, 9))]
    for slots, applied, watermark in product(subsets(range(4, 8)), range(3, 9), watermarks):
        votes = tuple(vote(slot) for slot in reversed(slots))
        acceptor = make_acceptor(Ballot(5, 3), votes, applied_upto=applied, watermark=watermark).core
        before = dict(vars(acceptor))
        sent = [Send(MY_LEARNER, Learn(vote(slot))) for slot in slots if slot > applied]
        sent += only_if((watermark[1] > applied, Send(MY_LEARNER, Watermark(*watermark))))
        assert acceptor.recover() == Effects([], sent), (slots, applied, watermark)
        assert vars(acceptor) == before


def test_a_tick_has_no_effect_on_an_acceptor() -> None:
    acceptor = make_acceptor(Ballot(5, 1), (vote(4), vote(6)))
    before = dict(vars(acceptor.core))
    for now_ms in (0, 1, 10**12):
        assert acceptor.step(Tick(now_ms)) == Effects()
    assert vars(acceptor.core) == before


def test_an_acceptor_must_be_a_member_of_its_cluster() -> None:
    with pytest.raises(AssertionError):
        Acceptor(NON_MEMBER, MEMBERS)


# --- all messages in any order ---------------------------------------------------------------------------------------


def test_the_guarantees_hold_in_every_reachable_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """P1 and P2 after every step: the promise never falls, no vote is replaced by a lower one, restarts change nothing.

    In slot 1 the value of ballot 2.3 is chosen, so every higher ballot proposes it too; ballot 1.1 proposed another.
    """
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_SLOTS", 1)
    low, middle, high = Ballot(1, 1), Ballot(2, 3), Ballot(3, 2)
    alphabet: list[Any] = [Prepare(ballot, 1) for ballot in (low, middle, high)]
    alphabet += [Accept(low, 1, b"other", 0), Accept(middle, 1, b"value", 0), Accept(high, 1, b"value", 1)]
    alphabet += [Accept(low, 2, b"low", 0), Accept(middle, 2, b"middle", 1), Accept(high, 2, b"high", 1)]
    alphabet += [Fetched(3, (Vote(1, middle, b"value"),), 0), Fetched(3, (), 1), Installed(1), Fetch(1, 1)]
    alphabet += [Progress(1, 0, middle), Progress(1, 1, middle)]
    reached = [(Disk(), 0)]
    item = [str(reached[0])]
    for disk, applied in reached:  # grows during the loop until no new state appears
        for message in alphabet:
            acceptor = CheckedAcceptor.from_disk(replace(disk, votes=dict(disk.votes)), ME, MEMBERS, applied)
            acceptor.step(message)
            acceptor.disk.votes = dict(sorted(acceptor.disk.votes.items()))
            state = (acceptor.disk, acceptor.core.applied_upto)
            if str(state) not in item:
                item.append(str(state))
                reached.append(state)
    assert len(reached) > 80, "these messages reach fewer states than they should"
