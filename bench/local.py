"""Compares a local directory with `lessor serve --dev`: the time to the first lock, and the cost of later ones."""

import logging
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import lessor
from lessor.transport.local.directory import LocalDirectory
from tests.support.sockets import free_port

ROUNDS, LOCKS = 5, 200


def measure(kind: str) -> tuple[float, float]:
    with TemporaryDirectory() as folder, ExitStack() as stack:
        times = [time.perf_counter()]
        if kind == "local:DIR":
            endpoint = f"local:{folder}"
            stack.callback(LocalDirectory(Path(folder)).stop)
        else:
            endpoint = f"tcp://127.0.0.1:{(port := free_port())}"
            command = [sys.executable, "-m", "lessor", "serve", "--dev", "--port", str(port), "--data", folder]
            server = stack.enter_context(
                subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            )
            stack.callback(server.terminate)
        with lessor.connect(endpoint) as client:
            for _ in range(LOCKS):
                client.acquire("x", timeout=60).release()
                times.append(time.perf_counter())
    return times[1] - times[0], (times[-1] - times[1]) / (LOCKS - 1)


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    rounds = [{kind: measure(kind) for kind in ("local:DIR", "serve --dev")} for _ in range(ROUNDS)]
    for kind in rounds[0]:
        first_s, later_s = map(statistics.median, zip(*[each[kind] for each in rounds], strict=True))
        print(f"{kind}: first lock after {first_s:.2f} s, later ones {1000 * later_s:.2f} ms")
