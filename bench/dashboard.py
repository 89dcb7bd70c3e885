"""Measures the dashboard's API on a large cluster, and how much an open dashboard slows down grants.

    python -m bench.dashboard [--leases 100000] [--nodes 3] [--turns 6] [--seconds 10]

The nodes and `lessor web` run in separate processes. The program first times each view without the cache. It then
acquires and releases leases as fast as it can, in turns that alternate between no dashboard and one that polls the
overview page and a search every second. Alternating makes background noise affect both cases equally.

Expect the slowest view to take a fraction of a second, and the two rates of grants to differ by no more than the noise
between turns.
"""

import argparse
import json
import socket
import statistics
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from lessor.core.wire.commands import Claim, Release
from lessor.core.wire.resources import Resource
from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s
from .raw import RawClient

TTL_MS = 3_600_000
SESSION_TIMEOUT_MS = 1_800_000
SESSIONS = 1_000
GRANTS_PER_ROUND = 200
POLL_INTERVAL_S = 1.0
SAMPLES = 5

POLLED = ("overview", "nodes", "timeline", "activity", "leases?limit=50&search=nothing")
TIMED = (
    "overview",
    "timeline",
    "activity",
    "leases?limit=50",
    "leases?limit=50&sort=name",
    "leases?limit=50&sort=-holder",
    "leases?limit=50&sort=expires",
    "leases?limit=50&holder=host-7",
    "leases?limit=50&mode=read",
    "leases?limit=50&search=job",
    "leases?limit=50&search=nothing",
    "sessions?limit=50&sort=-held",
    "semaphores?limit=50",
    "namespaces?limit=50",
)

_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url: str, *, cached: bool = False) -> Any:
    request = urllib.request.Request(url, headers={"Cache-Control": "max-stale"} if cached else {})
    with _opener.open(request, timeout=60) as response:
        return json.load(response)


@contextmanager
def run_web(cluster: LocalCluster) -> Iterator[str]:
    """Run `lessor web`, and yield the base URL of its API once every view is available."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    api = f"http://127.0.0.1:{port}/api/"

    def is_ready() -> bool:
        try:
            return bool(get(api + "timeline"))
        except OSError:
            return False

    command = [sys.executable, "-m", "lessor", "web", "--endpoints", cluster.endpoints, "--port", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            cluster.wait_until(is_ready, "lessor web to respond")
            yield api
        finally:
            process.terminate()


def build_claim(path: tuple[str, ...], holder: str) -> Claim:
    return Claim("default", (Resource(path),), holder, b"", TTL_MS, 0, detached=False)


def fill(client: RawClient, sessions: list[int], count: int) -> None:
    """Acquire `count` leases, in an order that is unrelated to their names."""
    client.execute(
        (
            sessions[index % len(sessions)],
            build_claim((f"job-{index * 7919 % 1009}", str(index)), f"host-{index % 997}"),
        )
        for index in range(count)
    )


def churn(client: RawClient, session: int, seconds: float) -> int:
    """Acquire and release leases for `seconds`, and return the number of grants."""
    claims = [(session, build_claim((f"hot-{index}",), "bench")) for index in range(GRANTS_PER_ROUND)]
    grants, deadline = 0, time.monotonic() + seconds
    while time.monotonic() < deadline:
        client.execute([(session, Release(response.result.token)) for response in client.execute(claims)])
        grants += len(claims)
    return grants


@contextmanager
def open_dashboard(api: str, views: tuple[str, ...]) -> Iterator[None]:
    """Poll the views as a browser does, for the duration of the context."""
    stop = threading.Event()

    def poll(view: str) -> None:
        get(api + view, cached=True)
        while not stop.wait(POLL_INTERVAL_S):
            get(api + view, cached=True)

    with ThreadPoolExecutor(len(POLLED)) as pool:
        polls = [pool.submit(poll, view) for view in views]
        try:
            yield
        finally:
            stop.set()
    for future in polls:
        future.result()


def time_views(api: str) -> None:
    print(f"{'view':34} {'median':>9} {'slowest':>9}")
    for view in TIMED:
        times_ms = []
        for _ in range(SAMPLES):
            start = time.perf_counter()
            get(api + view)
            times_ms.append((time.perf_counter() - start) * 1000)
        print(f"{view:34} {statistics.median(times_ms):6.0f} ms {max(times_ms):6.0f} ms", flush=True)


def compare_grants(client: RawClient, session: int, api: str, leader_pid: int, turns: int, seconds: float) -> None:
    cases = {"no dashboard": (), "open dashboard": POLLED}
    rates: dict[str, list[float]] = {case: [] for case in cases}
    costs_us: dict[str, list[float]] = {case: [] for case in cases}
    for turn in range(turns):
        for case in sorted(cases, reverse=turn % 2 == 1):
            with open_dashboard(api, cases[case]):
                start, start_cpu_s = time.perf_counter(), cpu_s(leader_pid)
                grants = churn(client, session, seconds)
                rates[case].append(grants / (time.perf_counter() - start))
                costs_us[case].append((cpu_s(leader_pid) - start_cpu_s) / grants * 1e6)
    for case in cases:
        print(
            f"{case:15} {statistics.median(rates[case]):6.0f} grants/s ({min(rates[case]):.0f} to "
            f"{max(rates[case]):.0f}), {statistics.median(costs_us[case]):.0f} us of the leader's CPU time each"
        )


def measure(leases: int, nodes: int, turns: int, seconds: float) -> None:
    with LocalCluster(nodes) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        with run_web(cluster) as api, closing(RawClient(cluster.endpoints.split(","))) as client:
            sessions = client.open_sessions(SESSIONS, SESSION_TIMEOUT_MS)
            fill(client, sessions, leases)
            churn(client, sessions[0], seconds)  # fills the timeline's history
            assert get(api + "overview")["held"] == leases
            time_views(api)
            compare_grants(client, sessions[0], api, cluster.pid(leader), turns, seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--leases", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--turns", type=int, default=6, help="the number of turns for each case")
    parser.add_argument("--seconds", type=float, default=10, help="the length of a turn")
    options = parser.parse_args()
    measure(options.leases, options.nodes, options.turns, options.seconds)


if __name__ == "__main__":
    main()
