"""Measures what watching the work costs the leader, how long it makes another client wait, and how soon it shows a job.

Three nodes have jobs that have each run once, and one spread. Its leases last as long as their sessions, because the
renewals of a `ttl` would cost more than what is measured. `lessor web` is scraped every 15 seconds, and is sent the
requests of one open page of the dashboard. Unrelated registers are added between the groups of rows.

Each row has two phases, which last for whole intervals between readings. In the first, a bystander in its own process
takes and releases a lock 20 times a second, and a *new job* runs just after a reading has ended. The time until
`/metrics` has that job is close to the worst case, to which a scraper adds its own interval. The second phase has no
bystander, and measures the leader's *CPU* share, less that of the row in which nobody is watching.

The *first reading* searches all registers, as the reader does again every ten minutes. It has a bystander, whose cost
is subtracted. Its share of ten minutes is added to the CPU share in the column *With the search*.
"""

import argparse
import re
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from urllib.parse import urljoin
from uuid import uuid4

import lessor
from lessor.client.aio.work_reader import RESCAN_S
from lessor.testing.local_cluster import LocalCluster

from .bystander import run_bystander_process
from .fleet import TIMEOUT_S
from .processes import cpu_s
from .spread import MARGIN_S, run_cluster, run_fleet
from .web import run_web

FILL_BATCH = 50

PROBE_S = 0.25
"""How often `/metrics` is checked for a new reading. It is answered from memory, so this costs the leader nothing."""

ROUND_S = 1.5
"""The dashboard's default interval (see web/dashboard/static/lib/poll.js)."""

SCRAPER = {"/metrics": 15.0}
BOTH_PAGES = {"nodes": 2.0, "namespaces?limit=500": 15.0, "work": 2.0}
PAGES = {
    "the Work page": BOTH_PAGES,
    "the overview": BOTH_PAGES
    | dict.fromkeys(["overview", "activity?window=300&buckets=40", "timeline?window=300&lanes=12"], ROUND_S),
}
"""The seconds between the requests for each address, relative to /api/."""


@dataclass(frozen=True, slots=True)
class Usage:
    """The leader's CPU time during some seconds."""

    seconds: float
    leader_s: float

    @property
    def share(self) -> float:
        return self.leader_s / self.seconds


def measure_usage(cluster: LocalCluster, action: Callable[[], object]) -> Usage:
    leader = cluster.wait_for_leader()
    began, before_s = time.monotonic(), cpu_s(cluster.pid(leader))
    action()
    usage = Usage(time.monotonic() - began, cpu_s(cluster.pid(leader)) - before_s)
    if cluster.wait_for_leader() != leader:
        raise RuntimeError("the leader changed during a measurement")
    return usage


def fetch(api: str, address: str) -> str:
    request = urllib.request.Request(urljoin(api, address), headers={"Cache-Control": "max-stale"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
        return str(response.read().decode())


@contextmanager
def keep_polling(api: str, intervals: dict[str, float]) -> Iterator[None]:
    """Request each address at its interval until the block ends. If a request has failed, raise its error then."""

    def poll(address: str) -> None:
        while not done.is_set():
            fetch(api, address)
            done.wait(intervals[address])

    done = threading.Event()
    with ThreadPoolExecutor(len(intervals)) as pool:
        polls = pool.map(poll, intervals)
        try:
            yield
        finally:
            done.set()
        list(polls)


class Exporter:
    """Follows the readings of one `lessor web`."""

    def __init__(self, api: str) -> None:
        self.metrics = ""
        self.ends: list[float] = []  # when each complete reading was first seen
        self._api = api
        self._age_s = float("inf")

    def wait_for_reading(self) -> None:
        """Wait until the next complete reading has ended."""
        deadline = time.monotonic() + TIMEOUT_S
        while not self._has_new_reading():
            if time.monotonic() > deadline:
                raise RuntimeError(f"there was no complete reading within {TIMEOUT_S} s")
            time.sleep(PROBE_S)
        self.ends.append(time.monotonic())

    def wait_for_readings(self, seconds: float) -> None:
        """Wait for the end of the first reading after this time."""
        end = time.monotonic() + seconds
        while not self.ends or self.ends[-1] < end:
            self.wait_for_reading()

    def _has_new_reading(self) -> bool:
        self.metrics = fetch(self._api, "/metrics")
        values = dict(re.findall(r"^lessor_work_reading_(\w+) (\S+)$", self.metrics, re.MULTILINE))
        if not float(values.get("complete", 0)):
            return False
        earlier_s, self._age_s = self._age_s, float(values["age_seconds"])
        return self._age_s < earlier_s


def run_job(client: lessor.Client) -> str:
    name = f"job-{uuid4().hex}"
    client.singleton(name, overdue_after="1d")(lambda: None)()
    return name


def store_registers(client: lessor.Client, numbers: range) -> None:
    with client.lock("unrelated") as lease:
        for start in range(0, len(numbers), FILL_BATCH):
            transaction = client.transaction()
            for number in numbers[start : start + FILL_BATCH]:
                transaction.write(("unrelated", f"register-{number}"), b"value", lease.token)
            client.transact(transaction)


def time_new_job(client: lessor.Client, exporter: Exporter) -> float:
    began, name = time.monotonic(), run_job(client)
    while name not in exporter.metrics:
        if time.monotonic() > began + TIMEOUT_S:
            raise RuntimeError(f"a new job did not appear within {TIMEOUT_S} s")
        exporter.wait_for_reading()
    return time.monotonic() - began


def report(cluster: LocalCluster, client: lessor.Client, registers: int, seconds: float) -> None:
    def print_row(label: str, cpu: str, wait_s: float, total: str = "", interval: str = "", job: str = "") -> None:
        print(
            f"| {registers:,} | {label} | {cpu} | {total} | {wait_s * 1000:,.0f} ms | {interval} | {job} |", flush=True
        )

    idle = measure_usage(cluster, lambda: time.sleep(seconds))
    with run_bystander_process(cluster.endpoints) as waits:
        standing_by = measure_usage(cluster, lambda: time.sleep(seconds))
    print_row("Nobody (the baseline)", f"{idle.share:.1%}", waits.longest_s)
    with run_web(cluster) as api:  # a new one, which has to search all registers
        exporter = Exporter(api)
        with run_bystander_process(cluster.endpoints) as waits:
            first = measure_usage(cluster, exporter.wait_for_reading)
        search_s = first.leader_s - standing_by.share * first.seconds
        print_row(f"The first reading, of {first.seconds:.1f} s", f"{search_s:+.2f} s", waits.longest_s)
        for page, intervals in PAGES.items():
            with keep_polling(api, SCRAPER | intervals):
                with run_bystander_process(cluster.endpoints) as waits:
                    job_s = time_new_job(client, exporter)
                count = len(exporter.ends)
                usage = measure_usage(cluster, lambda: exporter.wait_for_readings(seconds))
                interval_s = usage.seconds / (len(exporter.ends) - count)
            share = usage.share - idle.share
            cells = f"{share + search_s / RESCAN_S:+.1%}", f"{interval_s:.0f} s", f"{job_s:.0f} s"
            print_row(f"A scraper and {page}", f"{share:+.1%}", waits.longest_s, *cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=100)
    parser.add_argument("--shards", type=int, default=10_000)
    parser.add_argument("--replicas", type=int, default=10)
    parser.add_argument("--registers", type=int, nargs="+", default=[0, 100_000], help="the unrelated ones")
    parser.add_argument("--seconds", type=float, default=15, help="the shortest measurement of a CPU share")
    parser.add_argument("--settle", type=float, default=5)
    options = parser.parse_args()
    with (
        run_cluster() as cluster,
        run_fleet(cluster, options.shards, None, options.settle) as fleet,
        lessor.connect(cluster.endpoints, request_timeout=TIMEOUT_S, session_dir="") as client,
    ):
        print(f"starting {options.replicas} replicas and running {options.jobs} jobs", file=sys.stderr)
        fleet.start(options.replicas)
        for _ in range(options.jobs):
            run_job(client)
        print("| Other registers | Who is watching | CPU | With the search | Longest wait | Read every | New job |")
        print("|---|---|---|---|---|---|---|")
        stored = 0
        for registers in sorted(options.registers):
            store_registers(client, range(stored, stored := registers))
            fleet.wait_until_even(quiet_s=options.settle + MARGIN_S)
            time.sleep(options.settle)  # the nodes are still saving what was stored
            report(cluster, client, registers, options.seconds)


if __name__ == "__main__":
    main()
