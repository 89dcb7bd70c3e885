"""Runs tiers of the tests under coverage.py, including their subprocesses, and reports what each tier reaches.

It is a report, not a gate. A process that is killed saves nothing, so the lines that only it ran count as missed.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Final

import coverage

ROOT: Final = Path(__file__).parents[1]
OUTPUT: Final = ROOT / "build" / "coverage"
TIERS: Final = ("test", "slow", "deep")


def run_tier(tier: str, arguments: str) -> bool:
    """Run `make TIER`, and return whether its tests passed. Tracing can make a test take several times as long."""
    shutil.rmtree(OUTPUT / tier, ignore_errors=True)
    (OUTPUT / tier).mkdir(parents=True)
    variables = {"COVERAGE_FILE": str(OUTPUT / tier / "data")}
    command = ["make", "--no-print-directory", tier, "RUNNER=-m coverage run", f"ARGS=--timeout 1800 {arguments}"]
    return subprocess.run(command, env=os.environ | variables, check=False).returncode == 0  # noqa: S603 - our own


def load(tiers: list[str]) -> coverage.Coverage:
    """Return the combined measurements of these tiers."""
    combined = coverage.Coverage(data_file=None)
    combined.combine([str(path) for tier in tiers for path in (OUTPUT / tier).glob("data.*")], keep=True)
    return combined


def count_statements(measured: coverage.Coverage) -> tuple[Counter[str], Counter[str]]:
    """Return the numbers of reached and of all statements, by package and in total."""
    reached: Counter[str] = Counter()
    total: Counter[str] = Counter()
    for file in sorted(measured.get_data().measured_files()):
        _, statements, _, missing, _ = measured.analysis2(file)
        for row in (Path(file).relative_to(ROOT).parts[0], "total"):
            reached[row] += len(statements) - len(missing)
            total[row] += len(statements)
    return reached, total


def report(tiers: list[str]) -> None:
    together = load(tiers)
    reached, total = count_statements(together)
    columns = {tier: count_statements(load([tier]))[0] for tier in tiers} | {"together": reached}
    print(f"{'package':<10}{'statements':>11}", *[f"{name:>9}" for name in columns], f"{'missed':>7}")
    for row in [*sorted(total.keys() - {"total"}), "total"]:
        shares = [f"{column[row] / total[row]:>9.1%}" for column in columns.values()]
        print(f"{row:<10}{total[row]:>11}", *shares, f"{total[row] - reached[row]:>7}")
    with (OUTPUT / "missed.txt").open("w", encoding="utf-8") as file:
        together.report(file=file, show_missing=True, skip_covered=True)
    together.html_report(directory=str(OUTPUT / "html"), skip_covered=True)
    print("\nThe missed lines are in build/coverage/missed.txt and build/coverage/html/index.html.")


def main() -> None:
    parser = argparse.ArgumentParser(usage="make coverage ARGS='[OPTION...] [PATH...]'", description=__doc__)
    parser.add_argument("--tier", action="append", choices=TIERS, help="repeatable (default: test and slow)")
    parser.add_argument("--report", action="store_true", help="run nothing, and report the last measurements")
    parser.add_argument("paths", nargs="*", metavar="PATH", help="run only these tests, such as tests/core")
    options = parser.parse_args()
    tiers = options.tier or ["test", "slow"]
    failed = [] if options.report else [tier for tier in tiers if not run_tier(tier, " ".join(options.paths))]
    report(tiers)
    if failed:
        sys.exit(f"some tests of `make {failed[0]}` failed, so these figures may be too low")


if __name__ == "__main__":
    main()
