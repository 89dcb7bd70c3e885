"""A client process of the comparison: threads that acquire and release locks, or many leases that are kept alive.

It prints `ready`, waits for a line on stdin, works, prints its result as JSON, and disconnects when stdin is closed.
With `--baseline`, it imports an earlier lessor, so it may use only the public API.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from itertools import count, pairwise, repeat

from .lockers import SERVICES, Service

QUEUED_LOCKS = 2
"""The number of contended locks in the failover workload."""

RETRY_DELAY_S = 0.002
"""How long a worker waits before retrying after an error."""


class Worker(threading.Thread):
    """Acquires and releases one lock after another, as fast as it can."""

    def __init__(self, service: Service, names: Iterator[str], start: threading.Event) -> None:
        super().__init__(daemon=True)
        self._run_pair, self._errors, self._names, self._start_signal = service.locker(), service.errors, names, start
        self.deadline = 0.0
        self.warmed_up = threading.Event()
        self.failed = 0
        self.granted_at: list[float] = []

    def run(self) -> None:
        """Loop until `deadline`, but at least once. An earlier pair opens the connections and is not counted."""
        run_pair, names, clock = self._run_pair, self._names, time.perf_counter
        run_pair(next(names))
        self.warmed_up.set()
        self._start_signal.wait()
        while clock() < self.deadline or not (self.granted_at or self.failed):
            try:
                run_pair(next(names))
                self.granted_at.append(clock())
            except self._errors:
                self.failed += 1
                time.sleep(RETRY_DELAY_S)


def run_workers(service: Service, names: list[str], seconds: float, *, numbered: bool) -> dict[str, float]:
    """Run one worker per name, and return their combined results. With `numbered`, each pair has a name of its own."""
    start = threading.Event()
    workers = [
        Worker(service, map(f"{name}-{{}}".format, count()) if numbered else repeat(name), start) for name in names
    ]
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
    # If the machine has stalled throughout, the measurement lasts until its first pair.
    deadline = max(deadline, min((worker.granted_at[0] for worker in workers if worker.granted_at), default=0))
    grants: dict[str, list[float]] = {name: [started, deadline] for name in names}
    for name, worker in zip(names, workers, strict=True):
        grants[name] += [at for at in worker.granted_at if at <= deadline]
    return {
        "pairs": sum(len(times) - 2 for times in grants.values()),
        "seconds": deadline - started,
        "failed": sum(worker.failed for worker in workers),
        "gap_s": max(later - earlier for times in grants.values() for earlier, later in pairwise(sorted(times))),
    }


def main(arguments: list[str]) -> None:
    kind, endpoints, workload = arguments[:3]
    size, sessions, seconds = int(arguments[3]), int(arguments[4]), float(arguments[5])
    services = [SERVICES[kind](endpoints.split(",")) for _ in range(sessions)]
    if workload == "kept":
        for session, service in enumerate(services):
            service.keep_alive([f"kept-{number}" for number in range(session, size, sessions)])
        print("ready", flush=True)
    else:
        locks = {"contended": 1, "queued": QUEUED_LOCKS}.get(workload, size)
        prefix = workload if workload in ("contended", "queued") else f"{workload}-{os.getpid()}"
        names = [f"{prefix}-{number % locks}" for number in range(size)]
        print(json.dumps(run_workers(services[0], names, seconds, numbered=workload == "new")), flush=True)
    sys.stdin.read()
    for service in services:
        service.close()


if __name__ == "__main__":
    main(sys.argv[1:])
