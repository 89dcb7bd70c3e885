"""Runs `with lessor.lock(...)` against three nodes on the virtual machine, and counts the calls in each process.

Everything of lessor is real, from the caller's thread to the nodes' SQLite files. It is imported inside functions,
because each virtual process has its own copy.
"""

import os
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from .machine import Process, machine
from .network import network

ENDPOINTS = {number: f"tcp://127.0.0.{number}:7411" for number in (1, 2, 3)}
ELECTION_S = 3


class Load(NamedTuple):
    workers: int
    pairs_each: int
    latency_s: float
    """Chosen for the rate of a small machine, so that periodic work has a realistic share. A pair takes eight hops."""


LOADS = (Load(1, 275, 0.0005), Load(64, 28, 0.0025))

Costs = dict[str, dict[str, float]]
"""Each measure, broken down by function or module."""


def measure(directory: Path) -> Costs:
    """Return the costs. This can be done only once, and the process must then end with `os._exit`."""
    for name in [name for name in os.environ if name.startswith("LESSOR_")]:
        del os.environ[name]
    os.environ["LESSOR_ENDPOINTS"] = ",".join(ENDPOINTS.values())
    sys.modules["opentelemetry"] = None  # the counts must not depend on which extras are installed
    machine.install()
    network.install()

    servers = {number: Process() for number in ENDPOINTS}
    nodes = {number: _run(servers[number], partial(_start_node, number, directory))[0] for number in servers}
    machine.wait(ELECTION_S)
    client = Process()
    _run(client, partial(_work, 0, 1))
    costs: Costs = {"modules imported by a first lock": dict.fromkeys(client.modules, 1)}

    for workers, pairs_each, network.latency_s in LOADS:
        _run(client, *[partial(_work, worker, 3) for worker in range(workers)])  # some code is generated on first use
        machine.wait(-machine.now_ns % 10**9 / 1e9)  # so that the same timers fire, however long the start took
        leader, *followers = sorted(nodes, key=lambda number: -nodes[number].counters.counts["client_packets"])
        roles = {"client": [client], "leader": [servers[leader]], "follower": [servers[one] for one in followers]}
        for process in (client, *servers.values()):
            process.take_calls()
        _run(client, *[partial(_work, worker, pairs_each) for worker in range(workers)])
        for role, processes in roles.items():
            calls = sum([process.take_calls() for process in processes], Counter[str]())
            pairs = workers * pairs_each * len(processes)
            label = f"{role} calls per pair, {workers} worker{'s' * (workers > 1)}"
            costs[label] = {function: count / pairs for function, count in calls.items()}
    return costs


def _start_node(number: int, directory: Path) -> Any:
    from lessor.actors.node import Node, NodeConfig
    from lessor.platforms.fd_limits import raise_fd_limit

    raise_fd_limit()  # as `lessor serve` does; here three nodes share the limit
    return Node(NodeConfig(number, ENDPOINTS, directory / str(number))).start()


def _work(worker: int, pairs: int) -> None:
    import lessor

    for _ in range(pairs):
        with lessor.lock(f"worker-{worker}"):
            pass


def _run(process: Process, *functions: Callable[[], Any]) -> list[Any]:
    """Run each function on its own thread of `process`, and return the results."""

    def run(function: Callable[[], Any], future: Future[Any]) -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised again below
            future.set_exception(error)

    futures = [Future[Any]() for _ in functions]
    for function, future in zip(functions, futures, strict=True):
        machine.spawn(process, run, function, future)
    return [future.result() for future in futures]
