"""A worker pool: each task has at most one worker, and each worker takes up to --capacity tasks.

Start several copies and they divide the tasks among themselves. Stop one and the others take over its tasks, up to
their capacity. This mirrors an example from YDB's coordination service.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/workers.py --semaphore-prefix job- --tasks 10 --capacity 4
"""

import argparse
import os
import signal
import sys
import threading
import time

import lessor

RETRY_DELAY_S = 1.0


def main() -> int:
    """Work on up to --capacity tasks at once, until Ctrl-C or SIGTERM."""
    args = parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    names = [f"{args.semaphore_prefix}{number}" for number in range(1, args.tasks + 1)]
    with lessor.connect(args.endpoints) as client:
        try:
            take_tasks(client, names, args.capacity, args.ttl)
        except KeyboardInterrupt:
            log("stopped")
    return 0


def take_tasks(client: lessor.Client, names: list[str], capacity: int, ttl: float) -> None:
    """Start a thread for each acquired task. Running threads carry on during a cluster outage."""
    with client.workers(names, capacity, ttl=ttl) as workers:
        while True:
            try:
                lease = workers.take()
            except (lessor.Unavailable, lessor.ServiceBusy) as error:
                log(f"retrying in {RETRY_DELAY_S:g} s: {error}")
                time.sleep(RETRY_DELAY_S)
                continue
            if lease is None:  # the pool was closed
                return
            threading.Thread(target=work, args=(lease,), daemon=True).start()


def work(lease: lessor.Lease) -> None:
    """Work on a task until its lease is lost, or is released at shutdown."""
    log(f"{lease.name}: started with token {lease.token}")
    lease.ended.wait()  # replace this with your work
    log(f"{lease.name}: ended: {lease.lost_reason or 'released'}")


def log(message: str) -> None:
    """Print a line in a single write, so that output from different threads does not interleave."""
    print(f"{message}\n", end="", flush=True)


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "lessor://127.0.0.1:7411/examples")
    parser.add_argument("--endpoints", default=endpoints, help="the nodes and the namespace [LESSOR_ENDPOINTS]")
    parser.add_argument(
        "--semaphore-prefix", default="job-", help="task name prefix, followed by 1, 2, … (default: %(default)s)"
    )
    parser.add_argument("--tasks", type=int, default=10, help="number of tasks (default: %(default)s)")
    parser.add_argument("--capacity", type=int, default=4, help="maximum tasks for this worker (default: %(default)s)")
    parser.add_argument("--ttl", type=float, default=10, help="lease TTL in seconds (default: %(default)s)")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
