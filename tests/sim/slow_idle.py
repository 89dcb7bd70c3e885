"""An optional final phase: the disks are slow, but the slots are far from full, so nobody has a reason to hold back.

One client tries free names at a steady rate. Slow is not overloaded: every call must be granted, a few commits late.
"""

from collections import deque
from functools import partial
from typing import Any, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.client.sansio.send_window import BURST_START
from lessor.core.wire.commands import Claim
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Resource
from lessor.transport.packets import decode_packet

from .application import NAMESPACE
from .clock import MS
from .healthy import HealthyPhase
from .history import Op

FLAT_NAMES, PATHS = KINDS = 1, 2
"""The values of `options.slow_idle`."""

COMMIT_MS: Final = 500
CALLS_PER_S, CALLS = 150, 750
"""About a seventh of what one slot per commit can carry."""

CALL_TIMEOUT_MS: Final = 10_000
"""The default `request_timeout`."""

WARM_UP_CALLS: Final = 4


class SlowStart:
    """When a client's slow start lets each call go. It does not ask the client, which may hold back for longer."""

    def __init__(self) -> None:
        self._limit = BURST_START
        self._queued: deque[Op] = deque()
        self._due_us: dict[Op, int] = {}

    def add(self, op: Op) -> None:
        self._queued.append(op)
        self._admit(op.start_us)

    def finish(self, op: Op) -> int:
        """Return the time from when a call could be sent until its end."""
        if op not in self._due_us:  # it was sent sooner, or has failed
            self._queued.remove(op)
            return 0
        self._limit += len(self._due_us) >= BURST_START
        due_us = self._due_us.pop(op)
        self._admit(op.end_us)
        return op.end_us - due_us

    def _admit(self, now_us: int) -> None:
        while self._queued and len(self._due_us) < self._limit:
            self._due_us[self._queued.popleft()] = now_us


class SlowIdlePhase(HealthyPhase):
    """Reports to the checkers what the client receives, and how its calls end."""

    def run(self) -> None:
        world, options = self.world, self.world.options
        world.count_fault("slow disks under a light load")
        world.options = options.replace(commit_us=COMMIT_MS * MS)
        for _ in range(WARM_UP_CALLS):  # disks that suddenly turn slow may look hung, which causes an election
            self.loader.acquire(0)
            self._wait_for_grants()
        self.client.on_frame = self._on_frame
        self.slow_start = SlowStart()
        for number in range(CALLS):
            self._try_acquire(number)
            world.run_until(world.now_us + 1_000 * MS // CALLS_PER_S)
        self._wait("every call has ended", lambda: not self.loader.open_calls)
        self.client.on_frame = None
        world.options = options

    def _try_acquire(self, number: int) -> None:
        world, client = self.world, self.client
        path = ("account", str(number)) if world.options.slow_idle == PATHS else (f"account{number}",)
        client.protocol.now_ms = now_ms = client.now_ms
        op = self.loader._begin("acquire", "/".join(path))
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        self.slow_start.add(op)
        claim = Claim(NAMESPACE, (Resource(path),), op.holder, b"", 0, 0, detached=False)
        client.protocol.acquire(claim, on_done=partial(self._on_done, op, claim), deadline_ms=now_ms + CALL_TIMEOUT_MS)
        client.wake()

    def _on_done(self, op: Op, claim: Claim, outcome: Any) -> None:
        self.loader._on_acquired(op, claim, outcome)
        took_us = self.slow_start.finish(op)
        for checker in self.world.hooks.idle_call_ended:
            checker.idle_call_ended(op, took_us, COMMIT_MS * MS, granted=isinstance(outcome, LeaseRecord))

    def _on_frame(self, frame: bytes) -> None:
        for message in decode_packet(frame):
            if isinstance(message, Busy):
                for checker in self.world.hooks.idle_refused:
                    checker.idle_refused(message)
