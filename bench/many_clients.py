"""Measures what clients cost a node: 5,000 clients hold a lock each.

    python bench/many_clients.py [--clients 5000] [--processes 5] [--seconds 30]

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
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

from processes import cpu_s, memory_bytes, open_files

import lessor
from lessor.transport.fd_limits import raise_limit
from lessor.transport.ports import free_base_port

AT_ONCE = 20
"""Clients of one process that connect at the same time."""

LONGEST_S = 600


async def hold(endpoints: str, name: str, count: int) -> None:
    """Hold `count` locks, each with its own client. After the next line on stdin, print how many are still held."""
    turns = asyncio.Semaphore(AT_ONCE)

    async def one(number: int) -> lessor.aio.Lease:
        async with turns:
            client = lessor.aio.connect(endpoints, request_timeout=LONGEST_S)
            clients.append(client)
            return await client.acquire(f"{name} {number}", ttl=60)

    clients: list[lessor.aio.Client] = []
    leases = await asyncio.gather(*[one(number) for number in range(count)])
    print("all are held", flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    print(sum(lease.held for lease in leases), flush=True)
    os._exit(0)  # the node ends, too, so closing a thousand clients would only take time


@contextmanager
def node(directory: str) -> Iterator[tuple[int, str]]:
    """Run a node, and yield its process number and its endpoint."""
    endpoint = f"tcp://127.0.0.1:{free_base_port()}"
    serve = ["serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data", directory]
    with subprocess.Popen([sys.executable, "-m", "lessor", *serve]) as process:
        try:
            with lessor.connect(endpoint, request_timeout=60) as client:
                client.describe("x")
                yield process.pid, endpoint  # this client stays connected, so that it changes no measurement
        finally:
            process.kill()


@contextmanager
def workers(endpoint: str, clients: int, processes: int) -> Iterator[list["subprocess.Popen[str]"]]:
    """Run the processes of the clients."""
    each = [clients // processes + (number < clients % processes) for number in range(processes)]
    running = [
        subprocess.Popen(
            [sys.executable, __file__, "--hold", endpoint, "--clients", str(count), "--name", str(number)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for number, count in enumerate(each)
    ]
    try:
        yield running
    finally:
        for process in running:
            process.kill()
            process.communicate()


def next_line(process: "subprocess.Popen[str]") -> str:
    """Return the next line that a process prints."""
    assert process.stdout is not None
    line = process.stdout.readline().strip()
    assert line, "a client process has ended"
    return line


def measure(clients: int, processes: int, seconds: float) -> None:
    """Measure the node, and print the results."""
    with tempfile.TemporaryDirectory() as directory, node(directory) as (server, endpoint):
        memory, files = memory_bytes(server), open_files(server)
        began = time.monotonic()
        with workers(endpoint, clients, processes) as running:
            for process in running:
                next_line(process)
            print(f"{clients} clients hold a lock each after {time.monotonic() - began:.0f} s", flush=True)
            since, used_before = time.monotonic(), cpu_s(server)
            time.sleep(seconds)
            busy = (cpu_s(server) - used_before) / (time.monotonic() - since)
            print(
                f"each client costs the node {(memory_bytes(server) - memory) / 1024 / clients:.1f} kB of memory and "
                f"{(open_files(server) - files) / clients:.2f} file descriptors; all together {busy:.0%} of a core"
            )
            for process in running:
                assert process.stdin is not None
                process.stdin.write("\n")
                process.stdin.flush()
            held = sum(int(next_line(process)) for process in running)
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
    signal.alarm(LONGEST_S)
    if options.hold:
        raise_limit()
        logging.getLogger("lessor").setLevel(
            logging.ERROR
        )  # thousands of clients start at once, and would log that they wait
        asyncio.run(hold(options.hold, options.name, options.clients))
    else:
        measure(options.clients, options.processes, options.seconds)


if __name__ == "__main__":
    main()
