"""A client process of the comparison: threads that acquire and release locks, or many leases that are kept alive.

It prints `ready`, waits for a line on stdin, works, and prints its result as JSON.
"""

import json
import sys
import threading
import time
from itertools import pairwise

from lessor.cli.linux import end_with_parent

from .lockers import SERVICES, Locker, Service

QUEUES = 2
"""The locks for which workers compete while the leader is killed."""

PAUSE_S = 0.002
"""How long a worker waits after a failure, before it tries again."""


class Worker(threading.Thread):
    """Acquires and releases one lock, as fast as it can."""

    def __init__(self, locker: Locker, errors: tuple[type[Exception], ...], start: threading.Event) -> None:
        """Prepare the worker."""
        super().__init__(daemon=True)
        self._locker, self._errors, self._go = locker, errors, start
        self.until = 0.0
        self.warm = threading.Event()
        self.failed = 0
        self.granted_at: list[float] = []

    def run(self) -> None:
        """Work until `until`; the first pair opens connections and is not counted."""
        locker, clock = self._locker, time.perf_counter
        locker.acquire()
        locker.release()
        self.warm.set()
        self._go.wait()
        while clock() < self.until:
            try:
                locker.acquire()
                self.granted_at.append(clock())
                locker.release()
            except self._errors:
                self.failed += 1
                time.sleep(PAUSE_S)


def work(service: Service, names: list[str], seconds: float) -> dict[str, float]:
    """Let a worker for each name work at the same time, and return what they did."""
    start = threading.Event()
    workers = [Worker(service.locker(name), service.errors, start) for name in names]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.warm.wait()
    print("ready", flush=True)
    sys.stdin.readline()
    began = time.perf_counter()
    until = began + seconds
    for worker in workers:
        worker.until = until
    start.set()
    for worker in workers:
        worker.join()
    grants: dict[str, list[float]] = {name: [began, until] for name in names}
    for name, worker in zip(names, workers, strict=True):
        grants[name] += [at for at in worker.granted_at if at < until]
    return {
        "pairs": sum(len(times) - 2 for times in grants.values()),
        "failed": sum(worker.failed for worker in workers),
        "gap_s": max(later - earlier for times in grants.values() for earlier, later in pairwise(sorted(times))),
    }


def main(arguments: list[str]) -> None:
    """Do one piece of the comparison."""
    parent, name, endpoints, workload, count, seconds = arguments
    end_with_parent(int(parent))
    service = SERVICES[name](endpoints.split(","))
    result: dict[str, float] = {}
    if workload == "kept":
        service.keep(int(count), int(seconds))
        print("ready", flush=True)
        sys.stdin.readline()
    else:
        locks = {"contended": 1, "queued": QUEUES}.get(workload, int(count))
        names = [f"{workload}-{number % locks}" for number in range(int(count))]
        result = work(service, names, float(seconds))
    print(json.dumps(result), flush=True)
    service.close()


if __name__ == "__main__":
    main(sys.argv[1:])
