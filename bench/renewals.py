"""Measures how long one client takes to renew 100 leases: in one request, and one after the other.

    python -m bench.renewals [--leases 100] [--rounds 20]

The node runs in a separate process. The two methods alternate, and the program prints their median times.

Expect `renew_all` to be tens of times faster, because it needs one round of consensus instead of one per lease.
"""

import argparse
import statistics
import time
from collections.abc import Callable

import lessor

from .many_waiters import run_node


def time_call(function: Callable[[], object]) -> float:
    started = time.perf_counter()
    function()
    return time.perf_counter() - started


def measure(endpoints: str, leases: int, rounds: int) -> tuple[float, float]:
    """Return the median time of a batched renewal and of individual renewals."""
    with lessor.connect(endpoints, request_timeout=300, session_timeout=60) as client:
        held = [client.acquire(f"name {number}", ttl=600, auto_renew=False) for number in range(leases)]
        batched, individual = [], []
        for _ in range(rounds):
            batched.append(time_call(lambda: client.renew_all(held)))
            individual.append(time_call(lambda: [lease.renew() for lease in held]))
    return statistics.median(batched), statistics.median(individual)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--leases", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=20)
    options = parser.parse_args()
    with run_node() as endpoints:
        batched, individual = measure(endpoints, options.leases, options.rounds)
    print(
        f"{options.leases} leases: {batched * 1000:.1f} ms in one request, "
        f"{individual * 1000:.1f} ms one after the other, {individual / batched:.0f} times as long"
    )


if __name__ == "__main__":
    main()
