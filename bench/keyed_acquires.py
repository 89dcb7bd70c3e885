"""Offers HTTP acquires with an Idempotency-Key at a fixed rate, while the table of keys is past its limit.

    python -m bench.keyed_acquires [--rate 100] [--seconds 180] [--nodes 3] [--keys 100000]

The nodes and `lessor web` run in separate processes. The program fills the table with recent keys of ended leases, and
then starts `--rate` pairs of an acquire and a release per second, whether or not earlier ones have finished.

Expect no status but 201, and a table that returns to its limit once a minute. The exit code is 1 for any other status.
"""

import argparse
import hashlib
import http.client
import json
import statistics
import sys
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import lessor
from lessor.core import limits
from lessor.core.bookkeeping import RECORD_PREFIX, WEB_NAMESPACE
from lessor.testing.local_cluster import LocalCluster
from lessor.web.api.key_records import KeyRecord

from .web import run_web

CALLERS = 200
FILL_BATCH = 50


def fill(client: lessor.Client, count: int) -> None:
    ended = client.acquire("ended")
    ended.release()
    data = KeyRecord("0" * 64, 0, time.time(), ended.token).encode()
    with client.lock(RECORD_PREFIX) as lease:
        for start in range(0, count, FILL_BATCH):
            transaction = client.transaction()
            for number in range(start, min(start + FILL_BATCH, count)):
                transaction.write((RECORD_PREFIX, hashlib.sha256(b"%d" % number).hexdigest()), data, lease.token)
            client.transact(transaction)


def run_pair(address: str, number: int, due: float) -> tuple[int, float]:
    """Return the status of the acquire, and how long after it was due it was answered."""
    with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        body = json.dumps({"name": f"job-{number}", "ttl": 30, "timeout": 10})
        connection.request("POST", "/api/leases", body, {"Idempotency-Key": str(uuid.uuid4())})
        response = connection.getresponse()
        reply, latency = json.load(response), time.monotonic() - due
        if "token" in reply:
            connection.request("DELETE", f"/api/leases/{reply['token']}")
            connection.getresponse().read()
        return response.status, latency


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=100)
    parser.add_argument("--seconds", type=int, default=180)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--keys", type=int, default=limits.WEB_IDEMPOTENCY_KEYS_KEPT, help="stored beforehand")
    options = parser.parse_args()
    with (
        LocalCluster(options.nodes) as cluster,
        ExitStack() as stack,
        lessor.connect(cluster.endpoints, WEB_NAMESPACE, request_timeout=60) as client,
        ThreadPoolExecutor(CALLERS) as callers,
    ):
        cluster.start()
        api = stack.enter_context(run_web(cluster))
        print(f"storing {options.keys:,} keys", file=sys.stderr)
        fill(client, options.keys)
        print(f"offering {options.rate} pairs per second for {options.seconds} s", file=sys.stderr)
        started, pairs = time.monotonic(), []
        for number in range(options.rate * options.seconds):
            due = started + number / options.rate
            time.sleep(max(0, due - time.monotonic()))
            pairs.append(callers.submit(run_pair, urlsplit(api).netloc, number, due))
        statuses, latencies = zip(*[pair.result() for pair in pairs], strict=True)
        elapsed, keys = time.monotonic() - started, len(client.registers())
    percentiles = statistics.quantiles(latencies, n=100)
    print(f"{len(pairs) / elapsed:.1f} pairs per second; statuses: {dict(Counter(statuses))}")
    print(f"acquire: median {percentiles[49] * 1000:.0f} ms, 99th percentile {percentiles[98] * 1000:.0f} ms")
    print(f"{keys:,} keys are left of {options.keys + len(pairs):,}")
    return int(set(statuses) != {201})


if __name__ == "__main__":
    sys.exit(main())
