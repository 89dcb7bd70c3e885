"""Measures one rate on a new cluster, so that no measurement inherits another's backlog."""

import asyncio
import math
import os
import signal
import statistics
import sys
import tempfile
import time
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

from ..compare.servers import Server, run_server
from .clients import ERRORS, Client, connect
from .cpu_limit import limit_cpu
from .load import WARM_UP_S

PROCESSES = 2
LEASES = 10
PROBES = 5
RECOVERY_TIMEOUT_S = 20.0
LATENCY_MARGIN_S = 0.1
"""Even a lone request can use up a node's CPU quota, and then has to wait for the next period."""


@dataclass(frozen=True)
class Result:
    """Rates are in pairs per second. `recovery_s` is infinite if latency did not return to normal in time."""

    offered: float
    useful: float
    lost: int
    elections: int
    recovery_s: float


def measure(service: str, cores: float, rate: float, seconds: float, *, outage: bool = False) -> Result:
    """Offer `rate`, or find the capacity if it is 0. With `outage`, all nodes are paused meanwhile."""
    with tempfile.TemporaryDirectory() as directory, run_server(service, Path(directory, "data")) as server:
        return asyncio.run(_measure(server, cores, rate, seconds, outage=outage))


async def _measure(server: Server, cores: float, rate: float, seconds: float, *, outage: bool) -> Result:
    async with AsyncExitStack() as stack:
        bystander = await connect(server.name, server.endpoints)
        stack.push_async_callback(bystander.close)
        generators = [_start_generator(stack, server, rate / PROCESSES, seconds) for _ in range(PROCESSES)]
        await asyncio.gather(*map(_read_line, generators))
        losses = [await bystander.hold() for _ in range(LEASES)]
        for loss in losses:
            stack.callback(loss.cancel)
        term = await bystander.term()
        with ExitStack() as limits:
            for pid in server.pids:
                limits.enter_context(limit_cpu(pid, cores))
            normal_s = 2 * statistics.median([await _probe(bystander) for _ in range(PROBES)]) + LATENCY_MARGIN_S
            if math.isinf(normal_s):
                raise SystemExit(f"{server.name} times out even without load; raise --cores")
            for generator in generators:
                print(time.monotonic(), file=generator.stdin, flush=True)
            await asyncio.sleep(WARM_UP_S)
            with ExitStack() as pauses:
                for pid in server.pids if outage else ():
                    pauses.callback(os.kill, pid, signal.SIGCONT)
                    os.kill(pid, signal.SIGSTOP)
                await asyncio.sleep(seconds)
            recovery_s = await _time_recovery(bystander, normal_s)
        lost, elections = sum(loss.done() for loss in losses), await bystander.term() - term
        counts = [map(int, (await _read_line(generator)).split()) for generator in generators]
        offered, useful = (sum(column) / seconds for column in zip(*counts, strict=True))
        return Result(offered, useful, lost, elections, recovery_s)


def _start_generator(stack: AsyncExitStack, server: Server, rate: float, seconds: float) -> Popen[str]:
    command = [sys.executable, "-m", f"{__package__}.load", server.name, str(rate), str(seconds), *server.endpoints]
    generator = stack.enter_context(Popen(command, stdin=PIPE, stdout=PIPE, text=True))
    stack.callback(generator.kill)
    return generator


async def _read_line(generator: Any) -> str:
    line: str = await asyncio.to_thread(generator.stdout.readline)
    if not line:
        raise RuntimeError("a load generator failed; see its error above")
    return line


async def _probe(client: Client) -> float:
    """Return the latency of one pair, which is infinite if it fails."""
    await asyncio.sleep(0.05)
    start = time.monotonic()
    try:
        await client.unlock(await client.lock())
    except ERRORS:
        return math.inf
    return time.monotonic() - start


async def _time_recovery(client: Client, normal_s: float) -> float:
    """Return the time until the first of several consecutive pairs with normal latency."""
    start = recovered_at = time.monotonic()
    streak = 0
    while streak < PROBES:
        if await _probe(client) <= normal_s:
            streak += 1
            continue
        streak, recovered_at = 0, time.monotonic()
        if recovered_at - start > RECOVERY_TIMEOUT_S:
            return math.inf
    return recovered_at - start
