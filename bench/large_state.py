"""Measures what it takes to operate three nodes that hold many marks.

    python -m bench.large_state [--marks 100000 1000000] [--stores sqlite postgresql] [--phases backup restart replace]

For each size, it writes a backup of that many done marks, times `lessor restore`, starts the nodes and reads their
memory. The phases follow, while a bystander takes 20 locks a second:

- `backup`: `lessor backup`.
- `restart`: from the leader's SIGTERM until that node has caught up again.
- `replace`: `lessor member replace` of a killed follower, with default options, first without the bystander. The new
  node uses each of `--stores` in turn, and its peers stay on SQLite. Its `/livez` is probed with Kubernetes' timeout,
  ten times as often as the manifests ask for. With `restart`, the last new node of each store is restarted as well.

A million marks need about 1 GB of memory for each node. PostgreSQL is skipped unless it is installed.
"""

import argparse
import gc
import hashlib
import http.client
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, nullcontext
from pathlib import Path

import lessor
from lessor.cli.commands.backup.archive import BackupHeader, write_backup
from lessor.client.runtime.interpreter import build_command, build_environment
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import MarkRecord, StateHeader
from lessor.core.wire import versions
from lessor.core.wire.requests import BackupChunk
from lessor.testing.launcher import HOST, ClusterFailed
from lessor.testing.local_cluster import LocalCluster
from tests.support import postgres
from tests.support.sockets import free_port

from .bystander import run_bystander
from .marks import HOLDER, KEEP_MS
from .processes import memory_bytes, peak_memory_bytes

STORES = ("sqlite", "postgresql")
PHASES = ("backup", "restart", "replace")
LOCK_INTERVAL_S = 1 / 20
PROBE_INTERVAL_S = PROBE_TIMEOUT_S = 1.0
STEP_TIMEOUT_S = 900


def write_marks(path: Path, count: int) -> None:
    """Write a backup with the marks that `once` leaves for `count` events."""

    def make_mark(number: int) -> MarkRecord:
        name = "webhook", f"evt_{hashlib.sha256(b'%d' % number).hexdigest()[:24]}"
        return MarkRecord(number, "default", name, 0, 0, KEEP_MS + number, HOLDER, b"", number, 0, "")

    state = StateMachine(StateHeader(1, last_token=count, last_claim=count, version=versions.LATEST, cluster=1))
    state.marks.insert([make_mark(number) for number in range(1, count + 1)])
    snapshot = state.snapshot()
    header = BackupHeader("lessor", 1, 1, len(snapshot), int(time.time()), lessor.__version__)
    write_backup(path, header, [BackupChunk(0, 1, 0, len(snapshot), snapshot)], overwrite=False)


def time_command(*arguments: object) -> float:
    """Run `lessor` without the user's own settings, and return how many seconds it took."""
    env = {name: value for name, value in build_environment().items() if not name.startswith("LESSOR_")}
    command, started = build_command("lessor", *map(str, arguments)), time.monotonic()
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False, timeout=STEP_TIMEOUT_S)
    if done.returncode:
        raise ClusterFailed(f"`lessor {arguments[0]}` exited with {done.returncode}:\n{done.stderr}")
    return time.monotonic() - started


def is_live(port: int) -> bool:
    with closing(http.client.HTTPConnection(HOST, port, timeout=PROBE_TIMEOUT_S)) as connection:
        try:
            connection.request("GET", "/livez")
            return connection.getresponse().status == http.client.OK
        except OSError, http.client.HTTPException:
            return False


@contextmanager
def open_store(store: str) -> Iterator[tuple[str, ...]]:
    """Yield the options of `lessor serve` for an empty store."""
    if store == "sqlite":
        yield ()
    else:
        programs = postgres.programs()
        assert programs is not None
        with postgres.server(programs) as host:
            yield "--store", f"postgresql://{postgres.USER}@/{postgres.DATABASE}?host={host}"


def report(label: str, *figures: object) -> None:
    print(f"  {label}: {'; '.join(str(figure) for figure in figures if figure)}", flush=True)


def megabytes(size: int) -> str:
    return f"{size / 1e6:,.0f} MB"


def wait_until_caught_up(cluster: LocalCluster, node: int) -> None:
    def is_listening() -> bool:
        time.sleep(0.1)  # faster polling would take CPU time from the node
        return bool(cluster.status(node).responses)

    cluster.wait_until(is_listening, f"node {node} to start", STEP_TIMEOUT_S)
    cluster.wait_until_caught_up(node, STEP_TIMEOUT_S)


def measure_restore(cluster: LocalCluster, marks: int) -> None:
    gc.disable()  # the collector would take longer than the work
    write_marks(path := cluster.directory / "marks.lessor", marks)
    gc.enable()
    gc.collect()
    members = ",".join(f"{node}={endpoint}" for node, endpoint in cluster.endpoint_of.items())
    seconds = time_command("restore", path, "--cluster", members, "--into", cluster.directory, "--longest-lease", 0)
    size = (cluster.data_dir(1) / "leases.db").stat().st_size
    report("restore", f"{seconds:.1f} s for three directories of {megabytes(size)}")
    cluster.start()
    for node in cluster.nodes:
        wait_until_caught_up(cluster, node)
    pid = cluster.pid(cluster.wait_for_leader())
    report("memory", megabytes(memory_bytes(pid)), f"{megabytes(peak_memory_bytes(pid))} at the peak of the start")


def measure_backup(cluster: LocalCluster) -> None:
    path, leader = cluster.directory / "backup.lessor", cluster.wait_for_leader()
    with run_bystander(cluster.endpoints, LOCK_INTERVAL_S) as waits:
        seconds = time_command("backup", path, "--endpoints", cluster.endpoints)
    peak = f"the leader's peak memory is {megabytes(peak_memory_bytes(cluster.pid(leader)))}"
    report("backup", f"{seconds:.1f} s for {megabytes(path.stat().st_size)}", peak, waits)


def measure_restart(cluster: LocalCluster, node: int, label: str, options: tuple[str, ...] = ()) -> None:
    with run_bystander(cluster.endpoints, LOCK_INTERVAL_S) as waits:
        started = time.monotonic()
        cluster.stop(node)
        stopped = time.monotonic()
        cluster.start(node, options=options)
        wait_until_caught_up(cluster, node)
        seconds = time.monotonic() - started
    report(f"restart {label}", f"{seconds:.1f} s, of which {stopped - started:.1f} s to stop", waits)


def measure_replacement(cluster: LocalCluster, node: int, store: str, options: tuple[str, ...], *, busy: bool) -> None:
    shutil.rmtree(cluster.data_dir(node))
    port, probes = free_port(), []
    cluster.start(node, options=("--join", "--http-port", str(port), *options))
    cluster.wait_until(lambda: is_live(port), "the startup probe to pass")
    traffic = run_bystander(cluster.endpoints, LOCK_INTERVAL_S) if busy else nullcontext()
    with traffic as waits, ThreadPoolExecutor(1) as pool:
        replacing = pool.submit(time_command, "member", "replace", node, "--endpoints", cluster.endpoints)
        while not replacing.done():
            probes.append(is_live(port))
            wait([replacing], PROBE_INTERVAL_S)
    report(
        f"replace on {store}, {'with' if busy else 'without'} traffic",
        f"{replacing.result():.1f} s",
        f"{probes.count(False)} of {len(probes)} probes failed",
        f"its peak memory is {megabytes(peak_memory_bytes(cluster.pid(node)))}",
        waits,
    )
    wait_until_caught_up(cluster, node)


def measure(marks: int, stores: list[str], phases: list[str]) -> None:
    print(f"{marks:,} marks", flush=True)
    with ExitStack() as database, LocalCluster(3) as cluster:
        measure_restore(cluster, marks)
        if "backup" in phases:
            measure_backup(cluster)
        if "restart" in phases:
            measure_restart(cluster, cluster.wait_for_leader(), "the leader")
        follower = max(set(cluster.nodes) - {cluster.wait_for_leader()})
        for store in stores if "replace" in phases else ():
            for busy in (False, True):
                cluster.kill(follower)
                database.close()
                options = database.enter_context(open_store(store))
                measure_replacement(cluster, follower, store, options, busy=busy)
            if "restart" in phases:
                measure_restart(cluster, follower, f"a follower on {store}", options)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--marks", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--stores", choices=STORES, nargs="+", default=STORES)
    parser.add_argument("--phases", choices=PHASES, nargs="*", default=PHASES)
    options = parser.parse_args()
    stores = [store for store in options.stores if store == "sqlite" or postgres.programs()]
    if len(stores) < len(options.stores):
        print("skipping PostgreSQL, which is not installed", file=sys.stderr)
    try:
        for marks in options.marks:
            measure(marks, stores, options.phases)
    except (lessor.LessorError, subprocess.TimeoutExpired) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
