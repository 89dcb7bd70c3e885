"""A node counts its turns as work, but not its commits or the time between turns."""

from lessor.actors.work_clock import WorkClock
from lessor.transport import clock


def test_turns_count_while_they_are_in_progress(monkeypatch):
    now_ms, work = 1_000, WorkClock()
    monkeypatch.setattr(clock, "awake_ns", lambda: now_ms * 1_000_000)
    work.start("gateway")
    now_ms += 30
    assert work.read_ms() == 30
    work.stop("gateway")
    now_ms += 500
    work.stop("gateway")  # as after a commit that failed
    assert work.read_ms() == 30
