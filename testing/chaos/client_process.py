"""A client process in a chaos run. Runs the workload until stdin is closed, then waits for pending requests.

A line on stdin says that all faults have been healed.
"""

import sys
import threading
from collections.abc import Callable
from typing import Final

from ...client.sync.client import connect
from .config import ProcessConfig
from .history import ProcessExit, Recorder, now, run_main
from .replica import use_spread
from .workload import TASKS, TIMEOUT_S, Worker

DRAIN_TIMEOUT_S: Final = 3 * TIMEOUT_S


def main(config: ProcessConfig) -> None:
    """Run each task in its own thread."""
    recorder = Recorder(config.history_path)
    with connect(config.endpoints, config.namespace, holder=config.name, session_dir=config.session_dir) as client:
        worker = Worker(config, client, recorder)
        failures: list[str] = []
        threads = [
            threading.Thread(target=_run_task, args=(task, worker, failures), name=task.__name__, daemon=True)
            for task in (*TASKS, use_spread)
        ]
        for thread in threads:
            thread.start()
        sys.stdin.readline()
        worker.healed.set()
        sys.stdin.read()
        worker.stopping.set()
        deadline = now() + DRAIN_TIMEOUT_S
        for thread in threads:
            thread.join(max(0.0, deadline - now()))
        stuck = [thread.name for thread in threads if thread.is_alive()]
        failures += [f"{name}: no response within {DRAIN_TIMEOUT_S:g} s" for name in stuck]
        recorder.add(ProcessExit(config.name, "; ".join(failures)))


def _run_task(task: Callable[[Worker], None], worker: Worker, failures: list[str]) -> None:
    try:
        task(worker)
    except Exception as error:
        failures.append(f"{task.__name__}: {type(error).__name__}: {error}")
        raise


if __name__ == "__main__":
    run_main(main)
