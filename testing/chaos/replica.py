"""The task of a chaos client that makes it a replica of the run's spread."""

import threading
import time
from contextlib import closing
from functools import partial
from random import Random
from typing import Final

from ...client.states import LeaseState
from ...client.sync.shard import Shard
from .config import SHARDS, TTL_S
from .history import HandlerBegan, HandlerEnded, Recorder, now
from .workload import Worker

SETTLE_S: Final = 0.5
STEP_S: Final = 0.05
STOP_S: Final = (0.1, 0.3)
"""How long a handler works on once it must stop: longer than a hand-over, and well within the last third of the TTL."""
PAUSE_S: Final = 0.5
"""A handler that wakes this late has been paused, whether by a fault or by a busy machine."""
STAY_S: Final = (1.0, 5.0)
ABSENCE_S: Final = (0.5, 2.0)


def use_spread(worker: Worker) -> None:
    """Run shards. Every second client keeps leaving and joining, so that shards are moving when a fault strikes.

    That ends when the faults do, because a new replica could hide that the others have failed to recover.
    """
    rng, config = worker.make_rng("spread"), worker.config
    is_restless = int(config.name.rpartition("-")[2]) % 2 == 0
    with closing(Recorder(config.handlers_path)) as recorder:
        handler = partial(_handle, config.name, recorder, worker.make_rng("handlers"))
        spread = partial(worker.client.spread, config.spread_path, SHARDS, handler, ttl=TTL_S, settle=SETTLE_S)
        while is_restless and not worker.healed.is_set():
            spread(until=_set_after(rng.uniform(*STAY_S)))
            worker.healed.wait(rng.uniform(*ABSENCE_S))
        spread(until=worker.stopping)


def _set_after(seconds: float) -> threading.Event:
    event = threading.Event()
    timer = threading.Timer(seconds, event.set)
    timer.daemon = True
    timer.start()
    return event


class _Work:
    """A handler's steps. `at` is the end of the latest one, and the latest pause lasted from `paused` to `resumed`."""

    def __init__(self) -> None:
        self.began = self.at = now()
        self.paused = self.resumed = 0.0

    def step(self) -> None:
        time.sleep(STEP_S)
        previous, self.at = self.at, now()
        if self.at - previous > PAUSE_S:
            if not self.resumed or previous > self.resumed + TTL_S:  # pauses in quick succession count as one
                self.paused = previous
            self.resumed = self.at


def _handle(client: str, recorder: Recorder, rng: Random, shard: Shard) -> None:
    work, token = _Work(), shard.lease.token
    if not shard.lease.held:
        return  # it may have been paused before it read the clock
    recorder.add(HandlerBegan(client, shard.name, token, work.began))
    while shard.active:
        work.step()
    stop_at = work.at + rng.uniform(*STOP_S)
    while work.at < stop_at:
        work.step()
    was_released = shard.lease.state is LeaseState.RELEASED
    recorder.add(HandlerEnded(client, shard.name, token, work.began, work.at, work.paused, work.resumed, was_released))
