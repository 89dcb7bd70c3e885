"""The workload of a world with cached locks: the threads of each client share a `LeaseCache`, among plain claims."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from lessor.client.sansio.extensions.lease_cache import LeaseCache, Turn
from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.resources import Resource

from .application import NAMESPACE, Application
from .clock import MS
from .history import Op, Verdict

if TYPE_CHECKING:
    from .client import SimClient

NAME = "a"
THREADS_MAX = 3


@dataclass(slots=True)
class CachedLock:
    """One process's cached lock, and what the checkers need to know about it."""

    cache: LeaseCache[LeaseRecord]
    tenure_ms: int
    idle_ms: int
    turns: list[Turn] = field(default_factory=list)
    lease: LeaseRecord | None = None  # the latest
    granted_ms: int = 0
    used_ms: int = 0
    running: int = 0  # the number of blocks
    queued_steps: int = 0  # submitted to the engine, which has yet to run them


class CachedApplication(Application):
    """Drives the cache as `CachedLock` does. Its threads and the engine run in any order, with pauses in between."""

    def __init__(self, client: "SimClient") -> None:
        super().__init__(client)
        self.lock = self._new_lock()

    def restart(self) -> None:
        super().restart()
        self.lock = self._new_lock()

    def _new_lock(self) -> CachedLock:
        rng = self.world.rng
        idle_ms, tenure_ms = rng.choice((0, 30, 500, 5000)), rng.choice((20, 300, 5000))
        cache = LeaseCache[LeaseRecord](
            self.client.protocol, idle_ms=idle_ms, tenure_ms=tenure_ms, run_soon=self._submit
        )
        return CachedLock(cache, tenure_ms, idle_ms)

    # --- scheduling --------------------------------------------------------------------------------------------------

    def _later(self, after_us: int, step: Callable[[], object]) -> None:
        self.world.call_at(self.world.now_us + after_us, self._run_step, step, self.client.generation)

    def _run_step(self, step: Callable[[], object], generation: int) -> None:
        client = self.client
        if not client.alive or generation != client.generation:
            return
        if self.world.now_us < client.paused_until_us:
            self.world.call_at(client.paused_until_us + 1, self._run_step, step, generation)
            return
        client.protocol.now_ms = client.now_ms
        step()
        client.wake()

    def _submit(self, step: Callable[[], object]) -> None:
        def run() -> None:
            self.lock.queued_steps -= 1
            step()

        self.lock.queued_steps += 1
        self._later(self.world.options.hop_us, run)

    # --- blocks ------------------------------------------------------------------------------------------------------

    def _acquire(self) -> None:
        if self.world.random() < 0.25:
            super()._acquire()
        else:
            self._join()

    def _join(self) -> None:
        lock, turn = self.lock, Turn()
        if len(lock.turns) >= THREADS_MAX or self.draining or self.closed:
            return
        lock.turns.append(turn)
        lock.cache.join(turn)
        if lock.cache.first is turn:
            self._enter(turn)
            return

        def wake() -> None:
            turn.wake = None
            self._later(int(MS * self.world.random()), partial(self._enter, turn))

        def give_up() -> None:
            if turn.wake is not None:
                self._leave(turn, failed=True)

        turn.wake = wake
        if self.world.random() < self.world.options.cancel_share:
            self._later(int(50 * MS * self.world.random()), give_up)

    def _enter(self, turn: Turn) -> None:
        cache = self.lock.cache
        if self.draining or self.closed:
            self._leave(turn, failed=True)
        elif (record := cache.reuse(self.client.now_ms)) is not None:
            self.world.mark("a cached lease reused")
            self._run_block(turn, record, reused=True)
        else:
            cache.discard()
            self._submit(partial(self._claim, turn))

    def _claim(self, turn: Turn) -> None:
        client, world = self.client, self.world
        if self.draining or self.closed:
            self._leave(turn, failed=True)
            return
        ttl_ms, wait_ms = world.rng.choice(world.options.ttls_ms), world.rng.choice(world.options.waits_ms)
        op = self._begin("acquire", NAME, ttl_ms=ttl_ms, wait_ms=wait_ms)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        resources = (Resource((NAME,)),)
        claim = Claim(NAMESPACE, resources, op.holder, b"", ttl_ms, FOREVER if wait_ms < 0 else wait_ms, detached=False)
        deadline_ms = None if wait_ms < 0 else client.now_ms + wait_ms
        client.protocol.acquire(claim, on_done=partial(self._on_claimed, turn, op, claim), deadline_ms=deadline_ms)

    def _on_claimed(self, turn: Turn, op: Op, claim: Claim, outcome: Any) -> None:
        if not isinstance(outcome, LeaseRecord):
            self._on_acquired(op, claim, outcome)
            self._later(0, partial(self._leave, turn, failed=True))
            return
        op.token = outcome.token
        self._end(op, outcome, Verdict.DONE)
        outcome.on_change = partial(self._on_cached_lease_changed, op)
        self._later(int(MS * self.world.random()), partial(self._keep, turn, outcome))

    def _keep(self, turn: Turn, record: LeaseRecord) -> None:
        lock, now_ms = self.lock, self.client.now_ms
        lock.lease, lock.granted_ms = record, now_ms
        lock.cache.keep(record, record, now_ms)
        if not lock.cache.protocol.is_nearly_over(record, now_ms):
            self._run_block(turn, record, reused=False)
        else:
            self._leave(turn, failed=True)

    def _run_block(self, turn: Turn, record: LeaseRecord, *, reused: bool) -> None:
        def end() -> None:
            self.lock.running -= 1
            self._leave(turn)
            if world.random() < 0.7:
                self._later(int(world.rng.choice((0, 1, 100)) * MS * world.random()), self._join)

        world = self.world
        self.lock.running += 1
        for checker in world.hooks.block_started:
            checker.block_started(self.client, record, reused=reused)
        self._later(int(world.rng.choice((5, 5, 20, world.options.hold_ms)) * MS * world.random()), end)

    def _leave(self, turn: Turn, *, failed: bool = False) -> None:
        lock = self.lock
        lock.turns.remove(turn)
        lock.used_ms = self.client.now_ms
        lock.cache.leave(turn, lock.used_ms, failed=failed)

    def _on_cached_lease_changed(self, op: Op, record: LeaseRecord) -> None:
        if record.state is LeaseState.LOST:
            op.lost_us = self.world.now_us
        elif record.state is LeaseState.RELEASED and not self.closed:
            self._end(self._begin("release", NAME, token=record.token), None, Verdict.UNKNOWN)
