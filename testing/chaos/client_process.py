"""A client process of a chaos run. It works until stdin ends, and then waits for its last answers."""

import json
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ...cli.linux import end_with_parent
from ...client.sync.client import connect
from .history import Ended, Recorder, end_with, now
from .names import Place
from .workload import TASKS, TIMEOUT_S, Worker

ANSWERS_S: Final = 3 * TIMEOUT_S


def main(arguments: list[str]) -> int:
    """Run each task in its own thread."""
    place = Place(**json.loads(arguments[0]))
    end_with_parent(place.parent)
    recorder = Recorder(Path(place.directory, f"{place.name}.jsonl"))
    with connect(place.endpoints, place.namespace, holder=place.name) as client:
        worker = Worker(place, client, recorder)
        failures: list[str] = []
        threads = [
            threading.Thread(target=_run, args=(task, worker, failures), name=task.__name__, daemon=True)
            for task in TASKS
        ]
        for thread in threads:
            thread.start()
        sys.stdin.read()
        worker.stopping.set()
        until = now() + ANSWERS_S
        for thread in threads:
            thread.join(max(0.0, until - now()))
        failures += [f"{thread.name}: no answer in {ANSWERS_S:g} s" for thread in threads if thread.is_alive()]
        recorder.add(Ended(place.name, "; ".join(failures)))
    return 0


def _run(task: Callable[[Worker], None], worker: Worker, failures: list[str]) -> None:
    try:
        task(worker)
    except Exception as error:
        failures.append(f"{task.__name__}: {type(error).__name__}: {error}")
        raise


if __name__ == "__main__":
    end_with(main)
