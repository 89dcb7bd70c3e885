"""Counts the calls of lessor's own functions for one acquire and release, and the modules imported at startup.

The counts repeat exactly. They leave out libraries, C code and system calls, so they complement a benchmark.
"""

import argparse
import os
import sys
import tempfile
import traceback
from pathlib import Path

from . import budget
from .startup import measure_startup
from .workload import measure

PYTHON = (3, 15)
"""Counts depend on the version, since they include the standard library."""

ADVICE = f"""
A count has risen by more than {budget.TOLERANCE:.0%}. To find the new calls or imports, compare the output of
`make cost ARGS=--functions` before and after your change. If they are worth their cost, run `make cost ARGS=--update`
and say why in the commit message: slowdowns this small vanish in a benchmark's noise, but they add up."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="make cost", description=__doc__)
    parser.add_argument("--update", action="store_true", help=f"record the counts in tests/cost/{budget.FILE.name}")
    parser.add_argument(
        "--functions",
        nargs="?",
        const="",
        metavar="WORD",
        help="list the functions or modules behind each count, or behind those that contain WORD, such as leader",
    )
    options = parser.parse_args()
    if sys.version_info[:2] != PYTHON:
        version = ".".join(map(str, PYTHON))
        parser.error(
            f"the counts are for Python {version}; run `make cost PYTHON=python{version} VENV=.venv-{version}`"
        )

    with tempfile.TemporaryDirectory(
        prefix="lessor-cost-", dir="/dev/shm" if Path("/dev/shm").is_dir() else None
    ) as data:
        costs = measure_startup(Path(data)) | measure(Path(data))
    for name, parts in costs.items():
        if options.functions is not None and options.functions in name:
            rows = sorted(parts.items(), key=lambda row: (-row[1], row[0]))
            print(name, *[f"{count:9.3f}  {part}" for part, count in rows], "", sep="\n")
    counts = {name: round(sum(sorted(parts.values())), 1) for name, parts in costs.items()}
    lines, passed = budget.compare(counts, budget.read())
    print(*lines, sep="\n")
    if options.update:
        budget.write(counts)
        print("recorded")
    elif not passed:
        print(ADVICE)
    return 0 if passed or options.update else 1


if __name__ == "__main__":
    try:
        status = main()
    except Exception, KeyboardInterrupt:  # noqa: BLE001 - see below
        traceback.print_exc()
        status = 2
    sys.stdout.flush()
    os._exit(status)  # a normal exit would wait for virtual threads, whose modules are gone
