"""A burst of load: a batch job that asks for far more locks than the cluster can grant, and then vanishes."""

import asyncio
import itertools
import logging
import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress

import lessor.aio

CLIENTS = 4
TASKS_PER_CLIENT = 500
TTL_S = 2
LIFETIME_S = 30
"""The job exits after this long, even if the run that started it was killed."""


class Bursts:
    """Starts and kills batch jobs. They use their own names, so they are not part of the checked history."""

    def __init__(self, endpoints: Iterable[str]) -> None:
        self._command = [sys.executable, __file__, *endpoints]
        self._jobs: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int) -> None:
        self._jobs[node] = subprocess.Popen(self._command)

    def stop(self, node: int) -> None:
        job = self._jobs.pop(node)
        job.kill()
        assert job.wait() <= 0, "the batch job failed"


async def lock_repeatedly(client: lessor.aio.Client, task: int) -> None:
    for turn in itertools.count():
        with suppress(lessor.LessorError):
            async with client.lock(f"burst-{os.getpid()}-{task}-{turn}", ttl=TTL_S):
                pass
        await asyncio.sleep(0)


async def main(endpoints: list[str]) -> None:
    logging.disable(logging.WARNING)
    clients = [lessor.aio.connect(endpoints, holder="burst") for _ in range(CLIENTS)] * TASKS_PER_CLIENT
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.gather(*map(lock_repeatedly, clients, itertools.count())), LIFETIME_S)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
