"""The expiry timer: active only on the leader, and tolerant of a slow lease clock (P4)."""

from itertools import product
from typing import Any

import pytest

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.expiry_timer import EXPIRY_RETRY_MS, ExpiryTimer
from lessor.core.wire.messages import ExpiryDue, Leadership, NextDeadline, Tick

NODE = 2
OWN_BALLOT = Leadership("leader", Ballot(3, NODE), NODE)
CANDIDATE = Leadership("candidate", NO_BALLOT, 0)
LEADERLESS = Leadership("follower", NO_BALLOT, 0)
OTHERS = Leadership("follower", Ballot(4, 1), 1)
NOT_MINE = (CANDIDATE, LEADERLESS, OTHERS)
EXPIRY_DUE = Effects([], [Send(Address(NODE, Role.PROPOSER), ExpiryDue())])
NO_EFFECTS = Effects()
START_MS = 70_000  # the node's clock, independent of the lease clock


def timer(*messages: Any) -> ExpiryTimer:
    """Return a timer that has received the messages, none of which may cause output before the next tick."""
    core = ExpiryTimer(NODE)
    for message in messages:
        assert core.step(message) == NO_EFFECTS, f"{message}"
    return core


def fire_times(core: ExpiryTimer, upto_ms: int) -> list[int]:
    """Return the times at which the timer fires, ticking every millisecond."""
    sent = []
    for after_ms in range(upto_ms):
        effects = core.step(Tick(START_MS + after_ms))
        assert effects in (EXPIRY_DUE, NO_EFFECTS)
        if effects == EXPIRY_DUE:
            sent.append(after_ms)
        wake_at_ms = core.wake_at_ms
        assert wake_at_ms is None or wake_at_ms > START_MS + after_ms, "spins"
    return sent


@pytest.mark.parametrize("clock_ms", [6_000, 10**9])
@pytest.mark.parametrize("left_ms", [-5_000, -1, 0, 1, 30, 99])
def test_the_timer_requests_a_batch_at_the_deadline_and_retries_until_one_is_applied(
    clock_ms: int, left_ms: int
) -> None:
    first_ms = max(left_ms, 0)  # a deadline in the past is due immediately
    expected = list(range(first_ms, 200, EXPIRY_RETRY_MS))
    assert fire_times(timer(OWN_BALLOT, NextDeadline(clock_ms, clock_ms + left_ms)), 200) == expected


def test_p4_a_deadline_counts_from_the_tick_after_its_message_so_it_is_never_early() -> None:
    core = timer(OWN_BALLOT, Tick(START_MS), NextDeadline(100, 400))
    assert core.step(Tick(START_MS + 1_000)) == NO_EFFECTS
    assert core.wake_at_ms == START_MS + 1_300
    assert core.step(Tick(START_MS + 1_299)) == NO_EFFECTS
    assert core.step(Tick(START_MS + 1_300)) == EXPIRY_DUE


@pytest.mark.slow
def test_the_timer_is_active_only_on_the_leader_whatever_the_order_of_messages() -> None:
    sent: tuple[Any, ...] = (
        OWN_BALLOT,
        *NOT_MINE,
        NextDeadline(100, 110),
        NextDeadline(100, 103),
        NextDeadline(120, 0),
    )
    for messages, ticks in product(product(sent, repeat=4), (True, False)):
        leads = False
        left_ms: int | None = None
        for message in messages:
            if isinstance(message, NextDeadline):
                left_ms = message.deadline_ms - message.clock_ms if message.deadline_ms else None
            else:
                leads = message == OWN_BALLOT
                left_ms = left_ms if leads else None
        core = ExpiryTimer(NODE)
        for message in messages:
            assert core.step(message) == NO_EFFECTS, f"{messages}"
            if ticks:
                core.step(Tick(START_MS))
        expected = [] if not leads or left_ms is None else list(range(left_ms, 12, EXPIRY_RETRY_MS))
        assert fire_times(core, 12) == expected, f"{messages}, with{'' if ticks else 'out'} ticks between"
        assert (core.wake_at_ms is not None) == bool(expected), f"{messages}: sleeps until it is notified"


@pytest.mark.parametrize("other", NOT_MINE, ids=lambda leadership: f"{leadership.role}-of-{leadership.leader}")
def test_losing_the_leadership_clears_the_deadline(other: Leadership) -> None:
    for ticked in (True, False):
        core = timer(OWN_BALLOT, NextDeadline(100, 110), *[Tick(START_MS)] * ticked, other)
        assert fire_times(core, 20) == []
        assert core.wake_at_ms is None
        assert core.step(OWN_BALLOT) == NO_EFFECTS
        assert fire_times(core, 20) == []
        core.step(NextDeadline(100, 105))
        assert fire_times(core, 20) == [5]


def test_a_deadline_that_arrives_before_the_leadership_counts() -> None:
    # the proposer notifies the learner before the timer, so the learner's message may arrive first
    early = NextDeadline(100, 110), Tick(START_MS)
    assert timer(*early).wake_at_ms is None
    core = timer(*early)
    assert core.step(OWN_BALLOT) == NO_EFFECTS
    assert core.wake_at_ms == START_MS + 10
    assert fire_times(core, 20) == [10]


def test_a_later_deadline_message_replaces_the_earlier_one() -> None:
    for first_ms, second_ms, gap_ms in product((0, 5, 40), (None, 0, 5, 40), (None, 0, 5, 45)):
        core = timer(OWN_BALLOT, NextDeadline(100, 100 + first_ms))
        now_ms = START_MS
        if gap_ms is not None:
            for now_ms in range(START_MS, START_MS + gap_ms + 1):
                core.step(Tick(now_ms))
        core.step(NextDeadline(200, 200 + second_ms if second_ms is not None else 0))
        sent = [at_ms for at_ms in range(50) if core.step(Tick(now_ms + at_ms)) == EXPIRY_DUE]
        assert sent == ([] if second_ms is None else [second_ms]), f"{first_ms}, {gap_ms} later {second_ms}"


def test_a_late_tick_requests_only_one_batch() -> None:
    core = timer(OWN_BALLOT, NextDeadline(100, 110), Tick(START_MS))
    assert core.step(Tick(START_MS + 60_000)) == EXPIRY_DUE
    assert core.step(Tick(START_MS + 60_000)) == NO_EFFECTS
    assert core.wake_at_ms == START_MS + 60_000 + EXPIRY_RETRY_MS


def test_a_repeated_leadership_message_changes_nothing() -> None:
    core = timer(OWN_BALLOT, NextDeadline(100, 110), Tick(START_MS), OWN_BALLOT)
    assert fire_times(core, 20) == [10]
