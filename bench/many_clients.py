"""Measures a node's per-client overhead while 5,000 clients hold one lock each.

    python -m bench.many_clients [--clients 5000] [--processes 5] [--seconds 30]

The node is a separate process with its default limits. Each client process runs many asyncio clients. The program
prints the memory and file descriptors that the node needs for each client, and its CPU time while all clients renew
their leases for --seconds. At the end all leases must still be held. The program gives up after ten minutes.
"""

import argparse
import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import lessor
from lessor.platforms.fd_limits import raise_fd_limit
from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s, memory_bytes, open_files

CONCURRENT_CONNECTS = 20
"""How many clients in one process may connect concurrently."""

TIMEOUT_S = 600


async def hold(endpoints: str, name: str, count: int) -> None:
    """Hold `count` locks, each with its own client. After the next line on stdin, print how many are still held."""
    semaphore = asyncio.Semaphore(CONCURRENT_CONNECTS)

    async def acquire(number: int) -> lessor.aio.Lease:
        async with semaphore:
            client = lessor.aio.connect(endpoints, request_timeout=TIMEOUT_S)
            clients.append(client)
            return await client.acquire(f"{name} {number}", ttl=60)

    clients: list[lessor.aio.Client] = []
    leases = await asyncio.gather(*[acquire(number) for number in range(count)])
    print("all are held", flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    print(sum(lease.held for lease in leases), flush=True)
    os._exit(0)  # the node is about to be killed, so skip closing a thousand clients


@contextmanager
def run_node() -> Iterator[tuple[int, str]]:
    """Run a node, and yield its PID and endpoint."""
    with LocalCluster(1) as cluster:
        cluster.start()
        with lessor.connect(cluster.endpoints, request_timeout=60) as client:
            client.describe("x")
            yield cluster.pid(1), cluster.endpoints  # this client stays connected, so that the baseline is stable


@contextmanager
def run_workers(endpoint: str, clients: int, processes: int) -> Iterator[list["subprocess.Popen[str]"]]:
    """Spread the clients over several processes, and yield those."""
    shares = [clients // processes + (number < clients % processes) for number in range(processes)]
    running = [
        subprocess.Popen(
            [sys.executable, "-m", __spec__.name, "--hold", endpoint, "--clients", str(count), "--name", str(number)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for number, count in enumerate(shares)
    ]
    try:
        yield running
    finally:
        for process in running:
            process.kill()
            process.communicate()


def read_line(process: "subprocess.Popen[str]") -> str:
    assert process.stdout is not None
    line = process.stdout.readline().strip()
    assert line, "a client process has exited"
    return line


def measure(clients: int, processes: int, seconds: float) -> None:
    with run_node() as (server, endpoint):
        memory, files = memory_bytes(server), open_files(server)
        started = time.monotonic()
        with run_workers(endpoint, clients, processes) as running:
            for process in running:
                read_line(process)
            print(f"{clients} clients hold a lock each after {time.monotonic() - started:.0f} s", flush=True)
            since, cpu_before = time.monotonic(), cpu_s(server)
            time.sleep(seconds)
            cores = (cpu_s(server) - cpu_before) / (time.monotonic() - since)
            print(
                f"each client costs the node {(memory_bytes(server) - memory) / 1024 / clients:.1f} kB of memory and "
                f"{(open_files(server) - files) / clients:.2f} file descriptors; all together {cores:.0%} of a core"
            )
            for process in running:
                assert process.stdin is not None
                process.stdin.write("\n")
                process.stdin.flush()
            held = sum(int(read_line(process)) for process in running)
            assert held == clients, f"only {held} locks are held at the end"
            print(f"all locks are still held after {time.monotonic() - since:.0f} s")


def main() -> None:
    """Measure, or run the clients of one process."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=5000)
    parser.add_argument("--processes", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--hold", help=argparse.SUPPRESS)
    parser.add_argument("--name", help=argparse.SUPPRESS)
    options = parser.parse_args()
    signal.alarm(TIMEOUT_S)
    if options.hold:
        raise_fd_limit()
        # Thousands of clients start at once, and each would log that it is waiting.
        logging.getLogger("lessor").setLevel(logging.ERROR)
        asyncio.run(hold(options.hold, options.name, options.clients))
    else:
        measure(options.clients, options.processes, options.seconds)


if __name__ == "__main__":
    main()
