"""A healed world waits for the sessions that are still open, but not forever."""

import pytest

from lessor.core.state.machine import StateMachine

from .checkers.base import Checker
from .checkers.catalogue import ALL
from .clock import MS
from .healthy import HealthyPhase
from .history import Verdict
from .single_fault import TIMEOUT_MS
from .swarm import run_world
from .test_slow_network import HEALTHY
from .world import HEAL_MS, World

SHORT = {"nodes": 3, "clients": 1, "duration_ms": 200, "ttls_ms": (0,), "waits_ms": (-1,), "session_timeout_ms": 500}


class ClosingWithoutLeader(World):
    """A client with a long session fails to close, because every node has just restarted."""

    def __init__(self, checkers: tuple[type[Checker], ...] = ALL) -> None:
        super().__init__(1, checkers, changes=HEALTHY | SHORT)

    def _heal(self) -> None:
        self.closing = HealthyPhase(self).loader
        self.closing.acquire(0)
        self.wait_until("the lease is granted", lambda: not self.closing.open_calls, TIMEOUT_MS)
        for node in self.nodes.values():
            node.crash()
        self.options = self.options.replace(request_timeout_ms=1)
        self.closing.close()
        self.run_until(self.now_us + 10 * MS)
        super()._heal()


@pytest.mark.slow
def test_a_long_session_whose_close_failed_may_time_out() -> None:
    world = ClosingWithoutLeader()
    verdict = run_world(world)
    assert not verdict.failure
    (close,) = [op for op in world.history.ops if op.kind == "close" and op.client == world.closing.client.number]
    assert close.verdict is not Verdict.DONE
    assert world.now_us - close.end_us > 2 * HEAL_MS * MS


def test_a_session_that_never_times_out_fails_the_world(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StateMachine, "_expire_session_if_due", lambda *_: None)
    verdict = run_world(ClosingWithoutLeader(checkers=()))  # `BoundedWork` would report it first
    assert verdict.guarantee == "liveness"
    assert "the same empty state" in verdict.failure
