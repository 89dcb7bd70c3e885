"""Measures how fast a Celery worker drains empty `Unique` tasks, with and without signing their reservations.

A worker names itself in the reservation of each task that it has held for 0.05 to 0.1 s without starting it. That takes
a read and a write, in a background thread, and each duplicate of that task takes one more read. A task that has ended
by then costs no request.

The broker is a Redis that does not sync its writes, and lessor is one node. Each round queues a backlog, and then
starts a worker with two processes. The kinds take turns, so that a change in the machine's load affects both alike.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from .compare.servers import run_server

PROGRAM = """
import os, sys, time
import celery, redis
from lessor.adapters.celery import Unique, reservations, task

reservations.REQUEST_TIMEOUT_S = 60  # a stall must count in full
app, store = celery.Celery(broker=os.environ["BROKER"]), redis.Redis.from_url(os.environ["BROKER"])
if os.environ["KIND"] == "unsigned":
    celery.signals.task_received.disconnect(task._on_received)

@app.task(base=Unique, unique_until="end", name="empty")
def empty(number):
    store.rpush("times", time.time())

if __name__ == "__main__":
    for number in range(*map(int, sys.argv[1:])):
        empty.delay(number)
"""


def measure(folder: str, environment: dict[str, str], numbers: range) -> float:
    """Return the tasks per second."""
    import redis

    send = [sys.executable, "tasks.py", str(numbers.start), str(numbers.stop)]
    work = [
        sys.executable,
        "-m",
        "celery",
        "-q",
        "-A",
        "tasks",
        "worker",
        "-c2",
        "--without-mingle",
        "--without-gossip",
    ]
    with redis.Redis.from_url(environment["BROKER"]) as store:
        store.config_set("appendonly", "no")  # Redis's default
        store.delete("times")
        subprocess.run(send, cwd=folder, env=environment, check=True)
        with subprocess.Popen(work, cwd=folder, env=environment, stdout=subprocess.DEVNULL) as worker:
            try:
                while store.llen("times") < len(numbers):
                    if worker.poll() is not None:
                        sys.exit("the worker has ended")
                    time.sleep(0.2)
            finally:
                worker.terminate()
        times = [float(text) for text in store.lrange("times", 0, -1)]
    return (len(times) - 1) / (max(times) - min(times))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=1000, help="how many tasks a round has")
    parser.add_argument("--rounds", type=int, default=5, help="how many rounds each median is taken from")
    options = parser.parse_args()
    if not shutil.which("redis-server"):
        sys.exit("there is no program 'redis-server' on PATH")

    rates: dict[str, list[float]] = {"unsigned": [], "signed": []}
    with (
        TemporaryDirectory() as folder,
        run_server("Redis", Path(folder, "redis")) as broker,
        run_server("lessor", Path(folder, "lessor"), nodes=1) as node,
    ):
        Path(folder, "tasks.py").write_text(PROGRAM)
        addresses = {"BROKER": f"redis://{broker.endpoints[0]}", "LESSOR_ENDPOINTS": ",".join(node.endpoints)}
        for turn, kind in enumerate([*rates] * options.rounds):
            numbers = range(turn * options.tasks, (turn + 1) * options.tasks)
            rates[kind].append(measure(folder, os.environ | addresses | {"KIND": kind}, numbers))
            print(f"{kind}: {rates[kind][-1]:.0f} tasks/s", file=sys.stderr, flush=True)

    for kind, found in rates.items():
        print(f"{kind:<10}{statistics.median(found):6.0f} tasks/s ({min(found):.0f} to {max(found):.0f})")


if __name__ == "__main__":
    main()
