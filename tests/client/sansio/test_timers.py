"""The schedule of a protocol's callbacks."""

from functools import partial

import pytest

from lessor.client.sansio.timers import Schedule


def test_due_callbacks_run_once_in_the_order_in_which_they_were_added():
    schedule, calls = Schedule(), []
    first, second, postponed = (partial(calls.append, name) for name in ("first", "second", "postponed"))
    for callback, at_ms in [(first, 9), (second, 1), (postponed, 2), (first, 5), (first, 5), (postponed, 20)]:
        schedule.set(callback, at_ms)
    schedule.run_due(10)
    assert (calls, schedule.next_due_ms()) == (["first", "second"], 20)


def test_an_interrupted_run_leaves_the_other_callbacks_due():
    def interrupt():
        raise KeyboardInterrupt

    schedule, calls = Schedule(), []
    schedule.set(interrupt, 1)
    schedule.set(partial(calls.append, "other"), 1)
    with pytest.raises(KeyboardInterrupt):
        schedule.run_due(1)
    schedule.run_due(1)
    assert (calls, schedule.next_due_ms()) == (["other"], None)
