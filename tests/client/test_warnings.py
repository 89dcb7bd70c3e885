"""A process gives each warning once, and remembers a bounded number of them."""

import os
import sys

import pytest

from lessor.client.warnings import SUBJECTS_MAX, is_first_warning

from ..support.given_warnings import count_remembered, forget_warnings


@pytest.fixture(autouse=True)
def fresh_process():
    forget_warnings()
    yield
    forget_warnings()


def test_a_warning_is_new_once_for_each_kind_and_subject():
    cases = [("a",), ("b",), ("a", "x"), ("b", "x"), ("a", "x", "y"), ("a", "xy")]
    assert all(is_first_warning(*case) for case in cases)
    assert not any(is_first_warning(*case) for case in cases)


def test_a_flood_takes_bounded_memory_and_loses_no_new_warning():
    for number in range(3 * SUBJECTS_MAX):
        assert is_first_warning("flood", number)
        assert not is_first_warning("flood", number)
        assert count_remembered("flood") <= SUBJECTS_MAX


def test_a_limited_kind_stops_instead_of_starting_over():
    given = [number for number in [*range(2 * SUBJECTS_MAX), 0] if is_first_warning("flood", number, at_most=3)]
    assert given == [0, 1, 2]
    assert count_remembered("flood") == 3


@pytest.mark.parametrize("at_most", [None, 3])
def test_a_flood_neither_repeats_nor_hides_another_kind(at_most):
    assert is_first_warning("rare", "before")
    for number in range(3 * SUBJECTS_MAX):
        is_first_warning("flood", number, at_most=at_most)
    assert not is_first_warning("rare", "before")
    assert is_first_warning("rare", "after")


def race(kind, step):
    """Run a second call inside a first one, before its bytecode number `step`, as a thread or signal handler can."""
    results, steps = [], iter(range(step, -1, -1))

    def trace(frame, event, _):
        frame.f_trace_opcodes = True
        if event == "opcode" and next(steps, None) == 0:
            results.append(is_first_warning(kind, "x"))
        return trace

    previous = sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Python 3.12 otherwise reports no opcodes in the first traced call
    sys.settrace(trace)
    try:
        results.append(is_first_warning(kind, "x"))
    finally:
        sys.settrace(previous)
    return results


def test_exactly_one_of_two_overlapping_calls_wins():
    step = 0
    while len(results := race(f"kind {step}", step)) == 2:
        assert sorted(results) == [False, True], step
        step += 1
    assert step > 10, "the calls never overlapped"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_a_forked_child_gives_only_new_warnings():
    assert is_first_warning("kind", "parent")
    if not (pid := os.fork()):
        os._exit(is_first_warning("kind", "parent") or not is_first_warning("kind", "child"))
    assert os.waitpid(pid, 0)[1] == 0
