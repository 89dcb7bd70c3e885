"""A busy leader sends each `Accept` to the fastest majority immediately, and to the other followers shortly after."""

from random import Random

import pytest

from lessor.core import limits
from lessor.core.ballot import quorum
from lessor.core.wire.messages import Accept, ExpiryDue, HandOver, Progress

from ...support.tiers import mostly_slow
from ..support.proposers import NODE, leader

DELAY_MS = limits.ACCEPT_DELAY_MS


def recipients(sends):
    """Return the slots sent to each peer."""
    slots = {}
    for send in sends:
        if isinstance(send.message, Accept) and send.to.node != NODE:
            slots.setdefault(send.to.node, []).append(send.message.slot)
    return slots


def propose(proposer, after_ms=1):
    return recipients(proposer.run(ExpiryDue()) + proposer.tick(after_ms))


def choose(proposer, *voters):
    slot = proposer.core.term.next_slot - 1
    return recipients(proposer.run(Progress(slot, 0, proposer.core.ballot, voters=voters)))


@pytest.fixture
def busy():
    """Return a leader whose latest slots were chosen with node 3 and have just been flushed to node 1."""
    proposer = leader()
    propose(proposer)
    choose(proposer, NODE, 3)
    slot = proposer.core.term.next_slot
    assert propose(proposer) == {3: [slot], 1: [slot]}, "after a pause, nobody waits"
    choose(proposer, NODE, 3)
    return proposer


def test_the_follower_outside_the_majority_gets_several_slots_together(busy):
    first = busy.core.term.next_slot
    for slot in range(first, first + 3):
        assert propose(busy) == {3: [slot]}
        assert choose(busy, NODE, 3) == {}
    assert busy.core.wake_at_ms == busy.now_ms - 3 + DELAY_MS
    sends = busy.tick(DELAY_MS - 3)
    assert recipients(sends) == {1: [first, first + 1, first + 2]}
    assert {send.message.chosen_upto for send in sends} == {first + 2}, "so that it applies them, and does not respond"


def test_a_failed_follower_delays_one_slot_and_drops_out_of_the_fast_majority(busy):
    slot = busy.core.term.next_slot
    assert propose(busy) == {3: [slot]}
    assert recipients(busy.tick(DELAY_MS - 1)) == {1: [slot]}
    choose(busy, NODE, 1)
    assert propose(busy) == {1: [slot + 1]}


def test_a_leader_flushes_delayed_slots_before_it_hands_over(busy):
    slot = busy.core.term.next_slot
    propose(busy)
    assert recipients(busy.run(HandOver(1))) == {1: [slot]}


@pytest.mark.parametrize("size", mostly_slow([2, 3, 4, 5, 7]))
def test_a_majority_gets_each_slot_immediately_and_every_peer_gets_it_once_in_order_and_on_time(size, rng: Random):
    proposer = leader(tuple(range(1, size + 1)))
    peers, first = proposer.core.peers, proposer.core.term.next_slot
    got, proposed_at = {peer: [] for peer in peers}, {}

    def note(sent):
        for peer, slots in sent.items():
            got[peer] += slots
            assert proposer.now_ms - proposed_at[slots[0]] <= DELAY_MS

    for slot in range(first, first + 40):
        sent = propose(proposer, rng.randint(0, min(20, proposer.core.wake_at_ms - proposer.now_ms)))
        proposed_at[slot] = proposer.now_ms
        assert 1 + sum(slot in slots for slots in sent.values()) >= quorum(size)
        note(sent)
        note(choose(proposer, *rng.sample((NODE, *peers, 99), rng.randint(0, size))))
    note(recipients(proposer.tick(proposer.core.wake_at_ms - proposer.now_ms)))
    assert got == {peer: list(proposed_at) for peer in peers}
