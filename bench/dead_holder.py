"""Measures how soon a session directory frees a killed holder's lock, and what the directory costs while idle.

`python -m bench.dead_holder kill` times SIGKILL to the next grant, with three nodes and `ttl=300`. The waiter has no
directory, as if it were on another host, and a sibling of the holder reports the death. One client scans at a time,
often the older one, so the holder is started both before and after its sibling. PostgreSQL's advisory lock is measured
in turns with these, if it is installed. Each kill comes after a random delay, so it falls anywhere between two scans.

`python -m bench.dead_holder idle` adds up the CPU time of idle clients, with and without a common directory, in turns.
Each client is a process that holds one lock.
"""

import argparse
import multiprocessing
import random
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import lessor

from .compare.servers import find_missing_programs, run_server
from .processes import cpu_s

TTL_S = 300
TIMEOUT_S = 60
SETTLE_S = 1.0
"""Long enough for a waiter to queue, and for the clients to agree on who scans."""

PROCESSES = multiprocessing.get_context("forkserver")

Lock = Callable[[], AbstractContextManager[None]]


@contextmanager
def lessor_lock(endpoints: list[str], name: str, session_dir: str) -> Iterator[None]:
    with lessor.connect(endpoints, session_dir=session_dir) as client, client.lock(name, ttl=TTL_S, timeout=TIMEOUT_S):
        yield


@contextmanager
def advisory_lock(endpoint: str) -> Iterator[None]:
    import psycopg

    with psycopg.connect(f"postgresql://bench@{endpoint}/postgres", autocommit=True) as connection:
        connection.execute(f"SET lock_timeout = '{TIMEOUT_S}s'")
        connection.execute("SELECT pg_advisory_lock(1)")
        yield


def hold(lock: Lock, parent: Connection) -> None:
    with lock():
        parent.send("held")
        parent.poll(None)  # until the parent closes the pipe, or dies


@contextmanager
def run_holder(lock: Lock) -> Iterator[BaseProcess]:
    """Hold a lock in another process during the block."""
    ours, theirs = PROCESSES.Pipe()
    process = PROCESSES.Process(target=hold, args=(lock, theirs), daemon=True)
    with theirs:
        process.start()
    try:
        ours.recv()
        yield process
    finally:
        ours.close()
        process.join(TIMEOUT_S)


def time_kill(holder: BaseProcess, waiter: Lock) -> float:
    """Return the seconds from killing the holder until the waiter has the lock."""

    def wait() -> float:
        with waiter():
            return time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        granted_at = pool.submit(wait)
        time.sleep(SETTLE_S + random.random())
        if granted_at.done():
            raise RuntimeError("the waiter did not wait") from granted_at.exception()
        killed_at = time.monotonic()
        holder.kill()
        return granted_at.result() - killed_at


def time_lessor(endpoints: list[str], *, holder_first: bool) -> float:
    name, sibling = uuid4().hex, uuid4().hex
    with TemporaryDirectory() as directory, ExitStack() as stack:
        processes = {}
        for held in (name, sibling) if holder_first else (sibling, name):
            processes[held] = stack.enter_context(run_holder(partial(lessor_lock, endpoints, held, directory)))
            time.sleep(random.uniform(0.25, 0.5))  # so that their timers are not in step
        return time_kill(processes[name], partial(lessor_lock, endpoints, name, ""))


def time_postgresql(endpoint: str) -> float:
    lock = partial(advisory_lock, endpoint)
    with run_holder(lock) as holder:
        return time_kill(holder, lock)


def compare_kills(endpoints: list[str], folder: Path, rounds: int) -> None:
    cases = {
        "lessor, holder started last": partial(time_lessor, endpoints, holder_first=False),
        "lessor, holder started first": partial(time_lessor, endpoints, holder_first=True),
    }
    with ExitStack() as stack:
        if "PostgreSQL" in find_missing_programs():
            print("PostgreSQL is not installed")
        else:
            server = stack.enter_context(run_server("PostgreSQL", folder / "postgresql"))
            cases["PostgreSQL advisory lock"] = partial(time_postgresql, server.endpoints[0])
        results = [{name: run() for name, run in cases.items()} for _ in range(rounds)]
    print("| From the kill to the next grant | Median | Shortest | Longest |\n|---|---|---|---|")
    for name in cases:
        delays_ms = [1000 * result[name] for result in results]
        print(f"| {name} |", *[f"{pick(delays_ms):.0f} ms |" for pick in (statistics.median, min, max)])


def wait_for_sessions(directory: Path, clients: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while len(list(directory.glob("*.session"))) != clients:
        if time.monotonic() >= deadline:
            raise RuntimeError("not every client uses the session directory")
        time.sleep(0.05)


def measure_idle(endpoints: list[str], clients: int, seconds: float, *, has_directory: bool) -> float:
    """Return the share of one core that all clients use together."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        session_dir = directory if has_directory else ""
        locks = [partial(lessor_lock, endpoints, uuid4().hex, session_dir) for _ in range(clients)]
        pids = [stack.enter_context(run_holder(lock)).pid for lock in locks]
        if has_directory:
            wait_for_sessions(Path(directory), clients)
        time.sleep(SETTLE_S)
        start, before = time.monotonic(), sum(map(cpu_s, pids))
        time.sleep(seconds)
        return (sum(map(cpu_s, pids)) - before) / (time.monotonic() - start)


def compare_idle(endpoints: list[str], counts: list[int], rounds: int, seconds: float) -> None:
    print("| Idle clients | Without a directory | With one directory |\n|---|---|---|")
    for clients in counts:
        measure = partial(measure_idle, endpoints, clients, seconds)
        pairs = [(measure(has_directory=False), measure(has_directory=True)) for _ in range(rounds)]
        shares = map(statistics.median, zip(*pairs, strict=True))
        print(f"| {clients} |", *[f"{share:.1%} |" for share in shares], flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("kill").add_argument("--rounds", type=int, default=25)
    idle = commands.add_parser("idle")
    idle.add_argument("--rounds", type=int, default=3)
    idle.add_argument("--clients", type=int, nargs="+", default=[10, 100])
    idle.add_argument("--seconds", type=float, default=10, help="the length of each measurement")
    arguments = parser.parse_args()
    PROCESSES.set_forkserver_preload(["bench.compare.servers", "lessor.client.sync.client"])
    with TemporaryDirectory() as folder, run_server("lessor", Path(folder, "lessor")) as cluster:
        if arguments.command == "kill":
            compare_kills(cluster.endpoints, Path(folder), arguments.rounds)
        else:
            compare_idle(cluster.endpoints, arguments.clients, arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    main()
