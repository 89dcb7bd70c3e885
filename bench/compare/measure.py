"""Runs client processes against a service, and measures throughput, CPU time and failover."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from ..processes import cpu_s
from .lockers import RENEWAL_PERIOD_S
from .servers import Server, run_server

FAILOVER_SECONDS = 6.0
KILL_AFTER_S = 1.0
CLOSE_TIMEOUT_S = 5

KEPT_SECONDS = 2 * RENEWAL_PERIOD_S
"""Whole renewal periods, so that every service is charged for the same number of renewals."""

Client = subprocess.Popen[str]


class Load(NamedTuple):
    """A workload. `size` is the number of workers in each process, or of leases to keep."""

    workload: str
    size: int
    processes: int = 1
    sessions: int = 1
    client: str = ""  # instead of the service's usual client


@contextmanager
def run_client(server: Server, load: Load, seconds: float = 0) -> Iterator[Client]:
    """Yield a connected client process that awaits its start signal."""
    arguments = (load.client or server.client, ",".join(server.endpoints), load.workload)
    command = [sys.executable, "-m", f"{__package__}.load", *map(str, (*arguments, load.size, load.sessions, seconds))]
    # Only the client gets a baseline's environment. The launcher needs this checkout's lessor.
    launch = [
        sys.executable,
        "-m",
        f"{__package__}.launch",
        "/usr/bin/env",
        *map("=".join, server.client_environment.items()),
    ]
    with subprocess.Popen([*launch, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        try:
            _read_line(client, server)
            yield client
            with suppress(subprocess.TimeoutExpired):  # a session that is left open would burden the next workload
                client.communicate(timeout=CLOSE_TIMEOUT_S)
        finally:
            client.kill()


def _read_line(client: Client, server: Server) -> str:
    assert client.stdout is not None
    if not (line := client.stdout.readline()):
        raise SystemExit(f"the {server.name} client failed; see its output above")
    return line


def _run_workload(clients: list[Client], server: Server) -> list[dict[str, float]]:
    for client in clients:
        print(file=client.stdin, flush=True)
    return [json.loads(_read_line(client, server)) for client in clients]


def measure_pairs(server: Server, load: Load, seconds: float) -> tuple[float, float]:
    """Return the pairs per second, and the microseconds of CPU time that the service spends on each."""
    with ExitStack() as stack:
        clients = [stack.enter_context(run_client(server, load, seconds)) for _ in range(load.processes)]
        before = server.read_cpu_s()
        results = _run_workload(clients, server)
        used_s = server.cpu_s_since(before)
    if failed := sum(result["failed"] for result in results):
        print(f"{server.name}, {load}: {failed:g} requests failed", file=sys.stderr)
    pairs = sum(result["pairs"] for result in results)
    return sum(result["pairs"] / result["seconds"] for result in results), 1e6 * used_s / max(pairs, 1)


def measure_kept(servers: list[Server], load: Load, rounds: int) -> Iterator[tuple[str, float, float]]:
    """Yield the cores that each service, and its client, use to keep leases alive. All are measured at once."""
    with ExitStack() as stack:
        clients = [stack.enter_context(run_client(server, load)) for server in servers]
        time.sleep(RENEWAL_PERIOD_S / 2)  # the work of acquiring does not count
        for _ in range(rounds):
            before = [(server.read_cpu_s(), cpu_s(client.pid)) for server, client in zip(servers, clients, strict=True)]
            time.sleep(KEPT_SECONDS)
            for server, client, (server_s, client_s) in zip(servers, clients, before, strict=True):
                yield (
                    server.name,
                    server.cpu_s_since(server_s) / KEPT_SECONDS,
                    (cpu_s(client.pid) - client_s) / KEPT_SECONDS,
                )


def measure_idle(servers: list[Server], seconds: float) -> dict[str, float]:
    """Return the cores that each service uses without clients. All are measured at once."""
    before = {server: server.read_cpu_s() for server in servers}
    time.sleep(seconds)
    return {server.name: server.cpu_s_since(times) / seconds for server, times in before.items()}


def measure_failover(name: str, directory: Path, load: Load) -> float:
    """Kill the leader of a new cluster, and return the longest gap between grants of any lock, in milliseconds."""
    with run_server(name, directory) as server, run_client(server, load, FAILOVER_SECONDS) as client:
        threading.Timer(KILL_AFTER_S, server.kill_leader).start()
        return _run_workload([client], server)[0]["gap_s"] * 1000
