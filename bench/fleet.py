"""Starts and stops the replicas of one spread, and follows the log of their handlers."""

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict
from itertools import count
from pathlib import Path

import lessor

from .handovers import Run
from .replica import Job

TIMEOUT_S = 300
POLL_S = 0.05


class Fleet:
    """The live replicas, and every run of a handler so far. Close it to kill the replicas."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.processes: dict[str, subprocess.Popen[bytes]] = {}  # by replica, oldest first
        self.runs: list[Run] = []
        self._running: dict[tuple[str, int], Run] = {}
        self._names = (f"replica-{number}" for number in count(1))
        Path(job.log).touch()
        self.set_shards(range(job.shards))
        self._read_bytes = 0
        self._changed_at = time.monotonic()
        self._client = lessor.connect(job.endpoints, request_timeout=TIMEOUT_S, session_dir="")

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        self._client.close()

    @property
    def loads(self) -> Counter[str]:
        return Counter(replica for replica, _ in self._running)

    @property
    def owners(self) -> dict[int, str]:
        return {shard: replica for replica, shard in self._running}

    def set_shards(self, shards: range) -> None:
        """Change the list, which the replicas see if the job has a table."""
        self.shards = set(shards)
        if self.job.table:
            draft = Path(f"{self.job.table}.new")
            draft.write_text(json.dumps(list(shards)))
            draft.replace(self.job.table)

    def start(self, replicas: int = 1) -> None:
        """Start a process with this many replicas, and wait until they have joined."""
        names = [next(self._names) for _ in range(replicas)]
        program = f"from {__package__}.replica import main; main()"
        command = [sys.executable, "-c", program, str(os.getpid()), json.dumps(asdict(self.job)), *names]
        self.processes |= dict.fromkeys(names, subprocess.Popen(command))
        self._wait(lambda: set(names) <= set(self._list_holders("members")), "the replicas did not join")

    def terminate(self, replica: str) -> None:
        """Send SIGTERM, and wait for the process to exit."""
        self.processes[replica].terminate()
        if (status := self.processes[replica].wait(TIMEOUT_S)) != 128 + signal.SIGTERM:
            raise RuntimeError(f"{replica} exited with status {status}")
        del self.processes[replica]

    def kill(self, replica: str) -> None:
        """Send SIGKILL, which ends the replica's handlers without a line in the log."""
        with self.processes.pop(replica) as process:
            process.kill()
            killed_at = time.monotonic()
        self._read_log()
        for key in [key for key in self._running if key[0] == replica]:
            self._running.pop(key).ended = killed_at

    def find_planner(self) -> str:
        return self._wait(lambda: self._list_holders("plan"), "no replica became the planner")[0]

    def wait_until_even(self, *, quiet_s: float = 0.0) -> None:
        """Wait until all shards are running, the loads are even, and no handler has begun or ended for `quiet_s`."""

        def is_even() -> bool:
            self._read_log()
            if time.monotonic() < self._changed_at + quiet_s:
                return False
            loads = self.loads
            shares = [loads[replica] for replica in self.processes]
            return self.owners.keys() == self.shards and max(shares) - min(shares) <= 1

        self._wait(is_even, "the shards were not spread evenly")

    def _list_holders(self, role: str) -> list[str]:
        return [claim.holder for claim in self._client.describe((self.job.name, role)) if claim.token]

    def _wait[T](self, check: Callable[[], T], failure: str) -> T:
        deadline = time.monotonic() + TIMEOUT_S
        while not (result := check()):
            if exited := [replica for replica, process in self.processes.items() if process.poll() is not None]:
                raise RuntimeError(f"{exited[0]} has exited")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{failure} within {TIMEOUT_S} s; the loads are {dict(self.loads)}")
            time.sleep(POLL_S)
        return result

    def _read_log(self) -> None:
        with Path(self.job.log).open("rb") as log:
            log.seek(self._read_bytes)
            lines = [line for line in log if line.endswith(b"\n")]
        for line in lines:
            self._read_bytes, self._changed_at = self._read_bytes + len(line), time.monotonic()
            event, replica, shard, at = line.decode().split()
            key = replica, int(shard)
            if event == "ended":
                self._running.pop(key).ended = float(at)
            elif key in self._running:
                raise RuntimeError(f"{replica} ran two handlers of shard {shard} at once")
            else:
                self._running[key] = Run(*key, float(at))
                self.runs.append(self._running[key])
