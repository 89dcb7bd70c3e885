"""When a late thread pauses the others. The clock is simulated."""

import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from lessor.platforms import long_calls
from lessor.platforms.internal_threads import mark_internal_thread

POLL_MS = 500


class Process:
    """It has its own copy of the module, whose callback only the test calls, so that no other test is paused."""

    events = sys.monitoring.events

    def __init__(self, monkeypatch):
        self.now, self.tools, self.enabled, self.callbacks, self.stalls = 1_000.0, {}, {}, {}, []
        self.on_sleep = lambda: None
        module = self.module = SimpleNamespace(__name__=long_calls.__name__, __package__="lessor.platforms")
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "sys", SimpleNamespace(monitoring=self, _current_frames=sys._current_frames))
            exec(long_calls.__loader__.get_code(long_calls.__name__), vars(module))
        module.native, module.awake_ns = self, lambda: round(1e9 * self.now)
        self.get_tool, self.engine = self.tools.get, module.LongCalls(self.stalls.append)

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

    def sleep(self, seconds):
        self.now += seconds
        self.on_sleep()

    def poll(self, late_s, *, engine=None, timeout_ms=POLL_MS, is_urgent=True):
        def poll(_):
            self.sleep(POLL_MS / 1000 + late_s)
            return ["event"]

        assert (engine or self.engine).poll(poll, timeout_ms, is_urgent=is_urgent) == ["event"]

    def make_call(self):
        """Return how long the calling thread has to wait before a function call."""
        began = self.now
        for tool_id in list(self.enabled):
            self.callbacks[tool_id, self.events.PY_START]()
        return pytest.approx(self.now - began, abs=0.0015)


@pytest.fixture
def process(monkeypatch):
    return Process(monkeypatch)


@pytest.mark.parametrize(("late_s", "options"), [(0.1, {}), (3, {"is_urgent": False}), (3, {"timeout_ms": None})])
def test_a_harmless_delay_pauses_nobody(process, late_s, options):
    process.poll(late_s, **options)
    assert (process.stalls, process.tools) == ([], {})


def test_short_delays_within_one_turn_add_up(process):
    process.poll(-0.4)
    for _ in range(2):
        process.now += 0.125
        process.engine.check()
    assert process.stalls == [250]


def test_a_stall_at_the_end_of_a_turn_is_noticed_before_the_next_poll(process):
    process.poll(0)
    process.now += 3
    assert process.engine.poll(lambda timeout_ms: [timeout_ms], POLL_MS, is_urgent=True) == [0]
    assert (process.stalls, process.make_call()) == ([3_000], 0.3)


def test_the_others_wait_until_the_thread_has_caught_up(process):
    process.poll(3)
    caught_up_at = process.now + 0.02
    process.on_sleep = lambda: process.now < caught_up_at or process.engine.end_pause()
    assert (process.make_call(), process.tools) == (0.02, {})


@pytest.mark.parametrize(("late_s", "pause_s"), [(1, 0.1), (3_600, 0.5)])
def test_a_pause_ends_by_itself(process, late_s, pause_s):
    process.poll(late_s)
    assert (process.make_call(), process.tools) == (pause_s, {})


def test_a_pause_that_nobody_meets_is_ended_by_its_thread(process):
    process.poll(3)
    process.poll(0)
    process.poll(0, is_urgent=False)
    assert process.tools == {}


def test_the_first_polls_after_a_stall_begin_a_pause_even_if_they_are_on_time(process):
    process.poll(3)
    pauses = []
    for _ in range(long_calls.WARY_POLLS + 1):
        process.engine.end_pause()
        process.poll(0)
        pauses.append(bool(process.enabled))
    assert pauses == [True] * long_calls.WARY_POLLS + [False]


def test_nothing_can_preempt_a_late_thread_between_its_poll_and_the_pause(process):
    """Python checks for a waiting thread only where it would also call a profiler."""
    seen = []
    sys.setprofile(
        lambda frame, *_: seen.append(
            (frame.f_globals is vars(process.module), process.now > 1_001, bool(process.enabled))
        )
    )
    try:
        process.poll(3)
    finally:
        sys.setprofile(None)
    assert (True, True, True) in seen
    assert (True, True, False) not in seen


def test_our_other_threads_do_not_wait(process):
    with ThreadPoolExecutor(1) as ours, ThreadPoolExecutor(1) as started_by_us:
        ours.submit(mark_internal_thread).result()
        process.poll(3)
        assert [pool.submit(process.make_call).result() for pool in (ours, started_by_us)] == [0, 0]
    assert process.make_call() == 0.3


def test_threads_wait_only_where_signal_handlers_can_run_anyway(process):
    process.poll(3)
    assert process.enabled == {4: process.events.PY_START | process.events.JUMP}


def test_a_pause_lasts_until_every_late_thread_has_caught_up(process):
    other = process.module.LongCalls()
    process.poll(0, engine=other)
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
