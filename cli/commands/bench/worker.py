"""A client process for `lessor bench`. Each worker thread acquires and releases its own lease in a tight loop."""

import json
import sys
import threading
import time

from ....client.sync.client import Client, connect
from ....core.errors import LessorError
from ....platforms.prctl import exit_with_parent

NAMESPACE = "bench"
TTL_S = 30.0
TIMEOUT_S = 10.0


class Worker(threading.Thread):
    def __init__(self, client: Client, name: str, start_signal: threading.Event) -> None:
        super().__init__(daemon=True)
        self.client = client
        self.lock_name = name
        self.start_signal = start_signal
        self.deadline_ns = 0
        self.acquire_us: list[int] = []
        self.errors = 0
        self.warmed_up = threading.Event()

    def run(self) -> None:
        """Loop until `deadline_ns`. The first acquire opens the connection and the session, and is not measured."""
        self.client.acquire(self.lock_name, ttl=TTL_S, timeout=TIMEOUT_S).release()
        self.warmed_up.set()
        self.start_signal.wait()
        acquire, name, latencies, clock = self.client.acquire, self.lock_name, self.acquire_us, time.perf_counter_ns
        while (started := clock()) < self.deadline_ns:
            try:
                lease = acquire(name, ttl=TTL_S, timeout=TIMEOUT_S)
                latencies.append((clock() - started) // 1000)
                lease.release()  # the lock protects no work, so a loss does not matter
            except LessorError:
                self.errors += 1


def main(arguments: list[str]) -> int:
    """Print `ready`, wait for a line on stdin, run the workers, and print a JSON report."""
    endpoints, count, seconds, prefix, parent_pid = arguments
    exit_with_parent(int(parent_pid))
    start_signal = threading.Event()
    with connect(endpoints, NAMESPACE) as client:
        workers = [Worker(client, f"{prefix}-{number}", start_signal) for number in range(int(count))]
        for worker in workers:
            worker.start()
        if not all(worker.warmed_up.wait(TIMEOUT_S) for worker in workers):
            print(f"the service did not respond within {TIMEOUT_S:g} s", file=sys.stderr)
            return 1
        print("ready", flush=True)
        sys.stdin.readline()
        deadline_ns = time.perf_counter_ns() + int(float(seconds) * 1e9)
        for worker in workers:
            worker.deadline_ns = deadline_ns
        start_signal.set()
        for worker in workers:
            worker.join()
    latencies = sorted(sample for worker in workers for sample in worker.acquire_us)
    print(json.dumps({"acquire_us": latencies, "errors": sum(worker.errors for worker in workers)}), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
