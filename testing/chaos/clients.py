"""The processes of a run: clients, and observers of the event feed."""

import errno
import json
import os
import signal
import subprocess
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from ...cli.exit_codes import NOT_WRITTEN
from ...client.interpreter import environment, python
from .client_process import ANSWERS_S
from .history import Ended, Recorder
from .names import CLIENT, OBSERVER, PAUSE, TTL_S, Place
from .nemesis import Kind, Whom
from .observer_process import CATCH_UP_S

OBSERVERS: Final = 2
MORE_S: Final = 15.0
"""How long a process may take to start and to end, in addition to its own timeouts."""


Started = tuple[str, "subprocess.Popen[bytes]"]
"""A process with its name."""


class Clients:
    """The processes of a run. They end with this process."""

    def __init__(self, place: Place, recorder: Recorder) -> None:
        """Start none yet."""
        self._place, self._recorder = place, recorder
        self._workers: list[Started] = []
        self._observers: list[Started] = []

    def start(self, count: int) -> None:
        """Start `count` clients, and the observers."""
        for number in range(1, count + 1):
            self._workers.append(self._start("client_process", f"{CLIENT}{number}"))
        for number in range(1, OBSERVERS + 1):
            self._observers.append(self._start("observer_process", f"{OBSERVER}{number}"))

    def kinds(self) -> list[Kind]:
        """Return the faults of clients."""
        # Longer than the ttl, so that the client returns as an old holder.
        return [Kind(PAUSE, Whom.CLIENT, self._pause, self._resume, (TTL_S + 0.5, TTL_S + 2.0))]

    def finish(self) -> None:
        """End the clients in order, and wait for them.

        Raises:
            OSError: a client could not write its history.
        """
        self._end(self._workers, "", ANSWERS_S + MORE_S)

    def observe_up_to(self, revision: int) -> None:
        """Let the observers receive the last events, and wait for them."""
        self._end(self._observers, f"{revision}\n", CATCH_UP_S + MORE_S)

    def kill(self) -> None:
        """Kill the processes that still run."""
        for _, process in self._workers + self._observers:
            process.kill()
            process.wait()
            if process.stdin is not None:
                process.stdin.close()

    def _start(self, module: str, name: str) -> Started:
        place = replace(self._place, name=name)
        command = python(f"lessor.testing.chaos.{module}", json.dumps(asdict(place)))
        with Path(place.directory, f"{name}.log").open("wb") as log:
            process = subprocess.Popen(  # noqa: S603 - our own command
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment(), process_group=0
            )
        return name, process

    def _end(self, processes: list[Started], last_words: str, patience: float) -> None:
        for _, process in processes:
            assert process.stdin is not None
            try:
                process.stdin.write(last_words.encode())
                process.stdin.close()
            except BrokenPipeError:
                pass  # it has ended, which is checked below
        for name, process in processes:
            try:
                code = process.wait(patience)
            except subprocess.TimeoutExpired:
                self._recorder.add(Ended(name, f"it did not end in {patience:g} s"))
            else:
                if code == NOT_WRITTEN:
                    path = Path(self._place.directory, f"{name}.jsonl")
                    raise OSError(errno.EIO, "its process could not do it. Is the disk full?", str(path))
                if code:
                    self._recorder.add(Ended(name, f"it failed with exit code {code}; see {name}.log"))

    def _pause(self, number: int) -> None:
        os.kill(self._workers[number - 1][1].pid, signal.SIGSTOP)

    def _resume(self, number: int) -> None:
        os.kill(self._workers[number - 1][1].pid, signal.SIGCONT)
