"""When a late thread pauses the others. The clock is simulated."""

import sys
import threading
from types import SimpleNamespace

import pytest

from lessor.platforms import long_calls
from lessor.platforms.internal_threads import mark_internal_thread

POLL_MS = 500


class Process:
    """It has its own copy of the module, whose callback only the test calls, so that no other test is paused."""

    events = sys.monitoring.events

    def __init__(self, monkeypatch):
        self.now, self.tools, self.enabled, self.callbacks, self.on_sleep = 1_000.0, {}, {}, {}, lambda: None
        module = self.module = SimpleNamespace(__name__=long_calls.__name__, __package__="lessor.platforms")
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "sys", SimpleNamespace(monitoring=self))
            exec(long_calls.__loader__.get_code(long_calls.__name__), vars(module))
        module.time = module.native = self
        self.get_tool, self.engine = self.tools.get, module.LongCalls()

    def use_tool_id(self, tool_id, name):
        if tool_id in self.tools:
            raise ValueError(tool_id)
        self.tools[tool_id] = name

    def register_callback(self, tool_id, event, callback):
        self.callbacks[tool_id, event] = callback

    def set_events(self, tool_id, events):
        self.enabled[tool_id] = events

    def free_tool_id(self, tool_id):
        del self.tools[tool_id], self.enabled[tool_id]

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        self.on_sleep()

    def poll(self, late_s, *, engine=None, timeout_ms=POLL_MS, is_urgent=True):
        engine = engine or self.engine
        engine.expect_wait(timeout_ms, is_urgent=is_urgent)
        self.now += POLL_MS / 1000 + late_s
        return engine.check()

    def make_call(self):
        """Return how long the calling thread has to wait before a function call."""
        began = self.now
        for tool_id in list(self.enabled):
            self.callbacks[tool_id, self.events.CALL]()
        return pytest.approx(self.now - began, abs=0.0015)


@pytest.fixture
def process(monkeypatch):
    return Process(monkeypatch)


@pytest.mark.parametrize(("late_s", "options"), [(0.1, {}), (3, {"is_urgent": False}), (3, {"timeout_ms": None})])
def test_a_harmless_delay_pauses_nobody(process, late_s, options):
    assert (process.poll(late_s, **options), process.tools) == (0, {})


def test_short_delays_within_one_turn_add_up(process):
    process.poll(-0.4)
    stalls = []
    for _ in range(2):
        process.now += 0.125
        stalls.append(process.engine.check())
    assert stalls == [0, pytest.approx(0.25)]


def test_the_others_wait_until_the_thread_has_caught_up(process):
    assert process.poll(3) == 3
    caught_up_at = process.now + 0.02
    process.on_sleep = lambda: process.now < caught_up_at or process.engine.end_pause()
    assert (process.make_call(), process.tools) == (0.02, {})


@pytest.mark.parametrize(("late_s", "pause_s"), [(1, 0.1), (3_600, 0.5)])
def test_a_pause_ends_by_itself(process, late_s, pause_s):
    process.poll(late_s)
    assert (process.make_call(), process.tools) == (pause_s, {})


def test_our_other_threads_do_not_wait(process):
    process.poll(3)
    waits = []
    thread = threading.Thread(target=lambda: (mark_internal_thread(), waits.append(process.make_call())))
    thread.start()
    thread.join()
    assert (waits, process.make_call()) == ([0], 0.3)


def test_a_pause_lasts_until_every_late_thread_has_caught_up(process):
    other = process.module.LongCalls()
    other.expect_wait(POLL_MS, is_urgent=True)
    process.poll(3)
    other.check()
    process.engine.end_pause()
    assert process.tools == {4: "lessor"}
    other.end_pause()
    assert process.tools == {}


@pytest.mark.parametrize(("taken", "pause_s"), [({4: "profiler"}, 0.3), ({3: "tracer", 4: "profiler"}, 0)])
def test_other_tools_keep_their_ids(process, taken, pause_s):
    process.tools.update(taken)
    process.poll(3)
    assert (process.make_call(), process.tools) == (pause_s, taken)
