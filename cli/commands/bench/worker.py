"""A client process of `lessor bench`: each of its workers acquires and releases its own lease, as fast as possible."""

import json
import sys
import threading
import time

from ....client.sync.client import Client, connect
from ....core.errors import LessorError
from ...linux import end_with_parent

NAMESPACE = "bench"
TTL_S = 30.0
TIMEOUT_S = 10.0


class Worker(threading.Thread):
    """A worker with its own lease."""

    def __init__(self, client: Client, name: str, start: threading.Event) -> None:
        """Prepare the worker; it starts to measure when `start` is set."""
        super().__init__(daemon=True)
        self.client = client
        self.lock_name = name
        self.start_counting = start
        self.until_ns = 0
        self.acquire_us: list[int] = []
        self.errors = 0
        self.warm = threading.Event()

    def run(self) -> None:
        """Work until `until_ns`. The first acquisition is not measured: it opens the connection and the session."""
        self.client.acquire(self.lock_name, TTL_S, timeout=TIMEOUT_S).release()
        self.warm.set()
        self.start_counting.wait()
        acquire, name, took, clock = self.client.acquire, self.lock_name, self.acquire_us, time.perf_counter_ns
        while (begin := clock()) < self.until_ns:
            try:
                lease = acquire(name, TTL_S, timeout=TIMEOUT_S)
                took.append((clock() - begin) // 1000)
                lease.release()
            except LessorError:
                self.errors += 1


def main(arguments: list[str]) -> int:
    """Print `ready`, wait for a line on stdin, work, and print the result."""
    endpoints, count, seconds, prefix, parent = arguments
    end_with_parent(int(parent))
    start = threading.Event()
    with connect(endpoints, NAMESPACE) as client:
        workers = [Worker(client, f"{prefix}-{number}", start) for number in range(int(count))]
        for worker in workers:
            worker.start()
        if not all(worker.warm.wait(TIMEOUT_S) for worker in workers):
            print(f"the service did not answer within {TIMEOUT_S:g} s", file=sys.stderr)
            return 1
        print("ready", flush=True)
        sys.stdin.readline()
        until_ns = time.perf_counter_ns() + int(float(seconds) * 1e9)
        for worker in workers:
            worker.until_ns = until_ns
        start.set()
        for worker in workers:
            worker.join()
    took = sorted(sample for worker in workers for sample in worker.acquire_us)
    print(json.dumps({"acquire_us": took, "errors": sum(worker.errors for worker in workers)}), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
