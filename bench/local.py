"""Compares a local directory with `filelock` and `lessor serve --dev`: the time to the first lock, and to later ones.

Each measurement runs in a new process. The kinds take turns, so that a change in the machine's load affects them alike.
"""

import argparse
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from lessor.transport.local.directory import LocalDirectory
from tests.support.sockets import free_port

PROGRAM = """
import sys, time
began = time.perf_counter()
{setup}
with {lock}:
    first = time.perf_counter() - began
began = time.perf_counter()
for _ in range({pairs}):
    with {lock}:
        pass
print(first, (time.perf_counter() - began) / {pairs})
"""
FILELOCK = {"setup": "import filelock", "lock": "filelock.FileLock(sys.argv[1], timeout=60)"}
LESSOR = {"setup": "import lessor; lessor.configure(sys.argv[1])", "lock": "lessor.lock('x', timeout=60)"}

BASELINE = "filelock"
RUNNING, STARTING, LATER = "Import and first lock, node running", "The same, with the node's start", "Each later pair"


def run(library: dict[str, str], address: str, pairs: int = 1) -> tuple[float, float]:
    """Return the seconds from before the import to the first lock, and the mean of the later pairs."""
    command = [sys.executable, "-c", PROGRAM.format(**library, pairs=pairs), address]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    first_s, later_s = map(float, done.stdout.split())
    return first_s, later_s


def measure(library: dict[str, str], address: str, pairs: int) -> dict[str, float]:
    starting_s, _ = run(library, address)
    running_s, later_s = run(library, address, pairs)
    return {RUNNING: running_s, STARTING: starting_s, LATER: later_s}


def measure_round(folder: Path, pairs: int) -> Iterator[tuple[str, dict[str, float]]]:
    yield BASELINE, measure(FILELOCK, str(folder / "x.lock"), pairs)

    directory = LocalDirectory(folder / "locks")
    try:
        yield "local:DIR", measure(LESSOR, f"local:{directory.path}", pairs)
    finally:
        if directory.is_running():
            directory.stop()

    port = free_port()
    command = [sys.executable, "-m", "lessor", "serve", "--dev", "--port", str(port), "--data", str(folder / "dev")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            yield "serve --dev", measure(LESSOR, f"tcp://127.0.0.1:{port}", pairs)
        finally:
            server.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9, help="how many measurements each median is taken from")
    parser.add_argument("--pairs", type=int, default=200, help="how many later locks each round takes and releases")
    options = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package has bytecode, so a checkout needs it too

    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(options.rounds):
        with TemporaryDirectory() as folder:
            for kind, results in measure_round(Path(folder).resolve(), options.pairs):
                for row, seconds in results.items():
                    samples[row][kind].append(seconds)

    for row, kinds in samples.items():
        print(row)
        for kind, times in kinds.items():
            median_s = statistics.median(times)
            print(f"  {kind:<12}{1000 * median_s:9.2f} ms{median_s / statistics.median(kinds[BASELINE]):7.1f}×")


if __name__ == "__main__":
    main()
