"""The tasks of a client in a chaos run. Each uses another part of the client library, in its own thread."""

import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from ...client.resources import read, write
from ...client.sync.client import Client, Lease
from ...core.errors import LessorError
from .history import OK, READ, REFUSED, UNITS, Claimed, Got, Put, Recorder, StoreWrite, now
from .names import LOCKS, REGISTERS, TTL_S, UNITS_OF_POOL, Place
from .recording import Holding, acquire, outcome_of
from .store import Store

TIMEOUT_S: Final = 15.0
LONG_HOLD: Final = 0.05
"""How often a lock is held for longer than its ttl, so that it must be renewed."""
LATE_WRITE: Final = 0.5
"""How often a holder writes again after its release, like a process that was paused."""

TREE: Final = (("users",), ("users", "1"), ("users", "1", "photo"), ("users", "2"), ("ledger",))


class Worker:
    """What the tasks of one client share."""

    def __init__(self, place: Place, client: Client, recorder: Recorder) -> None:
        """Serve tasks until `stopping` is set."""
        self.place, self.client, self.recorder = place, client, recorder
        self.stopping = threading.Event()

    def random(self, task: str) -> Random:
        """Return the random numbers of a task, which depend only on the seed."""
        return Random(f"{self.place.seed}/{self.place.name}/{task}")  # noqa: S311 - it has to repeat

    def acquire(self, wanted: tuple[Claimed, ...], ask: Callable[[], Lease]) -> Holding | None:
        """Acquire a lease, and record the result."""
        return acquire(self.recorder, self.place.name, wanted, TTL_S, ask)

    def hold(self, holding: Holding, seconds: float) -> None:
        """Hold a lease for a while, and check it between steps, like careful work."""
        until = now() + seconds
        while holding.look() and (left := until - now()) > 0:
            self.stopping.wait(min(left, 0.05))
            if self.stopping.is_set():
                break

    def pause(self, random: Random, least: float, most: float) -> None:
        """Wait a moment."""
        self.stopping.wait(random.uniform(least, most))


def locks(worker: Worker) -> None:
    """Acquire a lock, write to the protected store under its token, and release it."""
    random, place = worker.random("locks"), worker.place
    store = Store(Path(place.directory, "store.db"))
    number = 0
    while not worker.stopping.is_set():
        name = str(random.randrange(LOCKS))
        path = place.path("lock", name)
        holding = worker.acquire((Claimed(path),), partial(worker.client.acquire, path, TTL_S, timeout=TIMEOUT_S))
        if holding is not None:
            long = random.random() < LONG_HOLD
            worker.hold(holding, TTL_S * 1.5 if long else random.uniform(0.002, 0.03))
            for late in (False, True):
                if late and random.random() > LATE_WRITE:
                    break
                number += 1
                value, called = f"{place.name}-{number}", now()
                outcome = OK if store.write(name, holding.lease.token, value) else REFUSED
                written = StoreWrite(place.name, name, holding.lease.token, value, called, now(), outcome)
                worker.recorder.add(written)
                if not late:
                    holding.release()
                    worker.pause(random, 0.0, 0.3)
        worker.pause(random, 0.05, 0.2)
    store.close()


def semaphores(worker: Worker) -> None:
    """Acquire units of a semaphore."""
    random, path = worker.random("semaphores"), worker.place.path("pool")
    pool = worker.client.semaphore(path, UNITS_OF_POOL, ttl=TTL_S)
    while not worker.stopping.is_set():
        count = random.choice((1, 1, 2))
        wanted = Claimed(path, UNITS, count, UNITS_OF_POOL)
        holding = worker.acquire((wanted,), partial(pool.acquire, count, timeout=TIMEOUT_S))
        if holding is not None:
            worker.hold(holding, random.uniform(0.01, 0.2))
            holding.release()
        worker.pause(random, 0.1, 0.4)


def path_sets(worker: Worker) -> None:
    """Acquire several paths at once, some to read and some to write."""
    random = worker.random("path sets")
    while not worker.stopping.is_set():
        chosen = random.sample(TREE, random.choice((1, 2, 2)))
        if any(one is not other and other[: len(one)] == one for one in chosen for other in chosen):
            chosen = chosen[:1]  # a path and one below it make no sense together
        wanted = tuple(Claimed(worker.place.path("tree", *path), random.choice((READ, "write"))) for path in chosen)
        claims = [read(*each.path) if each.mode == READ else write(*each.path) for each in wanted]
        holding = worker.acquire(wanted, partial(worker.client.acquire, claims, TTL_S, timeout=TIMEOUT_S))
        if holding is not None:
            worker.hold(holding, random.uniform(0.0, 0.05))
            holding.release()
        worker.pause(random, 0.1, 0.4)


def elections(worker: Worker) -> None:
    """Take part in an election, lead for a while, and resign."""
    random, path = worker.random("elections"), worker.place.path("leader")
    election = worker.client.election(path, ttl=TTL_S)
    value = worker.place.name.encode()
    while not worker.stopping.is_set():
        holding = worker.acquire((Claimed(path),), lambda: election.campaign(value, timeout=TIMEOUT_S).lease)
        if holding is not None:
            worker.hold(holding, random.uniform(0.1, 0.6))
            holding.renew(TTL_S)
            holding.release()
        worker.pause(random, 0.1, 0.5)


def registers(worker: Worker) -> None:
    """Read a fenced register of the service, or write it under a lock."""
    random, place, client = worker.random("registers"), worker.place, worker.client
    number = 0
    while not worker.stopping.is_set():
        name = f"register/{random.randrange(REGISTERS)}"
        path = place.path(*name.split("/"))
        called = now()
        try:
            seen = client.read_register(path)
            worker.recorder.add(Got(place.name, name, called, now(), seen.version, seen.data.decode()))
        except LessorError:
            pass  # a failed read shows nothing
        if random.random() < 0.5:
            holding = worker.acquire((Claimed(path),), partial(client.acquire, path, TTL_S, timeout=TIMEOUT_S))
            if holding is not None:
                for late in (False, True):
                    if late and random.random() > LATE_WRITE:
                        break
                    number += 1
                    data, called, version, outcome = f"{place.name}-{number}", now(), 0, OK
                    try:
                        version = holding.lease.write(data.encode()).version
                    except LessorError as error:
                        outcome = outcome_of(error)
                    token = holding.lease.token
                    worker.recorder.add(Put(place.name, name, token, data, called, now(), outcome, version))
                    if not late:
                        holding.release()
        worker.pause(random, 0.1, 0.4)


def probes(worker: Worker) -> None:
    """Acquire a free lease again and again, to measure times without a grant."""
    random, path = worker.random("probes"), worker.place.probe(worker.place.name)
    last = False
    while not last:
        last = worker.stopping.is_set()  # one request begins after all has healed, even if this process has stalled
        holding = worker.acquire((Claimed(path),), lambda: worker.client.acquire(path, TTL_S, timeout=TIMEOUT_S))
        if holding is not None:
            holding.release()
        worker.pause(random, 0.02, 0.06)


TASKS: Final[tuple[Callable[[Worker], None], ...]] = (locks, semaphores, path_sets, elections, registers, probes)
