"""Rare but correct histories, which the checkers must accept."""

from collections.abc import Callable
from typing import Any

import pytest

from lessor.client.errors import Unavailable
from lessor.client.states import LeaseState
from lessor.core import limits
from lessor.core.wire.commands import FOREVER, Break, Claim
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import NotHeld

from .application import NAMESPACE
from .checkers.base import Checker
from .checkers.bounded_work import BoundedWork
from .checkers.p8_refused_releases import RefusedReleases
from .clock import MS
from .healthy import HealthyPhase, Loader
from .single_fault import TIMEOUT_MS
from .swarm import MUTANT_DEFAULTS
from .test_slow_network import HEALTHY, LONG_TIMEOUTS
from .world import World, override_limits

pytestmark = pytest.mark.slow

LATENCY_MS = 40
STEADY = {"nodes": 1, "clients": 1, "duration_ms": 1, "latency_us": LATENCY_MS * MS, "jitter_us": 0, "commit_us": 50}


def run_script(script: Callable[[HealthyPhase], None], checker: type[Checker], seed: int) -> None:
    """Run a script in a healthy world, in place of its healing."""
    world = World(seed, (checker,), changes=MUTANT_DEFAULTS | HEALTHY | LONG_TIMEOUTS | STEADY)
    vars(world)["_heal"] = lambda: script(HealthyPhase(world))
    world.run()


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_notice_behind_the_refusal_is_too_late_even_if_the_token_was_released_again(seed: int) -> None:
    """A client whose break of its own lease times out releases the token in the background."""

    def script(phase: HealthyPhase) -> None:
        world, client, protocol = phase.world, phase.client, phase.client.protocol
        ((_, lease),) = phase.loader.holding.values()
        outcomes: list[Any] = []
        protocol.now_ms = client.now_ms
        deadline_ms = client.now_ms + LATENCY_MS * 3 // 2  # while one packet returns with the responses and the notice
        protocol.dispatch(Break(lease.token, "in the way"), on_done=outcomes.append, deadline_ms=deadline_ms)
        protocol.release(lease, on_done=outcomes.append)
        client.wake()
        world.wait_until("both calls have ended", lambda: len(outcomes) == 2, TIMEOUT_MS)
        assert [type(outcome) for outcome in outcomes] == [Unavailable, NotHeld]
        assert lease.state is LeaseState.RELEASED
        assert world.coverage["a loss hidden by an ambiguous refusal"]

    run_script(script, RefusedReleases, seed)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_waiters_below_an_absent_one_use_up_the_budget(seed: int) -> None:
    def script(phase: HealthyPhase) -> None:
        world = phase.world

        def claim(app: Loader, *path: str) -> None:
            op = app.request(Claim(NAMESPACE, (Resource(path),), "", b"", 0, FOREVER, detached=False))
            world.wait_until("the claim is in the log", lambda: op.holder in world.ledger.by_holder, TIMEOUT_MS)

        leaving = phase._start_loader()
        claim(phase.loader, "parent")
        for _ in range(2):  # the second is left to the next entry
            claim(leaving, "parent")
        for child in range(2 * limits.LOOKUPS_PER_WORK):
            claim(phase.loader, "parent", str(child))
        with override_limits({"ENTRY_WORK_MAX": 3}):
            leaving.client.die()
            world.wait_until("work is left", lambda: bool(world.coverage["a backlog of grants"]), TIMEOUT_MS)

    run_script(script, BoundedWork, seed)
