"""The program of a replica in `bench.spread`. Its handlers do no work, and log when they begin and end."""

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import lessor
from lessor.platforms.fd_limits import raise_fd_limit
from lessor.platforms.prctl import exit_with_parent


@dataclass(frozen=True, slots=True)
class Job:
    """What the replicas of one spread have in common. They all append to the file `log`."""

    endpoints: str
    name: str
    shards: int
    ttl: float | None
    settle: float
    session_dir: str
    log: str
    table: str = ""  # if set, the replicas keep reading the shards from this file

    def list_shards(self) -> range | Callable[[], list[int]]:
        return (lambda: json.loads(Path(self.table).read_text())) if self.table else range(self.shards)


@contextmanager
def log_run(log: int, replica: str, shard: int) -> Iterator[None]:
    """Each line is a single write, so that lines do not mix, and a kill loses none."""
    os.write(log, f"began {replica} {shard} {time.monotonic()}\n".encode())
    try:
        yield
    finally:
        os.write(log, f"ended {replica} {shard} {time.monotonic()}\n".encode())


def run_with_threads(job: Job, log: int, replica: str) -> None:
    def handle(shard: lessor.Shard) -> None:
        with log_run(log, replica, shard.name):
            shard.sleep()

    with lessor.connect(job.endpoints, holder=replica, session_dir=job.session_dir) as client:
        client.spread(job.name, job.list_shards(), handle, ttl=job.ttl, settle=job.settle)


async def run_with_tasks(job: Job, log: int, replica: str) -> None:
    async def handle(shard: lessor.aio.Shard) -> None:
        with log_run(log, replica, shard.name):
            await shard.sleep()

    async with lessor.aio.connect(job.endpoints, holder=replica, session_dir=job.session_dir) as client:
        await client.spread(job.name, job.list_shards(), handle, ttl=job.ttl, settle=job.settle)


async def run_together(job: Job, log: int, replicas: list[str]) -> None:
    await asyncio.gather(*[run_with_tasks(job, log, replica) for replica in replicas])


def main() -> None:
    """Run one blocking replica, or several with asyncio. The arguments are the parent's PID, a job and their names."""
    parent, fields, *replicas = sys.argv[1:]
    exit_with_parent(int(parent))
    raise_fd_limit()
    job = Job(**json.loads(fields))
    log = os.open(job.log, os.O_WRONLY | os.O_APPEND)
    if len(replicas) == 1:
        run_with_threads(job, log, replicas[0])
    else:
        asyncio.run(run_together(job, log, replicas))
