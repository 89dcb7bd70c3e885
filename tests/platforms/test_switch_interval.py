"""When a thread relaxes the short switch interval. The interpreter, the clock and the kernel's count are simulated."""

from types import SimpleNamespace

import pytest

from lessor.platforms import switch_interval
from lessor.platforms.switch_interval import RELAXED_US, SHORT_US

POLL_MS = 500


class Process:
    def __init__(self):
        self.platform, self.interval_us, self.now, self.wakeups = "linux", 5_000, 1_000.0, 0

    def getswitchinterval(self):
        return self.interval_us / 1e6

    def setswitchinterval(self, seconds):
        self.interval_us = int(1e6 * seconds)

    def take_turn(self, late_s, *, wakeups_per_s=400, timeout_ms=POLL_MS):
        """Return the interval during the work of a turn, and during the I/O and the poll that follow."""
        self.now += timeout_ms / 1000 + late_s
        self.wakeups += int(late_s * wakeups_per_s)
        self.long_calls.begin_turn(timeout_ms)
        during_work = self.interval_us
        self.long_calls.begin_io()
        return during_work, self.interval_us


@pytest.fixture
def process(monkeypatch):
    """It has its own copy of the module, which the clients and nodes of other tests cannot disturb."""
    process = Process()
    module = process.module = SimpleNamespace(__name__=switch_interval.__name__, __package__="lessor.platforms")
    monkeypatch.setattr("lessor.platforms.posix.register_at_fork", lambda **_: None)
    exec(switch_interval.__loader__.get_code(switch_interval.__name__), vars(module))
    module.sys, module.time = process, SimpleNamespace(monotonic=lambda: process.now)
    module._count_wakeups = lambda: process.wakeups
    module.shorten("holder")
    process.long_calls = module.LongCalls()
    return process


def test_an_ordinary_delay_changes_nothing(process):
    assert {process.take_turn(late_s) for late_s in (0, 0.1, 0.2, 0.2)} == {(SHORT_US, SHORT_US)}


def test_one_long_call_relaxes_it_only_until_the_next_io(process):
    assert process.take_turn(3) == (RELAXED_US, SHORT_US)
    assert process.take_turn(0, timeout_ms=0) == (RELAXED_US, SHORT_US)
    assert process.take_turn(0) == (SHORT_US, SHORT_US)


def test_a_series_keeps_it_relaxed_until_the_thread_is_on_time(process):
    process.take_turn(3)
    assert {process.take_turn(late_s) for late_s in (3, 0.1, 3)} == {(RELAXED_US, RELAXED_US)}
    assert process.take_turn(0) == (SHORT_US, SHORT_US)


def test_starvation_is_not_taken_for_another_long_call(process):
    process.take_turn(3)
    process.take_turn(3)
    assert process.take_turn(3, wakeups_per_s=1_000) == (SHORT_US, SHORT_US)
    assert process.take_turn(0) == (SHORT_US, SHORT_US)


def test_it_never_stays_relaxed_where_the_kernel_counts_no_wakeups(process):
    process.platform = "darwin"
    assert {process.take_turn(3) for _ in range(3)} == {(RELAXED_US, SHORT_US)}


def test_it_is_not_relaxed_beyond_the_value_of_the_application(process):
    process.interval_us = 1_000
    process.module.shorten("another holder")
    assert process.take_turn(3) == (SHORT_US, SHORT_US)


def test_a_value_that_the_application_sets_in_a_series_stays(process):
    process.take_turn(3)
    process.take_turn(3)
    process.interval_us = 7_000
    assert {process.take_turn(late_s) for late_s in (3, 0)} == {(7_000, 7_000)}


def test_the_relaxed_value_is_never_restored_as_that_of_the_application(process):
    process.take_turn(3)
    process.take_turn(3)
    process.module.shorten("another holder")
    process.take_turn(3)
    for user in ("holder", "another holder"):
        process.module.restore(user)
    assert process.interval_us == 5_000
