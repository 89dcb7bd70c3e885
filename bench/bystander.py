"""A client that keeps taking a lock of its own while a benchmark disturbs the cluster."""

import multiprocessing
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection

import lessor

PROCESS_INTERVAL_S = 0.05


@dataclass
class Waits:
    """How many locks the client has taken, and its longest wait for an acquire or a release."""

    locks: int = 0
    longest_s: float = 0.0

    def __str__(self) -> str:
        return f"a bystander took {self.locks:,} locks and waited at most {self.longest_s * 1000:,.0f} ms"


@contextmanager
def run_bystander(endpoints: str, interval_s: float = 0.0) -> Iterator[Waits]:
    """Take a lock every `interval_s` until the block ends. If a request has failed, raise its error then."""

    def run() -> None:
        while not done.is_set():
            started = time.monotonic()
            lease = client.acquire("bystander")
            acquired = time.monotonic()
            lease.release()
            waits.longest_s = max(waits.longest_s, acquired - started, time.monotonic() - acquired)
            waits.locks += 1
            done.wait(started + interval_s - time.monotonic())

    waits, done = Waits(), threading.Event()
    with lessor.connect(endpoints, request_timeout=60) as client, ThreadPoolExecutor(1) as pool:
        client.acquire("bystander").release()  # connecting does not count
        running = pool.submit(run)
        try:
            yield waits
        finally:
            done.set()
        running.result()


def stand_by(endpoints: str, pipe: Connection) -> None:
    """Take locks until the parent sends a message or dies."""
    with run_bystander(endpoints, PROCESS_INTERVAL_S) as waits:
        pipe.send(None)
        pipe.recv()
    pipe.send(waits)


@contextmanager
def run_bystander_process(endpoints: str) -> Iterator[Waits]:
    """Run the bystander where it does not share an interpreter lock with the benchmark."""
    context, waits = multiprocessing.get_context("spawn"), Waits()
    pipe, other_end = context.Pipe()
    process = context.Process(target=stand_by, args=(endpoints, other_end), daemon=True)
    process.start()
    other_end.close()
    try:
        pipe.recv()
        yield waits
        pipe.send(None)
        vars(waits).update(vars(pipe.recv()))
    finally:
        process.kill()
        process.join()
        pipe.close()
