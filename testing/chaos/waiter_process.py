"""A process of a chaos run that is killed while it waits for the clients' locks. It may hold some of them, too."""

import asyncio
import os
import signal

from ...client.aio.client import connect
from .config import TTL_S, ProcessConfig
from .history import run_main


async def _queue_and_die(config: ProcessConfig) -> None:
    async with (
        connect(config.endpoints, config.namespace, holder=config.name, session_timeout=2 * TTL_S) as client,
        asyncio.TaskGroup() as tasks,
    ):
        for path in config.waiter_paths:
            tasks.create_task(client.acquire(path, ttl=TTL_S))
        while not await client.waiting():  # noqa: ASYNC110 - no event says that a claim is queued
            await asyncio.sleep(0.01)
        os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    run_main(lambda config: asyncio.run(_queue_and_die(config)))
