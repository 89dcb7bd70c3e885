"""A recipe sends no request for an event that it is not waiting for."""

import time
from unittest.mock import Mock

import pytest

from lessor.client.operations import Events
from lessor.client.sansio.watch import Missed, WatchState
from lessor.client.shared.deadline import Deadline
from lessor.client.shared.participants import may_change_holders
from lessor.client.sync.watch import Watch
from lessor.core.wire.events import Event


def event(revision, kind, name="x"):
    return Event(revision, 1, 0, kind, "n", (name,), 1, 1, 1, "me", 0)


def page(revision, *events):
    return Events(events=events, revision=revision, missed=0)


@pytest.fixture
def state():
    state = WatchState("n", "x", None, below=False)
    state.is_wanted = may_change_holders
    state.handle_page(page(1))
    return state


def test_only_a_wanted_event_causes_a_poll(state):
    state.hint([event(2, "renewed")])
    assert not state.is_poll_due
    state.hint([event(3, "released"), event(4, "renewed")])
    state.handle_page(page(2, event(2, "renewed")))
    assert state.is_poll_due


@pytest.mark.parametrize("feed_works", [True, False])
def test_a_periodic_poll_ends_where_the_feed_is(state, feed_works):
    state.hint([event(2, "renewed")] if feed_works else [])
    state.request_poll()
    state.handle_page(page(2, event(2, "renewed")))
    assert state.is_poll_due != feed_works


@pytest.mark.parametrize(
    ("wait", "wanted", "unwanted"),
    [
        (lambda client: next(client.party("x").observe()), "granted", ("queued", "x")),
        (lambda client: next(client.election("x").observe()), "amended", ("queued", "x")),
        (lambda client: client.acquire("x") and client.workers(["x"], 1).take(), "released", ("released", "y")),
        (lambda client: client.gate("x").shut() and client.gate("x").wait(), "semaphore_deleted", ("granted", "x")),
    ],
    ids=["party", "election", "workers", "gate"],
)
def test_a_recipe_says_which_events_it_wants(one, monkeypatch, wait, wanted, unwanted):
    def intercept(watch):
        raise LookupError(watch._state.is_wanted)

    monkeypatch.setattr(Watch, "__enter__", intercept)
    with pytest.raises(LookupError) as raised:
        wait(one)
    (is_wanted,) = raised.value.args
    assert is_wanted(event(1, wanted))
    assert not is_wanted(event(1, "renewed"))
    assert not is_wanted(event(1, *unwanted))


def test_a_long_backlog_is_skipped_if_only_the_present_matters(state):
    state.backlog_max = 2
    assert state.next_request().operation.limit == 2
    state.handle_page(page(3, event(2, "queued"), event(3, "queued")))
    assert (state.pop_event(), state.is_poll_due) == (None, True)
    state.handle_page(page(900))
    assert (state.pop_event(), state.pop_event(), state.is_poll_due) == (Missed(2, 900), None, False)


def test_an_observer_reads_once_for_a_burst_of_changes(one, other):
    with one.party("x").observe() as observation:
        assert next(observation) == []
        observation._fetch = fetch = Mock(wraps=observation._fetch)
        leases = [other.party("x").join() for _ in range(10)]
        assert len(next(observation)) == 10
        assert not observation._advance(Deadline(time.monotonic, 0.05))
        assert fetch.call_count == 1
        for lease in leases:
            lease.release()
