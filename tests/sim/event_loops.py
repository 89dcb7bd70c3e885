"""An optional final phase: the event loops of two asyncio clients are blocked, slow or stopped for a while.

Each client holds leases with and without work and a TTL, and waits for more. Its engine keeps running, and learns about
the loop only as the real one does: from `is_running`, and from probes. The checkers see what the loop really does.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio import event_loop
from lessor.client.sansio.records import LeaseRecord
from lessor.core.wire.commands import FOREVER, Claim, ClaimAny
from lessor.core.wire.resources import Resource

from .application import NAMESPACE
from .clock import MS
from .healthy import SHORT_TTL_MS, HealthyPhase, Loader
from .history import Op
from .single_fault import ProbeClient

if TYPE_CHECKING:
    from .world import World

HEALTHY_CLUSTER, FAULTY_CLUSTER = KINDS = 1, 2
"""The values of `options.event_loops`. Only in a healthy cluster do leases have to last, or to end in time."""

CLIENTS, ROUNDS = 2, 4
TTLS_MS: Final = (0, 0, 1_500, 2_500, 4_000)
SESSION_TIMEOUTS_MS: Final = (1_500, 2_500, 4_000)
SPELLS_MS: Final = (80, 400, 1_200, 3_000, 7_000, 9_000)
"""How long a loop stays in one condition. The longest outlast any lease that is not kept."""

GAP_MS: Final = (110, 200)
"""The time between two iterations of a slow loop, or of one that runs in bursts. It exceeds `LATE_MS`."""

STEP_US: Final = 50 * MS


class Condition(Enum):
    """What a loop really does."""

    RESPONSIVE = "a responsive event loop"
    SLOW = "a slow event loop"  # each iteration is late
    BURSTS = "an event loop that runs in bursts"  # as with `run_until_complete`, it has always stopped again
    BLOCKED = "a blocked event loop"
    STOPPED = "a stopped event loop"

    @property
    def is_stalled(self) -> bool:
        return self in (Condition.BLOCKED, Condition.STOPPED)


class SimLoop:
    """An event loop, as far as another thread can use it."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.condition = Condition.RESPONSIVE
        self._ready: list[Callable[[], None]] = []
        self._next_iteration_us = 0

    @property
    def is_running(self) -> bool:
        return self.condition not in (Condition.BURSTS, Condition.STOPPED)

    def enter(self, condition: Condition) -> None:
        self.condition = condition
        self._schedule()

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._ready.append(callback)
        self._schedule()

    def _schedule(self) -> None:
        world = self.world
        world.call_at(max(world.now_us + world.options.hop_us, self._next_iteration_us), self._iterate)

    def _iterate(self) -> None:
        world = self.world
        if self.condition.is_stalled or not self._ready:
            return
        if world.now_us < self._next_iteration_us:
            self._schedule()
            return
        if self.condition is not Condition.RESPONSIVE:
            self._next_iteration_us = world.now_us + world.rng.randint(*GAP_MS) * MS
        ready, self._ready = self._ready, []
        for callback in ready:
            callback()


class LoopClient(ProbeClient):
    """A client whose engine probes an event loop, as `client/aio/loop_link.py` does."""

    def __init__(self, world: "World", number: int) -> None:
        self.loop = SimLoop(world)
        self._results: list[Callable[[], None]] = []
        self._probed_ms: int | None = None
        super().__init__(world, number)
        self._answered_ms = self.now_ms

    def is_lease_wanted(self, lease: LeaseRecord) -> bool:
        state = self.protocol.loop_state  # `checkers/event_loops.py` checks the rest, from the loop's real condition
        return state is event_loop.LoopState.ON_TIME or (state is event_loop.LoopState.LATE and lease.is_in_use)

    def turn(self) -> None:
        now_ms = self.now_ms
        state = event_loop.classify_loop(
            now_ms, is_running=self.loop.is_running, probed_ms=self._probed_ms, answered_ms=self._answered_ms
        )
        self.protocol.handle_loop_state(state)
        super().turn()
        is_in_doubt = now_ms - self._answered_ms > event_loop.LATE_MS or state is not event_loop.LoopState.ON_TIME
        if self._probed_ms is None and (self._results or is_in_doubt):
            self._probed_ms = now_ms
            self.loop.call_soon(self._answer_probe)

    def deliver(self, resume_task: Callable[[], None]) -> None:
        """Pass a result to its task, with the next probe."""
        self._results.append(resume_task)

    def _answer_probe(self) -> None:
        self._probed_ms, self._answered_ms = None, self.now_ms
        while self._results:
            self.loop.call_soon(self._results.pop(0))
        if self.protocol.loop_state is not event_loop.LoopState.ON_TIME:
            self.wake()


@dataclass(slots=True, eq=False)
class LoopLease:
    """A lease of a `LoopClient`, with what the application knows about it."""

    client: LoopClient
    record: LeaseRecord
    has_work: bool = False  # its task has received it, and is inside its block


class LoopApplication(Loader):
    """Tasks that receive their grants through the loop. Some work under them, and others only keep them."""

    client: LoopClient

    def __init__(self, client: LoopClient) -> None:
        super().__init__(client)
        self.leases: list[LoopLease] = []

    def start_task(self, name: str) -> None:
        ttl_ms = self.world.rng.choice(TTLS_MS)
        self.request(Claim(NAMESPACE, (Resource((name,)),), "", b"", ttl_ms, FOREVER, detached=False))

    def _on_acquired(self, op: Any, claim: Claim | ClaimAny, outcome: Any) -> None:
        super()._on_acquired(op, claim, outcome)
        if isinstance(outcome, LeaseRecord):
            self.leases.append(lease := LoopLease(self.client, outcome))
            if self.client.loop.condition.is_stalled:
                self.world.mark("a grant for a stalled event loop")
            if self.world.random() < 0.5:
                self.client.deliver(partial(self._start_work, lease))

    def _start_work(self, lease: LoopLease) -> None:
        if not lease.record.has_ended:
            lease.has_work = True
            lease.record.set_in_use(True)

    def release_all(self) -> None:
        for token in list(self.holding):
            self._release(token, self.client.generation)


class EventLoopPhase(HealthyPhase):
    """Takes each loop through a few conditions in each round, and reports the leases to the checkers."""

    def run(self) -> None:
        world = self.world
        self.is_healthy = world.options.event_loops == HEALTHY_CLUSTER
        self.apps = [self._start_app() for _ in range(CLIENTS)]
        for number in range(ROUNDS):
            contended = [self._start_tasks(app, f"{app.client.number}.{number}") for app in self.apps]
            start_us = world.now_us + world.rng.randint(100, 1_500) * MS
            end_us = max(self._plan_conditions(app.client.loop, start_us) for app in self.apps)
            for held in contended:
                world.call_at(world.rng.randint(start_us, end_us), self._make_way, held)
            for _ in range(0 if self.is_healthy else 3):
                world.call_at(world.rng.randint(start_us, end_us), self._disturb)
            self._observe_until(end_us + 1_000 * MS)
            self._wait("every waiting task has its lease", self._release_all)

    def _start_app(self) -> LoopApplication:
        world = self.world
        options, program = world.options, world.program
        world.options = options.replace(session_timeout_ms=world.rng.choice(SESSION_TIMEOUTS_MS))
        world.program = LoopApplication
        client = LoopClient(world, world.clients[-1].number + 1)
        world.options, world.program = options, program
        world.clients.append(client)
        assert isinstance(client.app, LoopApplication)
        return client.app

    def _start_tasks(self, app: LoopApplication, suffix: str) -> Op:
        """Start tasks for free names, and for one that is taken. Return the call that holds that one."""
        rng, name = self.world.rng, f"taken{suffix}"
        held = self.loader.request(Claim(NAMESPACE, (Resource((name,)),), "", b"", SHORT_TTL_MS, 0, detached=False))
        self._wait_for_grants()
        for index in range(rng.randint(1, 3)):
            app.start_task(f"free{suffix}.{index}")
        for _ in range(rng.choice((0, 1, 3))):
            app.start_task(name)
        return held

    def _plan_conditions(self, loop: SimLoop, at_us: int) -> int:
        """Schedule a few conditions from this time on, and return when the loop is responsive again."""
        world = self.world
        for _ in range(world.rng.randint(1, 3)):
            (condition,) = world.rng.choices(list(Condition), (1, 1, 1, 4, 3))
            world.call_at(at_us, self._enter, loop, condition)
            at_us += int(world.rng.choice(SPELLS_MS) * MS * (0.75 + world.random() / 2))
        world.call_at(at_us, self._enter, loop, Condition.RESPONSIVE)
        return at_us

    def _enter(self, loop: SimLoop, condition: Condition) -> None:
        self._report()
        if condition is not Condition.RESPONSIVE:
            self.world.count_fault(condition.value)
        loop.enter(condition)
        self._report()

    def _make_way(self, held: Op) -> None:
        self.loader._schedule_release(0, held.token)

    def _disturb(self) -> None:
        world = self.world
        client, for_us = world.rng.choice(self.apps).client, world.rng.choice(SPELLS_MS[:4]) * MS
        match world.rng.randrange(3):
            case 0:
                for leader in world.leaders():
                    leader.crash()
                    world.restart_later(leader)
            case 1:
                client.drop_connections(for_us)
            case _:
                client.pause(for_us)
        world.count_fault("a fault beside a troubled event loop")

    def _observe_until(self, end_us: int) -> None:
        world = self.world
        while world.now_us < end_us:
            world.run_until(world.now_us + STEP_US)
            self._report()

    def _report(self) -> None:
        for app in self.apps if self.is_healthy else ():
            for checker in self.world.hooks.loop_observed:
                checker.loop_observed(app.client, app.leases)

    def _release_all(self) -> bool:
        """Release what is held, and return whether every call has ended."""
        for app in self.apps:
            app.release_all()
            app.leases.clear()
        return not any(app.open_calls or app.holding for app in self.apps)
