"""A busy leader sends each `Accept` to the fastest majority at once, and to the other followers soon after."""

from random import Random

import pytest

from lessor.core import limits
from lessor.core.ballot import quorum
from lessor.core.wire.messages import Accept, HandOver, Nudge, Progress

from ..support.proposers import NODE, leader

DELAY_MS = limits.ACCEPT_DELAY_MS


def recipients(sends):
    """Return the slots that each peer is sent."""
    slots = {}
    for send in sends:
        if isinstance(send.message, Accept) and send.to.node != NODE:
            slots.setdefault(send.to.node, []).append(send.message.slot)
    return slots


def propose(watched, after_ms=1):
    return recipients(watched.run(Nudge()) + watched.tick(after_ms))


def choose(watched, *voters):
    slot = watched.core.term.next_slot - 1
    return recipients(watched.run(Progress(slot, 0, watched.core.ballot, voters=voters)))


@pytest.fixture
def busy():
    """A leader whose last slots were chosen with node 3, and that has just sent node 1 all of them."""
    watched = leader()
    propose(watched)
    choose(watched, NODE, 3)
    slot = watched.core.term.next_slot
    assert propose(watched) == {3: [slot], 1: [slot]}, "after a pause, nobody waits"
    choose(watched, NODE, 3)
    return watched


def test_the_follower_outside_the_majority_gets_several_slots_together(busy):
    first = busy.core.term.next_slot
    for slot in range(first, first + 3):
        assert propose(busy) == {3: [slot]}
        assert choose(busy, NODE, 3) == {}
    assert busy.core.wake_at_ms == busy.now_ms - 3 + DELAY_MS
    sends = busy.tick(DELAY_MS - 3)
    assert recipients(sends) == {1: [first, first + 1, first + 2]}
    assert {send.message.chosen_upto for send in sends} == {first + 2}, "so that it applies them, and does not respond"


def test_a_follower_that_fails_delays_one_slot_and_loses_its_place(busy):
    slot = busy.core.term.next_slot
    assert propose(busy) == {3: [slot]}
    assert recipients(busy.tick(DELAY_MS - 1)) == {1: [slot]}
    choose(busy, NODE, 1)
    assert propose(busy) == {1: [slot + 1]}


def test_a_leader_that_hands_over_first_sends_what_it_has_delayed(busy):
    slot = busy.core.term.next_slot
    propose(busy)
    assert recipients(busy.run(HandOver(1))) == {1: [slot]}


@pytest.mark.parametrize("size", [2, 3, 4, 5, 7])
def test_a_majority_gets_each_slot_at_once_and_everybody_gets_it_once_in_order_and_in_time(size, chance: Random):
    watched = leader(tuple(range(1, size + 1)))
    peers, first = watched.core.peers, watched.core.term.next_slot
    got, proposed_at = {peer: [] for peer in peers}, {}

    def note(sent):
        for peer, slots in sent.items():
            got[peer] += slots
            assert watched.now_ms - proposed_at[slots[0]] <= DELAY_MS

    for slot in range(first, first + 40):
        sent = propose(watched, chance.randint(0, min(20, watched.core.wake_at_ms - watched.now_ms)))
        proposed_at[slot] = watched.now_ms
        assert 1 + sum(slot in slots for slots in sent.values()) >= quorum(size)
        note(sent)
        note(choose(watched, *chance.sample((NODE, *peers, 99), chance.randint(0, size))))
    note(recipients(watched.tick(watched.core.wake_at_ms - watched.now_ms)))
    assert got == {peer: list(proposed_at) for peer in peers}
