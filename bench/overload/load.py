"""A process that generates load. It says when it is ready, reads its start time, and prints its counts at the end."""

import asyncio
import logging
import os
import sys
import time
from contextlib import suppress

from .clients import ERRORS, TIMEOUT_S, Client, connect

CLIENTS = 2
WORKERS_PER_CLIENT = 32
WARM_UP_S = TIMEOUT_S
"""Not counted: until the queues have filled, even a service that is about to collapse responds in time."""


class Load:
    """Counts the pairs that start, and the useful ones that finish, between the warm-up and the end."""

    def __init__(self, start: float, seconds: float) -> None:
        self._start, self._end = start, start + WARM_UP_S + seconds
        self._tasks: set[asyncio.Task[None]] = set()
        self.offered = self.useful = 0

    def _is_counting(self) -> bool:
        return self._start + WARM_UP_S <= time.monotonic() < self._end

    async def _run_pair(self, client: Client) -> None:
        self.offered += self._is_counting()
        deadline = time.monotonic() + TIMEOUT_S
        with suppress(*ERRORS):
            lock = await client.lock()
            in_time = time.monotonic() <= deadline
            await client.unlock(lock)
            self.useful += in_time and self._is_counting()

    async def work(self, client: Client) -> None:
        """Run one pair after another."""
        while time.monotonic() < self._end:
            await self._run_pair(client)

    async def offer(self, clients: list[Client], rate: float) -> None:
        """Start pairs on schedule, whether or not the earlier ones have finished."""
        started = 0
        while (now := time.monotonic()) < self._end:
            while started < (now - self._start) * rate:
                task = asyncio.create_task(self._run_pair(clients[started % len(clients)]))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
                started += 1
            await asyncio.sleep(0.005)


async def main(service: str, rate: float, seconds: float, endpoints: list[str]) -> None:
    """Offer `rate` pairs per second, or if it is 0, as many as a fixed number of workers can finish."""
    logging.disable(logging.WARNING)
    clients = [await connect(service, endpoints) for _ in range(CLIENTS)]
    print("ready", flush=True)
    load = Load(float(await asyncio.to_thread(input)), seconds)
    await (load.offer(clients, rate) if rate else asyncio.gather(*map(load.work, clients * WORKERS_PER_CLIENT)))
    print(load.offered, load.useful, flush=True)
    await asyncio.to_thread(sys.stdin.read)  # stay connected, since cleaning up after failed calls delays recovery
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], float(sys.argv[2]), float(sys.argv[3]), sys.argv[4:]))
