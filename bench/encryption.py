"""Measures the cost of encryption by alternating the same load between a plain and an encrypted cluster.

    python -m bench.encryption [--rounds 3] [--seconds 4] [--workers 1,16,64]

Each round runs `lessor bench` on both. The program prints the medians of the rounds, and the CPU time of all nodes and
the client per acquire/release pair.

Keys cost most with one worker, whose packets are not shared. On a noisy machine, even that may not show.
"""

import argparse
import json
import statistics
import subprocess
import sys
from typing import Any

VARIANTS = {"plain": (), "encrypted": ("--secure",)}
ATTEMPTS = 10


def measure(workers: str, seconds: float, *options: str) -> list[dict[str, Any]]:
    """Run the load, and return one result per worker count. Repeat it if a run was stalled throughout."""
    command = [sys.executable, "-m", "lessor", "bench", "--json", "--workers", workers, "--seconds", f"{seconds}s"]
    for _ in range(ATTEMPTS):
        runs = json.loads(subprocess.run([*command, *options], check=True, stdout=subprocess.PIPE).stdout)["runs"]
        if all(run["pairs_per_s"] and any(run["cpu"].values()) for run in runs):
            return list(runs)
    raise SystemExit(f"{ATTEMPTS} attempts have measured nothing; raise --seconds")


def median(runs: list[dict[str, Any]], name: str) -> float:
    """Return the median of one field across runs."""
    return statistics.median(run[name] for run in runs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--workers", default="1,16,64")
    options = parser.parse_args()
    results: dict[tuple[int, str], list[dict[str, Any]]] = {}
    for number in range(options.rounds):
        for variant in list(VARIANTS)[:: 1 if number % 2 else -1]:
            for run in measure(options.workers, options.seconds, *VARIANTS[variant]):
                run["cpu_ms"] = 1000 * sum(run["cpu"].values()) / run["pairs_per_s"]
                results.setdefault((run["workers"], variant), []).append(run)
    print(f"{'WORKERS':>7}  {'':9}  {'PAIRS/S':>7}  {'P50 ms':>6}  {'P99 ms':>6}  {'CPU ms a pair':>13}")
    for (workers, variant), runs in sorted(results.items(), key=lambda item: (item[0][0], item[0][1] == "encrypted")):
        numbers = [median(runs, name) for name in ("pairs_per_s", "acquire_p50_ms", "acquire_p99_ms", "cpu_ms")]
        print("{:>7}  {:9}  {:>7.0f}  {:>6.2f}  {:>6.2f}  {:>13.2f}".format(workers, variant, *numbers))


if __name__ == "__main__":
    main()
