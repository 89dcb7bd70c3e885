"""Compares the time of Celery's `delay()` for a plain task, a new `Unique` task and a duplicate of one.

The broker is a Redis that does not sync its writes, and lessor is one node. Each is a process of its own. No worker
runs, so every task stays queued. The three kinds take turns call by call, so that a change in the machine's load
affects them alike.
"""

import argparse
import shutil
import statistics
import sys
import time
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

import lessor

from .compare.servers import run_server

WARM_UP_CALLS = 10
PLAIN, NEW, DUPLICATE = "a plain task", "a new unique task", "a duplicate"


def measure(broker_url: str, calls: int) -> dict[str, list[float]]:
    """Return the seconds that each call took, by its kind."""
    import redis
    from celery import Celery

    from lessor.adapters.celery import Unique, reservations

    def export(store: int) -> None:
        pass

    reservations.REQUEST_TIMEOUT_S = 60  # a stall must count in full, and not send a task unchecked
    samples = defaultdict(list)
    with Celery(broker=broker_url) as app, redis.Redis.from_url(broker_url) as broker:
        broker.config_set("appendonly", "no")  # Redis's default
        plain = app.task(export, name="plain")
        unique = app.task(export, name="unique", base=Unique, unique_until="end")
        for store in range(-WARM_UP_CALLS, calls):
            for kind, task in ((PLAIN, plain), (NEW, unique), (DUPLICATE, unique)):
                began = time.perf_counter()
                task.delay(store)
                samples[kind].append(time.perf_counter() - began)
        if (queued := broker.llen("celery")) != (expected := 2 * (WARM_UP_CALLS + calls)):
            sys.exit(f"{queued} tasks were queued instead of {expected}, so the times are not valid")
    return {kind: times[WARM_UP_CALLS:] for kind, times in samples.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=1000, help="how many calls each median is taken from")
    options = parser.parse_args()
    if not shutil.which("redis-server"):
        sys.exit("there is no program 'redis-server' on PATH")

    with (
        TemporaryDirectory() as folder,
        run_server("Redis", Path(folder, "redis")) as broker,
        run_server("lessor", Path(folder, "lessor"), nodes=1) as node,
    ):
        lessor.configure(",".join(node.endpoints))
        with lessor.default_client():
            samples = measure(f"redis://{broker.endpoints[0]}", options.calls)

    for kind, times in samples.items():
        median_s = statistics.median(times)
        print(f"{kind:<18}{1000 * median_s:7.2f} ms{median_s / statistics.median(samples[PLAIN]):7.1f}×")


if __name__ == "__main__":
    main()
