"""The workload of a chaos client. Each task exercises a different part of the client library in its own thread."""

import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from ...client.errors import LeaseLost
from ...client.resources import read, write
from ...client.sync.client import Client, Lease
from ...core.errors import LessorError
from .config import LOCK_COUNT, REGISTER_COUNT, SEMAPHORE_LIMIT, TTL_S, ProcessConfig
from .history import (
    OK,
    READ,
    REFUSED,
    UNITS,
    UNKNOWN,
    WRITE,
    ClaimedResource,
    OnceCall,
    Permit,
    Recorder,
    RegisterRead,
    RegisterWrite,
    StoreWrite,
    now,
)
from .recording import RecordedLease, classify_error, record_acquire
from .store import FencedStore

TIMEOUT_S: Final = 15.0
LONG_HOLD_PROBABILITY: Final = 0.05
"""The probability that a lock is held for longer than its TTL, which forces a renewal."""
STALE_WRITE_PROBABILITY: Final = 0.5
"""The probability that a holder writes again after releasing its lock, as a process might after a long pause."""
BURST_END_PROBABILITY: Final = 0.2
"""The probability that a thread pauses after a block of the cached lock."""
WORK_FAILURE_PROBABILITY: Final = 0.3
"""The probability that the work under `once` raises, so that a duplicate has to do it."""
EVENTS_PER_S: Final = 2
KEEP_S: Final = 10.0
"""How long `once` remembers an event: longer than most faults, and short enough for marks to end during a run."""
RATE_LIMIT: Final = 6
RATE_WINDOW_S: Final = 2.0

TREE: Final = (("users",), ("users", "1"), ("users", "1", "photo"), ("users", "2"), ("ledger",))


class Worker:
    """State shared by the tasks of one client. The tasks run until `stopping` is set."""

    def __init__(self, config: ProcessConfig, client: Client, recorder: Recorder) -> None:
        self.config, self.client, self.recorder = config, client, recorder
        self.healed = threading.Event()  # no further fault will be injected
        self.stopping = threading.Event()
        self.in_cached_block = threading.Lock()
        self._cached_token = 0

    def is_new_cached_lease(self, lease: Lease) -> bool:
        """Return whether no earlier block of the cached lock ran under this lease. Call it only inside a block."""
        previous, self._cached_token = self._cached_token, lease.token
        return lease.token != previous

    def make_rng(self, task: str) -> Random:
        return Random(f"{self.config.seed}/{self.config.name}/{task}")  # noqa: S311 - must be reproducible

    def acquire(self, resources: tuple[ClaimedResource, ...], acquire: Callable[[], Lease]) -> RecordedLease | None:
        return record_acquire(self.recorder, self.config.name, resources, TTL_S, acquire)

    def lock(self, path: tuple[str, ...]) -> RecordedLease | None:
        return self.acquire((ClaimedResource(path),), partial(self.client.acquire, path, ttl=TTL_S, timeout=TIMEOUT_S))

    def hold(self, grant: RecordedLease, seconds: float) -> None:
        """Hold a lease for a while, checking it periodically as a careful application would."""
        deadline = now() + seconds
        while grant.check_held() and (remaining := deadline - now()) > 0:
            if self.stopping.wait(min(remaining, 0.05)):
                break

    def sleep(self, rng: Random, low: float, high: float) -> None:
        self.stopping.wait(rng.uniform(low, high))


def use_locks(worker: Worker) -> None:
    """Acquire a lock, write to the fenced store under its token, and release it."""
    rng, config = worker.make_rng("locks"), worker.config
    store = FencedStore(Path(config.directory))
    write_count = 0
    while not worker.stopping.is_set():
        name = str(rng.randrange(LOCK_COUNT))
        if grant := worker.lock(config.path("lock", name)):
            is_long_hold = rng.random() < LONG_HOLD_PROBABILITY
            worker.hold(grant, TTL_S * 1.5 if is_long_hold else rng.uniform(0.002, 0.03))
            for is_stale in (False, True):
                if is_stale and rng.random() > STALE_WRITE_PROBABILITY:
                    break
                write_count += 1
                _write_store(worker, store, name, grant.lease.token, f"{config.name}-{write_count}")
                if not is_stale:
                    grant.release()
                    worker.sleep(rng, 0.0, 0.3)
        worker.sleep(rng, 0.05, 0.2)
    store.close()


def use_cached_lock(worker: Worker, task: str = "cached lock") -> None:
    """Run bursts of short blocks under a cached lock, in competition with the plain locks on the same name."""
    rng, config, name = worker.make_rng(task), worker.config, "0"
    resources = (ClaimedResource(config.path("lock", name)),)
    lock = worker.client.cached_lock(resources[0].path, ttl=TTL_S, timeout=TIMEOUT_S)
    store = FencedStore(Path(config.directory))
    write_count = 0
    while not worker.stopping.is_set():
        with suppress(LeaseLost), ExitStack() as block:
            enter = partial(block.enter_context, lock)
            if grant := record_acquire(
                worker.recorder, config.name, resources, TTL_S, enter, is_new=worker.is_new_cached_lease
            ):
                if not worker.in_cached_block.acquire(blocking=False):
                    raise AssertionError("two threads were inside a cached lock at once")
                block.callback(worker.in_cached_block.release)
                worker.hold(grant, rng.uniform(0.001, 0.005))
                write_count += 1
                _write_store(worker, store, name, grant.lease.token, f"{config.name}-{task}-{write_count}")
                grant.end_block()
        if grant is None or rng.random() < BURST_END_PROBABILITY:
            worker.sleep(rng, 0.1, 1.5)
    store.close()


def share_cached_lock(worker: Worker) -> None:
    """Use the cached lock from a second thread."""
    use_cached_lock(worker, "shared cached lock")


def _write_store(worker: Worker, store: FencedStore, name: str, token: int, value: str) -> None:
    called = now()
    outcome = OK if store.write(name, token, value) else REFUSED
    worker.recorder.add(StoreWrite(worker.config.name, name, token, value, called, now(), outcome))


def use_semaphore(worker: Worker) -> None:
    """Acquire one or two units of a semaphore."""
    rng, path = worker.make_rng("semaphores"), worker.config.path("pool")
    semaphore = worker.client.semaphore(path, SEMAPHORE_LIMIT, ttl=TTL_S)

    def acquire(count: int) -> Lease:
        return semaphore.acquire(count, timeout=TIMEOUT_S)

    while not worker.stopping.is_set():
        count = rng.choice((1, 1, 2))
        resource = ClaimedResource(path, UNITS, count, SEMAPHORE_LIMIT)
        if grant := worker.acquire((resource,), partial(acquire, count)):
            worker.hold(grant, rng.uniform(0.01, 0.2))
            grant.release()
        worker.sleep(rng, 0.1, 0.4)


def use_pool(worker: Worker) -> None:
    """Lock any one or two names of a pool."""
    rng, config = worker.make_rng("pool"), worker.config
    resources = tuple(map(ClaimedResource, config.device_paths))
    while not worker.stopping.is_set():
        lock = worker.client.lock_any(config.device_paths, ttl=TTL_S, count=rng.choice((1, 1, 2)), timeout=TIMEOUT_S)
        with suppress(LessorError), ExitStack() as block:  # a loss or a failed release is already in the history
            enter = partial(block.enter_context, lock)
            if grant := record_acquire(worker.recorder, config.name, resources, TTL_S, enter, is_pool=True):
                worker.hold(grant, rng.uniform(0.05, 0.3))
                grant.release()
        worker.sleep(rng, 0.1, 0.4)


def use_path_sets(worker: Worker) -> None:
    """Acquire several paths atomically, some for reading and some for writing."""
    rng = worker.make_rng("path sets")
    while not worker.stopping.is_set():
        paths = rng.sample(TREE, rng.choice((1, 2, 2)))
        if any(parent is not child and child[: len(parent)] == parent for parent in paths for child in paths):
            paths = paths[:1]  # claiming a path together with its ancestor is pointless
        resources = tuple(
            ClaimedResource(worker.config.path("tree", *path), rng.choice((READ, WRITE))) for path in paths
        )
        claims = [read(*resource.path) if resource.mode == READ else write(*resource.path) for resource in resources]
        if grant := worker.acquire(resources, partial(worker.client.acquire, claims, ttl=TTL_S, timeout=TIMEOUT_S)):
            worker.hold(grant, rng.uniform(0.0, 0.05))
            grant.release()
        worker.sleep(rng, 0.1, 0.4)


def use_election(worker: Worker) -> None:
    """Campaign in an election, lead for a while, and resign."""
    rng, path = worker.make_rng("elections"), worker.config.path("leader")
    election = worker.client.election(path, ttl=TTL_S)
    value = worker.config.name.encode()
    while not worker.stopping.is_set():
        if grant := worker.acquire((ClaimedResource(path),), lambda: election.campaign(value, timeout=TIMEOUT_S).lease):
            worker.hold(grant, rng.uniform(0.1, 0.6))
            grant.renew(TTL_S)
            grant.release()
        worker.sleep(rng, 0.1, 0.5)


def use_registers(worker: Worker) -> None:
    """Read a fenced register, and sometimes write it under a lock."""
    rng, config = worker.make_rng("registers"), worker.config
    write_count = 0
    while not worker.stopping.is_set():
        name = f"register/{rng.randrange(REGISTER_COUNT)}"
        path = config.path(*name.split("/"))
        called = now()
        try:
            register = worker.client.read_register(path)
            worker.recorder.add(
                RegisterRead(config.name, name, called, now(), register.version, register.data.decode())
            )
        except LessorError:
            pass  # a failed read gives the checkers no information
        if rng.random() < 0.5 and (grant := worker.lock(path)):
            for is_stale in (False, True):
                if is_stale and rng.random() > STALE_WRITE_PROBABILITY:
                    break
                write_count += 1
                _write_register(worker, grant.lease, name, f"{config.name}-{write_count}")
                if not is_stale:
                    grant.release()
        worker.sleep(rng, 0.1, 0.4)


def _write_register(worker: Worker, lease: Lease, name: str, data: str) -> None:
    called, version, outcome = now(), 0, OK
    try:
        version = lease.write(data.encode()).version
    except LessorError as error:
        outcome = classify_error(error)
    worker.recorder.add(RegisterWrite(worker.config.name, name, lease.token, data, called, now(), outcome, version))


class _WorkFailed(Exception):
    pass


def use_once(worker: Worker) -> None:
    """Handle events that the clock names, so that all clients get the same ones, and redeliver some of them later."""
    rng = worker.make_rng("once")
    while not worker.stopping.is_set():
        event = int((now() - rng.choice((0.0, rng.uniform(0.0, KEEP_S)))) * EVENTS_PER_S)
        _handle_event(worker, rng, worker.config.path("event", str(event)))
        worker.sleep(rng, 0.1, 0.4)


def _handle_event(worker: Worker, rng: Random, path: tuple[str, ...]) -> None:
    called, outcome, ran_at, succeeded = now(), OK, 0.0, False

    @worker.client.once(path, keep=KEEP_S, ttl=TTL_S, timeout=TIMEOUT_S)
    def handle() -> None:
        nonlocal ran_at, succeeded
        ran_at = now()
        worker.sleep(rng, 0.01, 0.3)
        if rng.random() < WORK_FAILURE_PROBABILITY:
            raise _WorkFailed
        succeeded = True

    try:
        with suppress(_WorkFailed):
            handle()
    except LessorError as error:
        outcome = UNKNOWN if ran_at else classify_error(error)
    worker.recorder.add(OnceCall(worker.config.name, path, TTL_S, KEEP_S, called, now(), outcome, ran_at, succeeded))


def use_rate_limit(worker: Worker) -> None:
    """Ask for more permits than the limit allows. Waits are short, so that the time of each permit is known well."""
    rng, path = worker.make_rng("rate limit"), worker.config.path("rate")
    while not worker.stopping.is_set():
        cost, timeout, called = rng.choice((1, 1, 2)), rng.choice((0.0, 0.3)), now()
        try:
            with worker.client.rate_limit(path, RATE_LIMIT, per=RATE_WINDOW_S, cost=cost, timeout=timeout):
                outcome = OK
        except LessorError as error:
            outcome = classify_error(error)
        worker.recorder.add(Permit(worker.config.name, path, cost, RATE_LIMIT, RATE_WINDOW_S, called, now(), outcome))
        worker.sleep(rng, 0.1, 0.4)


def probe_availability(worker: Worker) -> None:
    """Repeatedly acquire an uncontended lease. Gaps between the grants reveal outages."""
    rng, path = worker.make_rng("probes"), worker.config.probe_path(worker.config.name)
    is_last_probe = False
    while not is_last_probe:
        # Always send one request after the faults are healed, even if this process stalled until shutdown.
        is_last_probe = worker.stopping.is_set()
        if grant := worker.lock(path):
            grant.release()
        worker.sleep(rng, 0.02, 0.06)


TASKS: Final = (
    use_locks,
    use_cached_lock,
    share_cached_lock,
    use_semaphore,
    use_pool,
    use_path_sets,
    use_election,
    use_registers,
    use_once,
    use_rate_limit,
    probe_availability,
)
