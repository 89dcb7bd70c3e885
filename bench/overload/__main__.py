"""Offers a fixed rate of locks to CPU-limited nodes of lessor and etcd. Needs root and cgroup v1.

It measures each service's capacity with 128 workers. It then offers multiples of that rate to new clusters, whether or
not earlier calls have finished. A pair is useful if its lock was granted within 2 s and then released. Meanwhile, a
bystander renews ten leases with a TTL of 5 s.

After the load, a service is back to normal once five pairs in a row take at most twice their idle latency plus 100 ms.
That includes up to two seconds for which the last callers keep waiting.
"""

import argparse
import logging
import math
import shutil
import signal
from pathlib import Path

from .chart import draw_chart
from .cpu_limit import CONTROLLER, CORES_MIN, can_limit_cpu
from .measure import LEASES, RECOVERY_TIMEOUT_S, Result, measure

SERVICES = ["lessor", "etcd"]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m bench.overload", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--services", nargs="+", choices=SERVICES, default=SERVICES, help="what to measure")
    parser.add_argument("--cores", type=float, default=0.1, help="the CPU limit of each node")
    parser.add_argument("--loads", type=float, nargs="+", default=[0.5, 1, 2, 5], help="multiples of the capacity")
    parser.add_argument("--seconds", type=float, default=8, help="how long to measure each load")
    parser.add_argument("--outage", type=float, default=0, help="also pause all nodes for this many seconds")
    parser.add_argument("--chart", type=Path, default=Path("build/overload.svg"), help="where the plot goes")
    options = parser.parse_args()
    if options.cores < CORES_MIN or min(options.seconds, *options.loads) <= 0:
        parser.error(f"--cores must be at least {CORES_MIN}, and --seconds and --loads must be positive")
    if not can_limit_cpu():
        parser.error(f"cannot write to {CONTROLLER}; run as root on a machine with cgroup v1")
    if "etcd" in options.services and not shutil.which("etcd"):
        parser.error("etcd is not on PATH; install it, or pass `--services lessor`")
    return options


def report(service: str, load: str, result: Result) -> Result:
    recovery = f"over {RECOVERY_TIMEOUT_S:g}" if math.isinf(result.recovery_s) else f"{result.recovery_s:.1f}"
    rates = f"{result.offered:,.0f} | {result.useful:,.0f}"
    print(f"| {service} | {load} | {rates} | {result.lost} | {result.elections} | {recovery} s |", flush=True)
    return result


def main() -> None:
    options = parse_options()
    logging.disable(logging.WARNING)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # remove the nodes and cgroups on SIGTERM too
    print(f"| Service | Load | Offered | Useful | Leases lost, of {LEASES} | Elections | Back to normal |")
    print("|---" * 7 + "|")
    cores, curves = options.cores, {}
    for name in options.services:
        capacity = report(name, "Capacity", measure(name, cores, 0, options.seconds)).useful
        if not capacity:
            raise SystemExit(f"{name} granted nothing in time; raise --cores")
        curves[name] = [
            report(name, f"{load:.0%}", measure(name, cores, load * capacity, options.seconds))
            for load in options.loads
        ]
        if options.outage > 0:
            result = measure(name, cores, capacity / 2, options.outage, outage=True)
            report(name, f"50%, in an outage of {options.outage:g} s", result)
    draw_chart(options.chart, curves, cores)
    print(f"\nchart: {options.chart}")


if __name__ == "__main__":
    main()
