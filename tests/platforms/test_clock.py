"""Durations are measured with clocks that NTP does not adjust, and a pause between two reads is harmless (P3)."""

import itertools
import random
import time
from types import SimpleNamespace
from typing import Any

import pytest

from lessor.platforms import clock
from lessor.platforms.clock import select_clocks

from ..support.machine import FakeClocks

NS = 1_000_000_000


@pytest.mark.parametrize("slewing", [-0.1, 0.0833, 0.1])
def test_neither_clock_is_slewed(slewing: float) -> None:
    machine = FakeClocks()
    awake_ns, elapsed_ns = select_clocks(machine)
    machine.slewing = slewing
    start, awake, initial = machine.true_time, awake_ns(), elapsed_ns()
    for _ in range(1_000):
        machine.advance(0.1)
        elapsed_ns()
    elapsed = machine.true_time - start
    assert (awake_ns() - awake) / NS == pytest.approx(elapsed, abs=1e-5)
    assert (elapsed_ns() - initial) / NS == pytest.approx(elapsed, abs=1e-5)


def test_only_one_clock_advances_while_the_machine_sleeps() -> None:
    machine = FakeClocks()
    awake_ns, elapsed_ns = select_clocks(machine)
    awake, initial = awake_ns(), elapsed_ns()
    machine.sleep(30)
    assert (elapsed_ns() - initial) / NS == pytest.approx(30, abs=1e-5), "on the first check"
    assert (awake_ns() - awake) / NS == pytest.approx(0, abs=1e-5)


def test_a_clock_returns_a_time_between_the_start_and_the_end_of_the_call() -> None:
    """Otherwise a request could appear to have been sent later than it was, or an expired lease to be held."""
    rng = random.Random(7)
    machine = FakeClocks()
    _, elapsed_ns = select_clocks(machine)
    before = 0
    for _ in range(2_000):
        machine.slewing = rng.choice([0.0, 0.0833, -0.0833])
        machine.advance(rng.random() / 10)
        first = machine.reads + 1
        if rng.random() < 0.2:
            machine.pauses[first + rng.randrange(12)] = rng.choice([0.0001, 0.01, 20.0])
        if rng.random() < 0.2:
            machine.sleeps[first + rng.randrange(12)] = rng.choice([0.05, 1.0, 3_600.0])
        start = machine.true_time
        reading = elapsed_ns()
        assert start - 1e-4 <= reading / NS <= machine.true_time + 1e-4
        assert reading >= before, "it never goes back"
        before = reading


def test_replacing_the_clocks_of_python_does_not_affect_leases() -> None:
    """freezegun does this. A frozen clock must not look like a machine that is repeatedly suspended."""
    machine = FakeClocks()
    machine.monotonic_ns = lambda: 0  # type: ignore[method-assign]
    _, elapsed_ns = select_clocks(machine)
    start, initial = machine.true_time, elapsed_ns()
    machine.advance(30)
    assert (elapsed_ns() - initial) / NS == pytest.approx(machine.true_time - start, abs=1e-5)


def fake_time(**clocks: Any) -> Any:
    """Return a fake `time` module with these clocks and readings. None makes a clock fail."""
    numbers = {name: number for number, name in enumerate(clocks, 1)}

    def clock_gettime_ns(number: int) -> int:
        reading = list(clocks.values())[number - 1]
        if reading is None:
            raise OSError(22, "Invalid argument")
        return int(reading)

    return SimpleNamespace(monotonic_ns=lambda: 11, clock_gettime_ns=clock_gettime_ns, **numbers)


@pytest.mark.parametrize(
    ("clocks", "awake", "elapsed"),
    [
        ({}, 11, 11),  # Windows
        ({"CLOCK_MONOTONIC_RAW": 5, "CLOCK_UPTIME_RAW": 4}, 4, 5),  # macOS
        ({"CLOCK_MONOTONIC_RAW": 5}, 5, 5),
        ({"CLOCK_BOOTTIME": 13}, 11, 13),
        ({"CLOCK_MONOTONIC_RAW": None, "CLOCK_BOOTTIME": 13}, 11, 13),  # the kernel refuses it
        ({"CLOCK_MONOTONIC_RAW": 5, "CLOCK_BOOTTIME": 13}, 5, 5 + 2),  # Linux, after 2 ns of sleep
    ],
)
def test_a_platform_without_a_clock_uses_the_next_best_one(clocks: dict[str, Any], awake: int, elapsed: int) -> None:
    awake_ns, elapsed_ns = select_clocks(fake_time(**clocks))
    assert (awake_ns(), elapsed_ns()) == (awake, elapsed)


@pytest.mark.skipif(not hasattr(time, "CLOCK_MONOTONIC_RAW"), reason="this machine has no such clock")
def test_a_node_uses_the_raw_clock_on_this_machine() -> None:
    raw_ms = [time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW) // 1_000_000, clock.now_ms()]
    raw_ms.append(time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW) // 1_000_000)
    assert raw_ms == sorted(raw_ms)


def test_processes_of_one_machine_share_the_clock() -> None:
    """A keeper and its parent compare deadlines."""
    clocks = [select_clocks(time)[1] for _ in range(20)]
    readings = [read_clock() for read_clock in itertools.chain(*[clocks] * 20)]
    assert all(later >= earlier - clock.NOISE_NS for earlier, later in itertools.pairwise(readings))
