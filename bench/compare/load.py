"""A client process of the comparison: threads that acquire and release locks, or many leases that are kept alive.

It prints `ready`, waits for a line on stdin, works, and prints its result as JSON.
"""

import json
import sys
import threading
import time
from itertools import pairwise

from lessor.transport.prctl import exit_with_parent

from .lockers import SERVICES, Locker, Service

QUEUED_LOCKS = 2
"""The number of contended locks in the failover workload."""

RETRY_DELAY_S = 0.002
"""How long a worker waits before retrying after an error."""


class Worker(threading.Thread):
    """Acquires and releases one lock, as fast as it can."""

    def __init__(self, locker: Locker, errors: tuple[type[Exception], ...], start: threading.Event) -> None:
        super().__init__(daemon=True)
        self._locker, self._errors, self._start_signal = locker, errors, start
        self.deadline = 0.0
        self.warmed_up = threading.Event()
        self.failed = 0
        self.granted_at: list[float] = []

    def run(self) -> None:
        """Loop until `deadline`. The first pair opens connections and is not counted."""
        locker, clock = self._locker, time.perf_counter
        locker.acquire()
        locker.release()
        self.warmed_up.set()
        self._start_signal.wait()
        while clock() < self.deadline:
            try:
                locker.acquire()
                self.granted_at.append(clock())
                locker.release()
            except self._errors:
                self.failed += 1
                time.sleep(RETRY_DELAY_S)


def run_workers(service: Service, names: list[str], seconds: float) -> dict[str, float]:
    """Run one worker per name concurrently, and return their combined results."""
    start = threading.Event()
    workers = [Worker(service.locker(name), service.errors, start) for name in names]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.warmed_up.wait()
    print("ready", flush=True)
    sys.stdin.readline()
    started = time.perf_counter()
    deadline = started + seconds
    for worker in workers:
        worker.deadline = deadline
    start.set()
    for worker in workers:
        worker.join()
    grants: dict[str, list[float]] = {name: [started, deadline] for name in names}
    for name, worker in zip(names, workers, strict=True):
        grants[name] += [at for at in worker.granted_at if at < deadline]
    return {
        "pairs": sum(len(times) - 2 for times in grants.values()),
        "failed": sum(worker.failed for worker in workers),
        "gap_s": max(later - earlier for times in grants.values() for earlier, later in pairwise(sorted(times))),
    }


def main(arguments: list[str]) -> None:
    parent_pid, name, endpoints, workload, count, seconds = arguments
    exit_with_parent(int(parent_pid))
    service = SERVICES[name](endpoints.split(","))
    result: dict[str, float] = {}
    if workload == "kept":
        service.keep_alive(int(count), int(seconds))
        print("ready", flush=True)
        sys.stdin.readline()
    else:
        locks = {"contended": 1, "queued": QUEUED_LOCKS}.get(workload, int(count))
        names = [f"{workload}-{number % locks}" for number in range(int(count))]
        result = run_workers(service, names, float(seconds))
    print(json.dumps(result), flush=True)
    service.close()


if __name__ == "__main__":
    main(sys.argv[1:])
